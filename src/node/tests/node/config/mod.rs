//! Configuration from the outside: command line, environment and file in, a checked `Config` or errors out.

mod deployments;
mod ignored;
mod lists;
mod migration;
mod page;
mod stateful_set;

use std::time::Duration;

use kontiki_node::config::{
    self, AllowList, ClusterState, Config, ConfigErrors, ConfigFile, Cores, Invocation, LogFormat,
    LogLevel, LogOutput, Notice, WalWrite, flags,
};

type Parsed = Result<(Config, Vec<Notice>), ConfigErrors>;

fn read(line: &str, environment: &[(&str, &str)], file: Option<&str>) -> Parsed {
    let words: Vec<String> = line.split_whitespace().map(ToOwned::to_owned).collect();
    let environment: Vec<(String, String)> = environment
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect();
    let file = file.map(|text| ConfigFile {
        path: "kontiki.yaml",
        bytes: text.as_bytes(),
    });
    match config::parse(&words, &environment, file.as_ref())? {
        Invocation::Run(config, notices) => Ok((*config, notices)),
        other => panic!("no member: {other:?}"),
    }
}

#[track_caller]
fn run(line: &str) -> Config {
    read(line, &[], None)
        .unwrap_or_else(|error| panic!("{line}: {error}"))
        .0
}

/// `line` is refused with exactly this message and exit code.
#[track_caller]
fn check_refused(line: &str, message: &str, exit_code: u8) {
    let refused = errors(line, &[], None);
    assert_eq!(
        (refused.to_string().as_str(), refused.exit_code()),
        (message, exit_code),
        "{line}"
    );
}

/// The errors of a configuration that is refused.
#[track_caller]
fn errors(line: &str, environment: &[(&str, &str)], file: Option<&str>) -> ConfigErrors {
    match read(line, environment, file) {
        Ok((config, _)) => panic!("{line} {environment:?} {file:?} is accepted: {config:?}"),
        Err(errors) => errors,
    }
}

/// Options that were accepted without effect.
fn without_effect(notices: &[Notice]) -> Vec<&str> {
    let told = notices.iter();
    told.filter(|notice| notice.message == "option is accepted and has no effect")
        .map(|notice| notice.fields[0].1.as_str())
        .collect()
}

/// Goal: the defaults are etcd's, apart from the directory's name.
#[test]
fn defaults() {
    let config = run("");
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir.to_str(), Some("default.kontiki"));
    assert_eq!(config.wal_dir, None);
    assert_eq!(
        config.urls.listen_client[0].socket_address().to_string(),
        "127.0.0.1:2379"
    );
    assert_eq!(
        config.urls.listen_peer[0].socket_address().to_string(),
        "127.0.0.1:2380"
    );
    assert_eq!(
        config.urls.advertise_client[0].as_str(),
        "http://localhost:2379"
    );
    assert_eq!(
        config.urls.advertise_peer[0].as_str(),
        "http://localhost:2380"
    );
    assert_eq!(config.initial.state, ClusterState::New);
    let founding = config.initial.founding.expect("a cluster of one");
    assert_eq!(founding.member_id.to_string(), "8e9e05c52164694d");
    assert_eq!(founding.cluster_id.to_string(), "cdf818194e3a8c32");
    let [own] = founding.members.as_slice() else {
        panic!("{:?}", founding.members)
    };
    assert_eq!((own.id, own.name.as_str()), (founding.member_id, "default"));
    assert_eq!(config.raft.election_timeout, Duration::from_secs(1));
    assert_eq!(config.raft.heartbeat_interval, Duration::from_millis(100));
    assert!(config.raft.pre_vote);
    assert!(!config.flags.is_on("socket-reuse-port"));
    assert_eq!(config.slow_request, Some(Duration::from_millis(300)));
    assert_eq!(config.limits.quota_bytes, Some(2_147_483_648));
    assert_eq!(config.limits.txn_operations_max, 128);
    assert_eq!(config.limits.request_size_bytes_max, 1_572_864);
    assert_eq!(config.limits.concurrent_streams_max, u32::MAX);
    assert_eq!(config.keepalive.min_time, Duration::from_secs(5));
    assert_eq!(config.keepalive.interval, Some(Duration::from_secs(7_200)));
    assert_eq!(config.keepalive.timeout, Some(Duration::from_secs(20)));
    assert_eq!(
        (config.cors, config.host_whitelist),
        (AllowList::Only(Vec::new()), AllowList::Any)
    );
    assert_eq!(
        (config.log.level, config.log.format),
        (LogLevel::Info, LogFormat::Json)
    );
    assert_eq!(config.log.outputs, [LogOutput::Stderr]);
    assert_eq!(config.placement.cores, Cores::All);
    assert_eq!(config.placement.wal_write, None);
    assert_eq!(config.memory_budget_bytes, None);
}

