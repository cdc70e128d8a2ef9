//! Options that deployments of etcd pass. Each starts a member, or all that asks for a missing feature is told at once.

use std::time::Duration;

use kontiki_engine::shard::AutoCompaction;

use super::{errors, read, run, without_effect};

/// kubeadm's manifest for etcd 3.5, without TLS.
const KUBEADM: &str = "--advertise-client-urls=http://10.0.0.1:2379 --data-dir=/var/lib/etcd \
    --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s \
    --initial-advertise-peer-urls=http://10.0.0.1:2380 --initial-cluster=cp=http://10.0.0.1:2380 \
    --listen-client-urls=http://127.0.0.1:2379,http://10.0.0.1:2379 --listen-peer-urls=http://10.0.0.1:2380 \
    --name=cp --snapshot-count=10000";

/// Goal: kubeadm's manifest without TLS starts, for etcd 3.5 and 3.6.
#[test]
fn kubeadm_without_tls() {
    let newer = KUBEADM
        .replace(
            "--experimental-initial-corrupt-check=true",
            "--feature-gates=InitialCorruptCheck=true",
        )
        .replace("--experimental-watch", "--watch");
    for (line, gate) in [
        (KUBEADM, "--experimental-initial-corrupt-check=true"),
        (&newer, "--feature-gates=InitialCorruptCheck=true"),
    ] {
        let (config, notices) = read(line, &[], None).unwrap_or_else(|errors| panic!("{errors}"));
        assert_eq!(config.urls.listen_client.len(), 2);
        let told = without_effect(&notices);
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(told.contains(&gate), "{told:?}");
    }
}

/// Goal: kubeadm's own manifest starts, with TLS for clients and members and a listener for probes.
#[test]
fn kubeadm() {
    let secure = KUBEADM.replace("http://", "https://");
    let line = format!(
        "{secure} --cert-file=/pki/server.crt --client-cert-auth=true --key-file=/pki/server.key \
         --listen-metrics-urls=http://127.0.0.1:2381 --peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true \
         --peer-key-file=/pki/peer.key --peer-trusted-ca-file=/pki/ca.crt --trusted-ca-file=/pki/ca.crt"
    );
    let config = run(&line);
    let client = config.client_tls.expect("TLS for clients");
    assert_eq!(client.cert_file.to_str(), Some("/pki/server.crt"));
    let peer = config.peer_tls.expect("TLS between members");
    assert_eq!(peer.key_file.to_str(), Some("/pki/peer.key"));
    assert_eq!(peer.trusted_ca_file, client.trusted_ca_file);
    assert_eq!(config.urls.listen_metrics.len(), 1);
    let without_cas = line.replace(" --trusted-ca-file=/pki/ca.crt", "");
    let message = errors(&without_cas, &[], None).to_string();
    assert!(
        message.contains("--client-cert-auth=true needs --trusted-ca-file"),
        "{message}"
    );
}

/// kubespray's environment file, without TLS.
const KUBESPRAY: &[(&str, &str)] = &[
    ("ETCD_DATA_DIR", "/var/lib/etcd/"),
    ("ETCD_ADVERTISE_CLIENT_URLS", "http://10.0.0.1:2379"),
    ("ETCD_INITIAL_ADVERTISE_PEER_URLS", "http://10.0.0.1:2380"),
    ("ETCD_INITIAL_CLUSTER_STATE", "existing"),
    ("ETCD_METRICS", "basic"),
    (
        "ETCD_LISTEN_CLIENT_URLS",
        "http://10.0.0.1:2379,http://127.0.0.1:2379",
    ),
    ("ETCD_ELECTION_TIMEOUT", "5000"),
    ("ETCD_HEARTBEAT_INTERVAL", "250"),
    ("ETCD_INITIAL_CLUSTER_TOKEN", "k8s_etcd"),
    ("ETCD_LISTEN_PEER_URLS", "http://10.0.0.1:2380"),
    ("ETCD_NAME", "etcd1"),
    ("ETCD_PROXY", "off"),
    ("ETCD_INITIAL_CLUSTER", "etcd1=http://10.0.0.1:2380"),
    ("ETCD_AUTO_COMPACTION_RETENTION", "8"),
    ("ETCD_SNAPSHOT_COUNT", "10000"),
    ("ETCD_CLIENT_CERT_AUTH", ""),
    ("ETCD_PEER_CLIENT_CERT_AUTH", "False"),
    ("ETCD_QUOTA_BACKEND_BYTES", "4294967296"),
    ("ETCD_DEBUG", "False"),
];

/// Goal: the environment files of kubespray and OpenShift start a member.
#[test]
fn kubespray_and_openshift() {
    let (config, notices) = read("", KUBESPRAY, None).unwrap_or_else(|errors| panic!("{errors}"));
    assert_eq!(config.limits.quota_bytes, Some(4_294_967_296));
    assert_eq!(without_effect(&notices), ["ETCD_SNAPSHOT_COUNT=10000"]);
    let eight_hours = AutoCompaction::Period(Duration::from_hours(8));
    assert_eq!(config.auto_compaction, Some(eight_hours));
}

/// Goal: variables of Bitnami's image and of Kubernetes' services are no options; they are named and ignored.
#[test]
fn bitnami_in_kubernetes() {
    let unknown = [
        ("ETCD_ON_K8S", "yes"),
        ("ETCD_ROOT_PASSWORD", "secret"),
        ("ETCD_START_FROM_SNAPSHOT", "no"),
        ("ETCD_DISASTER_RECOVERY", "no"),
        ("ETCD_BIN_DIR", "/opt/bitnami/etcd/bin"),
        ("ETCD_PORT", "tcp://10.96.0.7:2379"),
        ("ETCD_SERVICE_HOST", "10.96.0.7"),
        ("ETCD_PORT_2379_TCP_ADDR", "10.96.0.7"),
    ];
    let known = [
        ("ETCD_AUTH_TOKEN", "simple"),
        ("ETCD_AUTO_TLS", "false"),
        ("ETCD_AUTO_COMPACTION_MODE", "periodic"),
        ("ETCD_AUTO_COMPACTION_RETENTION", "0"),
    ];
    let variables = [unknown.as_slice(), known.as_slice()].concat();
    let (_, notices) =
        read("--name=m1", &variables, None).unwrap_or_else(|errors| panic!("{errors}"));
    let message = "unrecognized environment variable";
    let told = notices.iter().filter(|notice| notice.message == message);
    assert_eq!(told.count(), unknown.len());
    assert!(!format!("{notices:?}").contains("secret"));
}

/// Goal: Milvus' compose file, which mixes both forms of flags and variables, starts a member.
#[test]
fn milvus() {
    let line = "-advertise-client-urls=http://etcd:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd";
    let variables = [
        ("ETCD_AUTO_COMPACTION_MODE", "revision"),
        ("ETCD_QUOTA_BACKEND_BYTES", "4294967296"),
        ("ETCD_SNAPSHOT_COUNT", "50000"),
        ("ETCD_AUTO_COMPACTION_RETENTION", "1000"),
    ];
    let (config, _) = read(line, &variables, None).unwrap_or_else(|errors| panic!("{errors}"));
    let kept = AutoCompaction::Revisions(1_000);
    assert_eq!(config.auto_compaction, Some(kept));
}

/// etcd's sample configuration, as far as it says anything.
const SAMPLE: &str = "
name: 'default'
data-dir:
snapshot-count: 10000
heartbeat-interval: 100
quota-backend-bytes: 0
listen-peer-urls: http://localhost:2380
listen-client-urls: http://localhost:2379
max-snapshots: 5
cors:
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
client-transport-security:
  cert-file:
  client-cert-auth: false
  auto-tls: false
peer-transport-security:
  trusted-ca-file:
  auto-tls: false
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
";

/// Goal: etcd's sample configuration starts a member.
#[test]
fn the_sample_configuration() {
    let (config, notices) = read("", &[], Some(SAMPLE)).unwrap_or_else(|errors| panic!("{errors}"));
    assert!(!config.membership.is_strict);
    let unknown = notices
        .iter()
        .filter(|notice| notice.message.contains("unknown option"));
    assert_eq!(unknown.count(), 0, "{notices:?}");
    let whole = format!("{SAMPLE}auto-compaction-retention: \"1\"\n");
    let (config, _) = read("", &[], Some(&whole)).unwrap_or_else(|errors| panic!("{errors}"));
    let hour = AutoCompaction::Period(Duration::from_hours(1));
    assert_eq!(config.auto_compaction, Some(hour));
}

/// Goal: retention means what it means to etcd, and what it cannot mean is refused.
#[test]
fn automatic_compaction() {
    let kept = |line: &str| run(line).auto_compaction;
    let minutes = |minutes| Some(AutoCompaction::Period(Duration::from_mins(minutes)));
    assert_eq!(kept(""), None);
    assert_eq!(kept("--auto-compaction-retention=0"), None);
    assert_eq!(kept("--auto-compaction-retention=0h"), None);
    assert_eq!(kept("--auto-compaction-retention=5m"), minutes(5));
    assert_eq!(kept("--auto-compaction-retention=24"), minutes(24 * 60));
    let revisions = "--auto-compaction-mode revision --auto-compaction-retention 1000";
    assert_eq!(kept(revisions), Some(AutoCompaction::Revisions(1_000)));
    for wrong in [
        "--auto-compaction-retention=-1",
        "--auto-compaction-retention=soon",
        "--auto-compaction-retention=9ns",
        "--auto-compaction-mode=revision --auto-compaction-retention=soon",
        "--auto-compaction-mode=never",
    ] {
        let message = errors(wrong, &[], None).to_string();
        assert!(message.contains("--auto-compaction-"), "{message}");
    }
}