/// Goal: flags reach the fields they are for.
#[test]
fn flags_reach_the_config() {
    let config = run(
        "--name=m1 -data-dir /d --wal-dir=/w --quota-backend-bytes=-1 --max-txn-ops 9 \
         --max-request-bytes=0x100000 --socket-reuse-port --warning-unary-request-duration=0 \
         --max-concurrent-streams=0 --cors=a,b --host-whitelist= --cores=0,2-3 \
         --wal-write=mapped --memory-budget-bytes=1000 --log-outputs=stdout,/l,default,stderr --log-level=FATAL \
         --log-format=console --grpc-keepalive-interval=0s --initial-cluster-state=existing \
         --initial-advertise-peer-urls=http://b:2,http://a:1 --initial-cluster=m1=http://a:1,m1=http://b:2",
    );
    assert_eq!(config.name, "m1");
    assert_eq!(config.data_dir.to_str(), Some("/d"));
    assert_eq!(
        config.wal_dir.as_deref().and_then(|path| path.to_str()),
        Some("/w")
    );
    assert_eq!(config.limits.quota_bytes, None);
    assert_eq!(config.limits.txn_operations_max, 9);
    assert_eq!(config.limits.request_size_bytes_max, 1 << 20);
    assert!(config.flags.is_on("socket-reuse-port"));
    assert_eq!(config.slow_request, None);
    assert_eq!(config.limits.concurrent_streams_max, u32::MAX);
    assert_eq!(
        config.cors,
        AllowList::Only(vec!["a".to_owned(), "b".to_owned()])
    );
    assert_eq!(config.host_whitelist, AllowList::Any);
    assert_eq!(config.placement.cores, Cores::List(vec![0, 2, 3]));
    assert_eq!(config.placement.wal_write, Some(WalWrite::Mapped));
    assert_eq!(config.memory_budget_bytes, Some(1_000));
    let outputs = [
        LogOutput::Stdout,
        LogOutput::File("/l".into()),
        LogOutput::Stderr,
    ];
    assert_eq!(config.log.outputs, outputs);
    assert_eq!(
        (config.log.level, config.log.format),
        (LogLevel::Error, LogFormat::Console)
    );
    assert_eq!(config.keepalive.interval, None);
    assert_eq!(config.initial.state, ClusterState::Existing);
    let peers: Vec<_> = config
        .urls
        .advertise_peer
        .iter()
        .map(config::Url::as_str)
        .collect();
    assert_eq!(peers, ["http://a:1", "http://b:2"]);
}

/// Goal: each thing that etcd refuses is refused, in words that name the flag.
#[test]
fn refusals() {
    check_refused("--nmae=a", "flag provided but not defined: -nmae", 2);
    check_refused("gateway start", "\"gateway\" is not a valid flag", 2);
    check_refused("--name", "flag needs an argument: -name", 2);
    check_refused(
        "--pre-vote=perhaps",
        "invalid value \"perhaps\" for --pre-vote: not true or false",
        2,
    );
    check_refused(
        "--heartbeat-interval=0",
        "--heartbeat-interval must be >0 (set to 0ms)",
        1,
    );
    check_refused(
        "--election-timeout=0",
        "--election-timeout must be >0 (set to 0ms)",
        1,
    );
    check_refused(
        "--heartbeat-interval=201",
        "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[201ms]",
        1,
    );
    check_refused(
        "--election-timeout=50001",
        "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        1,
    );
    check_refused(
        "--listen-peer-urls=127.0.0.1:2380 --initial-advertise-peer-urls=http://a:2380/",
        "the configuration has 2 errors\n\
         - --listen-peer-urls: URL scheme must be http, https, unix, or unixs: \"127.0.0.1:2380\"; write \
         \"http://127.0.0.1:2380\"\n\
         - --initial-advertise-peer-urls: URL must not contain a path, a query or a fragment: \"http://a:2380/\"; write \
         \"http://a:2380\"",
        1,
    );
    run("--election-timeout=50000");
    run("--heartbeat-interval=200");
    check_refused(
        "--listen-client-urls=http://0.0.0.0:2379",
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        1,
    );
    check_refused(
        "--listen-peer-urls=http://a.example:2380",
        "--listen-peer-urls: expected an IP address or \"localhost\" in a URL to listen on: \"http://a.example:2380\"",
        1,
    );
    check_refused(
        "--initial-cluster-state=old",
        "--initial-cluster-state: \"old\" is not one of new, existing",
        1,
    );
    check_refused(
        "--logger=capnslog",
        "--logger: \"capnslog\" is not one of zap",
        1,
    );
    check_refused(
        "--max-request-bytes=0",
        "--max-request-bytes=0 is out of range: it must be 1 to 15728640 (the largest entry of the log)",
        1,
    );
    check_refused(
        "--cores=0",
        "--cores: \"0\" is not one of all, a count, or CPU numbers such as 0,2-3",
        1,
    );
    check_refused(
        "--max-learners=-1",
        "--max-learners=-1 is out of range: it must be zero or more",
        1,
    );
}

/// Goal: member and cluster ids of a group are those that a real etcd computes, whoever computes them.
#[test]
fn ids_of_a_group() {
    const LISTED: &str =
        "infra1=http://127.0.0.1:12380,infra2=http://127.0.0.1:22380,infra3=http://127.0.0.1:32380";
    let check = |name: &str, port: u16, id: &str| {
        let config = run(&format!(
            "--name={name} --initial-advertise-peer-urls=http://127.0.0.1:{port} --initial-cluster={LISTED} \
             --initial-cluster-token=etcd-cluster-1"
        ));
        let founding = config.initial.founding.expect("founded");
        assert_eq!(founding.member_id.to_string(), id);
        assert_eq!(founding.cluster_id.to_string(), "ef37ad9dc622a7c4");
        founding.members
    };
    let members = check("infra1", 12_380, "8211f1d0f64f3269");
    assert_eq!(check("infra2", 22_380, "91bc3c398fb3c146"), members);
    assert_eq!(check("infra3", 32_380, "fd422379fda50e48"), members);
    let names: Vec<_> = members.iter().map(|member| &member.name).collect();
    assert_eq!(names, ["infra1", "infra2", "infra3"]);
}