/// Goal: flags of test set-ups and of old manifests start a member, and mean what they meant.
#[test]
fn test_setups_and_old_manifests() {
    run("--unsafe-no-fsync=true --listen-peer-urls=http://localhost:0");
    let line = "--enable-v2=true --proxy off --debug --log-package-levels etcdserver=DEBUG";
    let (config, notices) = read(line, &[], None).unwrap_or_else(|errors| panic!("{errors}"));
    assert_eq!(config.log.level, super::LogLevel::Debug);
    assert_eq!(
        (
            config.flags.is_on("enable-v2"),
            without_effect(&notices).len()
        ),
        (true, 1)
    );
    assert_eq!(
        run("--debug --log-level=warn").log.level,
        super::LogLevel::Warn
    );
}

/// Goal: the flags of Kubernetes' integration tests start a member. A Unix socket for members is refused with a URL that works.
#[test]
fn unix_sockets() {
    let line = "--listen-client-urls unix:///tmp/e.sock --advertise-client-urls http://127.0.0.111:0 \
                --listen-peer-urls http://127.0.0.1:0 --log-level warn --quota-backend-bytes 8589934592";
    assert_eq!(
        run(line).urls.listen_client[0].socket_file(),
        Some("/tmp/e.sock")
    );
    let message = errors("--listen-peer-urls unix://peer:1", &[], None).to_string();
    assert!(
        message.ends_with("a URL such as http://127.0.0.1:2380"),
        "{message}"
    );
}

/// Goal: etcd's rules for log files are read, and refused where they cannot work.
#[test]
fn log_rotation() {
    let line = "--enable-log-rotation --log-outputs=stderr,a.log --log-rotation-config-json=";
    let rules = |json: &str| {
        let rules = run(&format!("{line}{json}")).log.rotation.expect("enabled");
        (
            rules.size_bytes_max >> 20,
            rules.age_max,
            rules.files_max,
            rules.compresses,
        )
    };
    assert_eq!(rules(""), (100, None, None, false));
    let all = r#"{"MaxSize":5,"maxage":2,"maxbackups":3,"localtime":false,"compress":true}"#;
    assert_eq!(
        rules(all),
        (5, Some(Duration::from_hours(48)), Some(3), true)
    );
    let refusal = |line: &str| errors(line, &[], None).to_string();
    assert!(refusal(&format!("{line}{{")).contains("maxsize"));
    assert!(refusal("--enable-log-rotation").contains("needs --log-outputs with a file"));
}

/// Goal: options with which etcd starts also start a member, which logs what they really do.
#[test]
fn starts_that_etcd_makes() {
    let check = |line: &str, text: &str| {
        let (config, notices) = read(line, &[], None).expect("accepted");
        assert!(format!("{notices:?}").contains(text), "{notices:?}");
        config
    };
    let config = check("--max-request-bytes=104857600", "15728640");
    assert_eq!(config.limits.request_size_bytes_max, 15 << 20);
    let line = "--auto-compaction-mode=revision --auto-compaction-retention=5m";
    assert_eq!(check(line, "compaction is off").auto_compaction, None);
    check(
        "--experimental-backend-bbolt-freelist-type=map",
        "no effect",
    );
    let line = "--listen-peer-urls=https://127.0.0.1:2380 --peer-auto-tls --peer-client-cert-auth";
    check(line, "gives full access");
    for rule in ["trusted-ca-file", "cert-allowed-cn", "crl-file"] {
        errors(&format!("{line} --peer-{rule}=a"), &[], None);
    }
}

/// Goal: the error for a no-break space after a key names that cause, also if the parser fails on a later line.
#[test]
fn no_break_space_after_a_key() {
    for (file, cause) in [
        ("name:\u{a0}m1\ndata-dir: /d\n", "needs a plain space"),
        (
            "wal-dir: /w\nname:\u{a0}m1\n\ndata-dir: /d\n",
            r#"line 2, "name:\u{a0}m1""#,
        ),
        ("wal-dir: /w\nname:\u{a0}m1\n", r#"line 2, "name:\u{a0}m1""#),
    ] {
        let text = errors("", &[], Some(file)).to_string();
        assert!(text.contains(cause), "{text}");
    }
}