/// Goal: what cannot found a cluster says why, and is no reason to refuse the flags: a member that has its data
/// never looks at it.
#[test]
fn unsound_initial_clusters() {
    #[track_caller]
    fn check(line: &str, message: &str) {
        let refused = run(line).initial.founding.expect_err(line);
        assert_eq!(
            (refused.to_string().as_str(), refused.exit_code()),
            (message, 1),
            "{line}"
        );
    }
    check(
        "--initial-cluster=a=http://localhost:2380",
        "--initial-cluster: couldn't find local name \"default\" in the initial cluster configuration: add \
         \"default=<its peer URL>\" or change --name",
    );
    check(
        "--initial-cluster=default",
        "--initial-cluster: \"default\" does not have the form name=url",
    );
    check(
        "--initial-cluster=default=http://localhost:2380,=http://b:2380",
        "--initial-cluster: \"=http://b:2380\" does not have the form name=url",
    );
    // etcdctl prints a member that has not started so, for another one that joins.
    let joining = run(
        "--initial-cluster-state=existing --initial-cluster=default=http://localhost:2380,=http://b:2380,=http://c:2380",
    );
    let listed = joining.initial.founding.expect("it is understood").members;
    let urls = listed.iter().flat_map(|member| &member.peer_urls);
    assert_eq!(urls.count(), 3);
    check(
        "--initial-cluster=default=http://localhost:2380,b=b:2380",
        "--initial-cluster: URL scheme must be http, https, unix, or unixs: \"b:2380\"; write \"http://b:2380\"",
    );
    check(
        "--initial-cluster=default=http://localhost:2380,b=http://b:1,c=http://b:1",
        "initial cluster default=http://localhost:2380,b=http://b:1,c=http://b:1 has duplicate url http://b:1",
    );
    check(
        "--initial-cluster=default=http://localhost:2380,default=http://localhost:2380 \
         --initial-advertise-peer-urls=http://localhost:2380,http://localhost:2380",
        "initial cluster default=http://localhost:2380,default=http://localhost:2380 has duplicate url \
         http://localhost:2380",
    );
    let many: Vec<_> = (0..65).map(|n| format!("m{n}=http://m{n}:1")).collect();
    check(
        &format!("--initial-cluster={}", many.join(",")),
        "--initial-cluster names 65 members; a cluster has at most 64",
    );
}

/// Goal: every flag of a missing feature is refused by name with code 2 and a remedy, but not with its
/// default; every flag without meaning is accepted and noted once.
#[test]
fn every_flag_keeps_its_promise() {
    for flag in flags::FLAGS {
        let other = match flag.kind {
            config::Kind::Bool if flag.default == "true" => "false",
            config::Kind::Bool => "true",
            config::Kind::Duration => "77s",
            config::Kind::Text => "other",
            config::Kind::Int
            | config::Kind::Uint
            | config::Kind::Uint32
            | config::Kind::Size
            | config::Kind::SignedSize => "77",
        };
        let option = format!("--{}={other}", flag.name);
        match flag.support {
            flags::Support::Works | flags::Support::Gates => {}
            flags::Support::Renamed(newer) => {
                let newer = format!("--{newer}={other}");
                // Some flags only have an effect with TLS.
                let tls = "--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a \
                           --listen-peer-urls=https://localhost:2380 --initial-advertise-peer-urls=https://localhost:2380";
                let configs = [&option, &newer].map(|flag| run(&format!("{tls} {flag}")));
                assert_eq!(configs[0], configs[1], "{option}");
                assert_ne!(configs[0], run(tls), "{option}");
            }
            flags::Support::NotYet(remedy) => {
                run(&format!("--{}={}", flag.name, flag.default));
                let text =
                    format!("{option} is not supported by this version of kontiki: {remedy}");
                check_refused(&option, &text, 2);
            }
            flags::Support::NoMeaning(_) => {
                let (_, notices) = read(&format!("{option} {option}"), &[], None).expect(&option);
                let told = without_effect(&notices);
                let start = format!("--{}=", flag.name);
                assert!(told.len() == 1 && told[0].starts_with(&start), "{told:?}");
            }
        }
    }
    assert_eq!(errors("--shards=2", &[], None).exit_code(), 2);
}

/// Goal: a line with several mistakes took one start for each. All are told at once, as typed, with their place and
/// what to do; options with the same remedy stand together.
#[test]
fn all_mistakes_are_told_at_once() {
    check_refused(
        "--proxy=on --nmae m1 --heartbeat-interval=fast --key-file=/a.key --checkpoint-payload-bytes=5 \
         --listen-peer-urls=https://10.0.0.1:2380 --max-request-bytes=0",
        "the configuration has 7 errors\n\
         - flag provided but not defined: -nmae\n\
         - invalid value \"fast\" for --heartbeat-interval: not a whole number\n\
         - the v2 proxy was removed in etcd 3.6; let clients connect to the members:\n    \
             --proxy=on\n\
         - --max-request-bytes=0 is out of range: it must be 1 to 15728640 (the largest entry of the log)\n\
         - --key-file=/a.key needs --cert-file\n\
         - --listen-peer-urls=https://10.0.0.1:2380 needs --peer-cert-file\n\
         - --checkpoint-payload-bytes=5 is out of range: it must be 1048576 or more",
        2,
    );
    let variables = [("ETCD_ELECTION_TIMEOUT", "300"), ("ETCD_SHARDS", "x")];
    assert_eq!(
        errors("", &variables, None).to_string(),
        "--election-timeout[300ms] should be at least as 5 times as --heartbeat-interval[100ms]; set by \
         ETCD_ELECTION_TIMEOUT=300"
    );
    let file = "name: a\nkey-file: k\nlog-level: loud\n";
    assert_eq!(
        errors("", &[], Some(file)).to_string(),
        "the configuration has 2 errors\n\
         - key-file: k (kontiki.yaml, line 2) needs --cert-file\n\
         - log-level (kontiki.yaml, line 3): \"loud\" is not one of debug, info, warn, error, dpanic, panic, fatal"
    );
}

/// Goal: the password for the discovery service stays out of the log.
#[test]
fn passwords_are_not_shown() {
    let variables = [("ETCD_DISCOVERY_PASSWORD", "secret")];
    let line = "--discovery-user=ann --discovery-token=t --discovery-endpoints=a:1";
    let shown = format!("{:?}", read(line, &variables, None).expect("accepted"));
    assert!(
        shown.contains("ann") && !shown.contains("secret"),
        "{shown}"
    );
}

/// Goal: quotes that docker or a shell loop left in a value led to a complaint about a URL's scheme.
#[test]
fn quotes_in_a_value_are_named() {
    for value in [
        "\"http://127.0.0.1:2379\"",
        "'http://127.0.0.1:2379'",
        "\"http://a:1,",
    ] {
        let variables = [("ETCD_LISTEN_CLIENT_URLS", value)];
        let message = errors("", &variables, None).to_string();
        let start = format!(
            "ETCD_LISTEN_CLIENT_URLS={value} still has its quotes: write the value without"
        );
        assert!(message.starts_with(&start), "{message}");
    }
    let variables = [("ETCD_SNAPSHOT_COUNT", "\"10000\"")];
    assert!(
        errors("", &variables, None)
            .to_string()
            .contains("still has its quotes")
    );
}

/// Goal: the same address twice stopped the start with "address in use". It is listened on once.
#[test]
fn a_listen_url_may_come_twice() {
    let url = "http://127.0.0.1:2379";
    let config = run(&format!(
        "--listen-client-urls={url},http://localhost:2379,{url},http://127.0.0.1:2378 --advertise-client-urls={url}"
    ));
    let found: Vec<&str> = config
        .urls
        .listen_client
        .iter()
        .map(config::ListenUrl::as_str)
        .collect();
    assert_eq!(found, [url, "http://127.0.0.1:2378"]);
}

/// Goal: etcd's name for the journal created a file called `systemd/journal`, or failed to.
#[test]
fn the_journal_gets_its_lines_from_standard_error() {
    let line = "--log-outputs=systemd/journal,stderr";
    let (config, notices) = read(line, &[], None).expect(line);
    assert_eq!(config.log.outputs, [LogOutput::Stderr]);
    let told = notices
        .iter()
        .filter(|notice| notice.message.contains("journal"));
    assert_eq!(told.count(), 1);
}

/// Goal: variables count when flags are silent; both is an error that names both; unknown ones are noted.
#[test]
fn environment() {
    let (config, notices) = read(
        "--socket-reuse-port",
        &[
            ("ETCD_NAME", "m2"),
            ("KONTIKI_CORES", "2"),
            ("ETCD_DATA_DIR", ""),
            ("ETCD_DATA_DRI", "x"),
            ("HOME", "/"),
        ],
        None,
    )
    .expect("accepted");
    assert_eq!(
        (config.name.as_str(), config.placement.cores),
        ("m2", Cores::Count(2))
    );
    assert!(config.flags.is_on("socket-reuse-port"));
    assert_eq!(config.data_dir.to_str(), Some("m2.kontiki"));
    let fields: Vec<_> = notices
        .iter()
        .flat_map(|notice| notice.fields.clone())
        .collect();
    assert_eq!(
        fields,
        [("environment-variable", "ETCD_DATA_DRI".to_owned())]
    );

    let refused = |line: &str, variable: (&str, &str), message: &str| {
        assert_eq!(errors(line, &[variable], None).to_string(), message);
    };
    refused(
        "--name=m1",
        ("ETCD_NAME", "m1"),
        "conflicting environment variable \"ETCD_NAME\" is shadowed by command-line flag \"--name\": unset the \
         variable or drop the flag",
    );
    refused(
        "",
        ("ETCD_HEARTBEAT_INTERVAL", "x"),
        "invalid value \"x\" for ETCD_HEARTBEAT_INTERVAL: not a whole number",
    );
    // Not a flag, and common in scripts: named in a warning and otherwise ignored, as etcd does.
    let (_, notices) = read("--name=a", &[("ETCD_VERSION", "v3.5.0")], None).expect("accepted");
    assert_eq!(notices.len(), 1);
}

/// Goal: a file alone counts; its path comes from the flag, else from the environment.
#[test]
fn file() {
    let words = ["--config-file=a".to_owned(), "--name=from-flag".to_owned()];
    let environment = [
        ("ETCD_CONFIG_FILE".to_owned(), "b".to_owned()),
        ("ETCD_NAME".to_owned(), "from-variable".to_owned()),
    ];
    let path = |words, environment| config::config_file(words, environment);
    assert_eq!(path(&words, &environment).as_deref(), Some("a"));
    assert_eq!(path(&[], &environment).as_deref(), Some("b"));
    assert_eq!(path(&[], &[]), None);

    let file = ConfigFile {
        path: "a",
        bytes: b"election-timeout: 2000\nunknown: 1\n",
    };
    let parsed = config::parse(&words, &environment, Some(&file));
    let Ok(Invocation::Run(config, notices)) = parsed else {
        panic!("{parsed:?}")
    };
    assert_eq!(config.name, "default");
    assert_eq!(config.raft.election_timeout, Duration::from_secs(2));
    let is_told = |field: (&'static str, &str)| {
        let field = (field.0, field.1.to_owned());
        notices.iter().any(|notice| notice.fields.contains(&field))
    };
    assert!(is_told(("path", "a")) && is_told(("option", "unknown")));

    let refused = |file: &str, message: &str| {
        let errors = errors("", &[], Some(file)).to_string();
        assert!(errors.starts_with(message), "{errors}");
    };
    refused(
        "peer-transport-security: {key-file: k}",
        "peer-transport-security.key-file: k (kontiki.yaml, line 1) needs",
    );
    refused(
        "listen-client-urls: http://10.0.0.1:2379",
        "--advertise-client-urls is required when --listen-client-urls is set explicitly; set by listen-client-urls: \
         http://10.0.0.1:2379 (kontiki.yaml, line 1)",
    );
    refused(
        "listen-peer-urls: unix://10.0.0.1:2380",
        "listen-peer-urls: unix://10.0.0.1:2380 (kontiki.yaml, line 1) is not supported",
    );
}

/// Goal: empty documents, as templates leave them, do not count. A second one with content is not dropped.
#[test]
fn empty_documents() {
    for text in ["name: a\n---", "---\r\nname: a\r\n---\r\n# end\r\n---\r\n"] {
        assert_eq!(read("", &[], Some(text)).expect("valid").0.name, "a");
        let other = config::read_yaml(text.as_bytes());
        assert_eq!(other, Ok(serde_json::json!({"name": "a"})));
    }
    let message = errors("", &[], Some("name: a\n---\nname: b\n")).to_string();
    assert!(
        message.contains("line 3, \"name: b\": a second document"),
        "{message}"
    );
}

/// Goal: help and version are requested whatever else a well-formed line says.
#[test]
fn printed() {
    let parse = |word: &str| config::parse(&["--name=a".to_owned(), word.to_owned()], &[], None);
    assert_eq!(parse("-h"), Ok(Invocation::Help));
    let Ok(Invocation::Print(version)) = parse("--version") else {
        panic!("no version");
    };
    assert!(
        version.starts_with("kontiki ")
            && version.lines().any(|line| line == "etcd Version: 3.7.5")
    );
}

/// Goal: `-v` alone prints the version. With a flag, variable or file that configures a member, it is ignored as in etcd.
#[test]
fn lone_v_starts_no_member() {
    let unrelated = [("ETCD_VER".to_owned(), "3".to_owned())];
    let version = Ok(Invocation::Print(config::version()));
    assert_eq!(config::parse(&["-v".to_owned()], &unrelated, None), version);
    assert_eq!(run("-v --name=a").name, "a");
    assert_eq!(run("-v=2").name, "default");
    for (environment, file) in [(&[("ETCD_NAME", "a")][..], None), (&[], Some("name: a"))] {
        assert_eq!(read("-v", environment, file).expect("valid").0.name, "a");
    }
}

proptest::proptest! {
    /// Goal: no line, environment or file makes the parser panic.
    #[test]
    fn never_panics(
        words in proptest::collection::vec("(--?[a-z-]{0,12}(=[ -~]{0,9})?|[ -~]{0,9})", 0..4),
        value in "\\PC{0,20}",
        file in proptest::option::of("([a-z-]{0,9}: [ -~]{0,9}\n|[ -~\n]{0,40})"),
        row in 0..flags::FLAGS.len(),
    ) {
        let environment = [(flags::FLAGS[row].variable(), value.clone())];
        let file = file.as_deref().map(|text| ConfigFile { path: "f", bytes: text.as_bytes() });
        let _ = config::config_file(&words, &environment);
        let _ = config::parse(&words, &environment, file.as_ref());
        let keyed = format!("{}: {value}", flags::FLAGS[row].name);
        let _ = config::parse(&[], &[], Some(&ConfigFile { path: "f", bytes: keyed.as_bytes() }));
        let flagged = [format!("--{}={value}", flags::FLAGS[row].name)];
        let _ = config::parse(&flagged, &[], None);
    }
}

/// Goal: timeouts adapt unless the user has chosen them.
#[test]
fn timeouts_adapt_by_default() {
    for (line, expected) in [
        ("", true),
        ("--adaptive-timeouts=false", false),
        ("--election-timeout=1000", false),
        ("--heartbeat-interval=50", false),
        ("--pre-vote=false", false),
        ("--election-timeout=2000 --adaptive-timeouts", true),
    ] {
        assert_eq!(run(line).raft.adapts_timeouts, expected, "{line}");
    }
}

/// Goal: the default memory budget counts the cores in use, and not the CPUs of the host.
#[test]
fn budget_follows_cores_in_use() {
    for (flag, budget_mib) in [("--cores=1", 717), ("--cores=2", 702)] {
        let plan = kontiki_node::server::plan_memory(&mut run(flag), 1 << 30);
        assert_eq!(plan.budget_bytes >> 20, budget_mib, "{flag}");
    }
}
