//! Table of flags. Drives the command line, the environment, the configuration file, the help and the documentation.
//!
//! Names, defaults and meanings are etcd's, except in the last group, which is our own.

use super::value::Kind;

/// Effect of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// Works as in etcd.
    Works,
    /// Accepted without effect and logged once, because nothing is lost without it. The text is the reason.
    NoMeaning(&'static str),
    /// Belongs to a feature that is not built. A value that asks for it is refused. The text is advice to the operator.
    NotYet(&'static str),
    /// Older name of the flag in the text.
    Renamed(&'static str),
    /// Takes feature gates, each with its own effect.
    Gates,
}

/// Title under which a flag is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    Member,
    Clustering,
    Limits,
    Maintenance,
    Security,
    Auth,
    Observability,
    Kontiki,
    Older,
}

impl Group {
    /// Returns the title in `--help`.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Group::Member => "Member",
            Group::Clustering => "Clustering",
            Group::Limits => "Limits",
            Group::Maintenance => "Maintenance",
            Group::Security => "Security",
            Group::Auth => "Authentication",
            Group::Observability => "Logs and metrics",
            Group::Kontiki => "Kontiki's own flags",
            Group::Older => "Names of older etcd versions",
        }
    }
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Without dashes; also the key in the configuration file, unless [`FILE_SECTIONS`] lists the flag.
    pub name: &'static str,
    /// Kind of the value.
    pub kind: Kind,
    /// Value of an unset flag. A test checks that it is of the right kind.
    pub default: &'static str,
    /// Effect of the flag.
    pub support: Support,
    /// Section of `--help`.
    pub group: Group,
    /// One line for `--help`.
    pub help: &'static str,
}

/// Sections of etcd's configuration file, each with its keys and their flags.
#[rustfmt::skip]
pub const FILE_SECTIONS: &[(&str, &[(&str, &str)])] = &[
    ("socket-options", &[
        ("reuse-port", "socket-reuse-port"),
        ("reuse-address", "socket-reuse-address"),
    ]),
    ("client-transport-security", &[
        ("cert-file", "cert-file"),
        ("key-file", "key-file"),
        ("client-cert-file", "client-cert-file"),
        ("client-key-file", "client-key-file"),
        ("client-cert-auth", "client-cert-auth"),
        ("trusted-ca-file", "trusted-ca-file"),
        ("auto-tls", "auto-tls"),
        ("allowed-hostname", "client-cert-allowed-hostname"),
    ]),
    ("peer-transport-security", &[
        ("cert-file", "peer-cert-file"),
        ("key-file", "peer-key-file"),
        ("client-cert-file", "peer-client-cert-file"),
        ("client-key-file", "peer-client-key-file"),
        ("client-cert-auth", "peer-client-cert-auth"),
        ("trusted-ca-file", "peer-trusted-ca-file"),
        ("auto-tls", "peer-auto-tls"),
        ("allowed-cn", "peer-cert-allowed-cn"),
        ("allowed-hostname", "peer-cert-allowed-hostname"),
        ("skip-client-san-verification", "peer-skip-client-san-verification"),
    ]),
    ("discovery-config", &[
        ("token", "discovery-token"),
        ("endpoints", "discovery-endpoints"),
        ("dial-timeout", "discovery-dial-timeout"),
        ("request-timeout", "discovery-request-timeout"),
        ("keepalive-time", "discovery-keepalive-time"),
        ("keepalive-timeout", "discovery-keepalive-timeout"),
        ("insecure-transport", "discovery-insecure-transport"),
        ("insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
        ("cert", "discovery-cert"),
        ("key", "discovery-key"),
        ("cacert", "discovery-cacert"),
        ("user", "discovery-user"),
        ("password", "discovery-password"),
    ]),
];

/// Names from before etcd 3 that are ignored silently, with or without a value.
pub const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

impl Flag {
    /// Returns the environment variable that sets the flag.
    #[must_use]
    pub fn variable(&self) -> String {
        let prefix = if self.group == Group::Kontiki {
            "KONTIKI_"
        } else {
            "ETCD_"
        };
        format!("{prefix}{}", in_capitals(self.name))
    }

    /// Returns whether etcd lacks the flag, so that no setup of etcd relies on its being ignored.
    pub(super) fn is_own(&self) -> bool {
        let others = [
            "auto-promote",
            "bootstrap-with-majority",
            "import-etcd-data",
        ];
        self.group == Group::Kontiki || others.contains(&self.name)
    }

    /// Returns `value` for messages, without passwords.
    pub(super) fn shown(&self, value: &str) -> String {
        let secret = matches!(self.name, "discovery-user" | "discovery-password");
        let shown = if secret && !value.is_empty() {
            "(not shown)"
        } else {
            value
        };
        shown.to_owned()
    }
}

/// Returns the flag called `name`.
#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Returns the flag that the environment variable `name` sets.
pub(super) fn find_variable(name: &str) -> Option<&'static Flag> {
    let elsewhere = |flag: &Flag| matches!(flag.name, "config-file" | "version" | "help");
    let mut flags = FLAGS.iter().filter(|flag| !elsewhere(flag));
    flags.find(|flag| flag.variable() == name)
}

/// Returns the flag that an unknown key or variable probably stands for, unless etcd would ignore the same mistake.
///
/// Case, separators, the prefix and one typo in eight letters do not matter. Flags of one word are left out, because
/// scripts use names such as `ETCD_CORES` for themselves.
pub(super) fn find_meant(unknown: &str) -> Option<&'static Flag> {
    let letters = |name: &str| name.replace(['-', '_', '.', ' '], "").to_ascii_lowercase();
    let typed = letters(unknown);
    let own = typed.strip_prefix("kontiki");
    let typed = own.or(typed.strip_prefix("etcd")).unwrap_or(&typed);
    let is_checked = |flag: &&Flag| {
        flag.name.contains('-') && (flag.is_own() || own.is_some() && flag.group == Security)
    };
    let similar = FLAGS.iter().filter(is_checked).filter_map(|flag| {
        let name = letters(flag.name);
        let typos_max = name.len() / 8;
        let is_as_long = typed.len().abs_diff(name.len()) <= typos_max;
        let typos = is_as_long.then(|| strsim::osa_distance(typed, &name))?;
        (typos <= typos_max).then_some((typos, flag))
    });
    Some(similar.min_by_key(|(typos, _)| *typos)?.1)
}

/// Returns the variable's name for a flag, without prefix.
pub(super) fn in_capitals(flag: &str) -> String {
    flag.to_ascii_uppercase().replace('-', "_")
}

type Str = &'static str;

const fn works(name: Str, kind: Kind, default: Str, group: Group, help: Str) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::Works,
        group,
        help,
    }
}

/// Row for a flag without effect.
const fn no_meaning(name: Str, kind: Kind, default: Str, group: Group, why: Str) -> Flag {
    Flag {
        support: Support::NoMeaning(why),
        ..works(name, kind, default, group, why)
    }
}

/// Row for a flag of a missing feature.
const fn not_yet(name: Str, kind: Kind, default: Str, group: Group, remedy: Str) -> Flag {
    Flag {
        support: Support::NotYet(remedy),
        ..works(name, kind, default, group, remedy)
    }
}

/// Row for a name of older etcd versions, without effect.
const fn older(name: Str, kind: Kind, why: Str) -> Flag {
    no_meaning(name, kind, "", Group::Older, why)
}

const fn renamed(name: Str, kind: Kind, newer: Str) -> Flag {
    Flag {
        support: Support::Renamed(newer),
        ..works(name, kind, "", Group::Older, newer)
    }
}

/// Advice for `unix` URLs.
pub(super) const UNIX_SOCKETS: &str =
    "Unix sockets serve clients only; give members a URL such as http://127.0.0.1:2380";

const OWN_CLIENT: &str = "a member never connects to its own client port";
const DISCOVERY: &str =
    "v2 discovery was removed in etcd 3.7; use --discovery-token and --discovery-endpoints";
const DISCOVERY_PINGS: &str = "each request to the discovery service uses a new connection";
const TRACING: &str = "distributed tracing is not implemented";

/// Reason why corruption checks need no option.
pub(super) const ALWAYS_COMPARED: &str =
    "always on: each member compares its state with the leader's, and exits on a mismatch";
/// Reason why checkpoints of leases need no second option.
pub(super) const ALWAYS_PERSISTED: &str = "checkpoints of leases are always stored with the leases";
/// Reason why the source address needs no option.
pub(super) const LOCAL_ADDRESS: &str = "the kernel chooses the address of outgoing connections";
const NO_BACKEND: &str = "there is no bbolt backend";
/// Reason why defragmentation needs no option.
pub(super) const NO_DEFRAG: &str = "there is no database file to defragment";
const OWN_LOG: &str = "log retention follows --checkpoint-payload-bytes and --checkpoint-log-bytes";
const OWN_COMPACTION: &str =
    "compaction takes effect at once, and frees memory incrementally in the background";
const NO_VERSIONS: &str = "the versions of members are not compared";
const SLOW_APPLY: &str =
    "slow entries are not logged; --warning-unary-request-duration logs slow requests";
const V2: &str = "--enable-v2 alone decides whether the v2 API is served";
const PROXY: &str = "the v2 proxy was removed in etcd 3.6; let clients connect to the members";

use Group::{
    Auth, Clustering, Kontiki, Limits, Maintenance, Member, Observability, Older, Security,
};
use Kind::{Bool, Duration, Int, SignedSize, Size, Text, Uint, Uint32};

/// Every flag, in the order of `--help`.
#[rustfmt::skip]
pub const FLAGS: &[Flag] = &[
    works("name", Text, "default", Member, "Human-readable name of this member."),
    works("data-dir", Text, "", Member, "Data directory; <name>.kontiki by default."),
    works("wal-dir", Text, "", Member, "Directory for the write-ahead log, on another disk; inside --data-dir by default."),
    works("listen-client-urls", Text, "http://localhost:2379", Member, "URLs to listen on for clients: http or https with an IP address or localhost, or unix or unixs with a path. 0.0.0.0 and [::] each cover IPv4 and IPv6."),
    works("advertise-client-urls", Text, "http://localhost:2379", Member, "URLs at which clients reach this member; required when --listen-client-urls is set."),
    works("listen-peer-urls", Text, "http://localhost:2380", Member, "URLs to listen on for peers: http or https with an IP address or localhost. 0.0.0.0 and [::] each cover IPv4 and IPv6."),
    works("config-file", Text, "", Member, "YAML or JSON configuration file. If set, etcd's other flags and variables are ignored, and Kontiki's own must be in the file."),
    works("version", Bool, "false", Member, "Print the version and exit."),
    works("help", Bool, "false", Member, "Print this help and exit."),

    works("initial-advertise-peer-urls", Text, "http://localhost:2380", Clustering, "URLs at which peers reach this member. The member id is computed from them."),
    works("initial-cluster", Text, "", Clustering, "All members at the first start, as name=url,...; this member alone by default. Later starts ignore it."),
    works("initial-cluster-state", Text, "new", Clustering, "\"new\", or \"existing\" to join a running cluster. Later starts ignore it."),
    works("initial-cluster-token", Text, "etcd-cluster", Clustering, "Token that distinguishes clusters with equal URLs; part of all ids."),
    works("strict-reconfig-check", Bool, "true", Clustering, "Reject membership changes that would leave fewer running members than a quorum."),
    works("heartbeat-interval", Uint, "100", Clustering, "Milliseconds between two heartbeats of a leader."),
    works("election-timeout", Uint, "1000", Clustering, "Milliseconds without a heartbeat before an election; at least 5 heartbeats, at most 50000. Request timeouts grow with it."),
    no_meaning("initial-election-tick-advance", Bool, "true", Clustering, "a restarted member asks for pre-votes after one to two heartbeat intervals; a single member campaigns at once"),
    works("pre-vote", Bool, "true", Clustering, "Run a pre-vote before each election, so that an isolated member cannot disrupt the leader."),
    works("max-learners", Int, "1", Clustering, "Maximum number of learners in the cluster."),
    works("auto-promote", Bool, "false", Clustering, "Promote each learner to a voter once it has caught up. The leader's setting applies, so set it on all members."),
    works("bootstrap-with-majority", Bool, "false", Clustering, "Let a new cluster serve once a majority of its members has started. Remove it after the first start: with it, a wiped member and one that never started can found a second cluster."),
    works("force-new-cluster", Bool, "false", Clustering, "Start a new single-member cluster from this member's data, after the old cluster has lost its quorum."),
    works("import-etcd-data", Bool, "false", Clustering, "Convert the data directory of a stopped single-member etcd at the first start. etcd's files stay unchanged."),
    works("discovery-srv", Text, "", Clustering, "Domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp list the initial members."),
    works("discovery-srv-name", Text, "", Clustering, "Suffix of the SRV service name: _etcd-server-<name>._tcp."),
    no_meaning("discovery-fallback", Text, "exit", Clustering, DISCOVERY),
    works("discovery-token", Text, "", Clustering, "Name of the new cluster at the discovery service."),
    works("discovery-endpoints", Text, "", Clustering, "Client URLs of the discovery service, which is an etcd or Kontiki cluster."),
    works("discovery-dial-timeout", Duration, "2s", Clustering, "Timeout for connecting to the discovery service."),
    works("discovery-request-timeout", Duration, "5s", Clustering, "Timeout for one request to the discovery service."),
    no_meaning("discovery-keepalive-time", Duration, "2s", Clustering, DISCOVERY_PINGS),
    no_meaning("discovery-keepalive-timeout", Duration, "6s", Clustering, DISCOVERY_PINGS),
    works("discovery-insecure-transport", Bool, "true", Clustering, "Use plain text for endpoints without a scheme, unless certificates are set."),
    works("discovery-insecure-skip-tls-verify", Bool, "false", Clustering, "Do not verify the certificate of the discovery service."),
    works("discovery-cert", Text, "", Clustering, "Client certificate for the discovery service."),
    works("discovery-key", Text, "", Clustering, "Private key for --discovery-cert."),
    works("discovery-cacert", Text, "", Clustering, "CA certificates of the discovery service; the system's by default."),
    works("discovery-user", Text, "", Clustering, "User at the discovery service, or user:password."),
    works("discovery-password", Text, "", Clustering, "Password for --discovery-user."),

    works("quota-backend-bytes", SignedSize, "0", Limits, "Keyspace size above which writes fail with NOSPACE; 0 means 2 GiB, a negative value no quota."),
    works("max-txn-ops", Uint, "128", Limits, "Maximum number of operations in one transaction."),
    works("max-request-bytes", Size, "1572864", Limits, "Maximum size of one request in bytes."),
    works("max-concurrent-streams", Uint32, "4294967295", Limits, "Maximum number of open streams per client connection, capped at 32768; 0 means the cap."),
    works("grpc-keepalive-min-time", Duration, "5s", Limits, "Clients that ping more often than this are disconnected, except on TLS ports that also serve HTTP."),
    works("grpc-keepalive-interval", Duration, "2h", Limits, "Idle time after which the server pings a client; 0: never."),
    works("grpc-keepalive-timeout", Duration, "20s", Limits, "Timeout for the response to a keepalive ping; 0: no limit."),
    works("socket-reuse-port", Bool, "false", Limits, "Let other processes of this user listen on the same port."),
    no_meaning("socket-reuse-address", Bool, "false", Limits, "always on: a start never waits for old connections to close"),
    works("cors", Text, "", Limits, "Origins of other web pages that may send requests, comma-separated; *: all. Any other foreign Origin gets 403."),
    works("host-whitelist", Text, "*", Limits, "Host names allowed in plain HTTP requests, comma-separated; *: all."),
    no_meaning("raft-read-timeout", Duration, "5s", Limits, "peer connections have their own timeouts"),
    no_meaning("raft-write-timeout", Duration, "5s", Limits, "peer connections have their own timeouts"),

    works("auto-compaction-mode", Text, "periodic", Maintenance, "Unit of --auto-compaction-retention: periodic (time) or revision."),
    works("auto-compaction-retention", Text, "0", Maintenance, "History to keep: a duration such as 30m, or a number of hours or revisions; 0: all. The leader's setting applies."),
    no_meaning("compaction-batch-limit", Int, "0", Maintenance, OWN_COMPACTION),
    no_meaning("compaction-sleep-interval", Duration, "0", Maintenance, OWN_COMPACTION),
    no_meaning("snapshot-count", Uint, "10000", Maintenance, OWN_LOG),
    no_meaning("snapshot-catchup-entries", Uint, "5000", Maintenance, OWN_LOG),
    no_meaning("max-wals", Uint, "5", Maintenance, OWN_LOG),
    no_meaning("max-snapshots", Uint, "5", Maintenance, OWN_LOG),
    no_meaning("backend-batch-interval", Duration, "0", Maintenance, NO_BACKEND),
    no_meaning("backend-batch-limit", Int, "0", Maintenance, NO_BACKEND),
    no_meaning("backend-bbolt-freelist-type", Text, "map", Maintenance, NO_BACKEND),
    no_meaning("bootstrap-defrag-threshold-megabytes", Uint, "0", Maintenance, NO_DEFRAG),
    works("watch-progress-notify-interval", Duration, "0", Maintenance, "Interval of progress notifications for idle watches that request them; 0 means ten minutes."),
    no_meaning("corrupt-check-time", Duration, "0", Maintenance, ALWAYS_COMPARED),
    no_meaning("compact-hash-check-time", Duration, "1m", Maintenance, ALWAYS_COMPARED),
    no_meaning("downgrade-check-time", Duration, "5s", Maintenance, NO_VERSIONS),
    works("memory-mlock", Bool, "false", Maintenance, "Lock the memory in use, so that it is never swapped out; needs an infinite RLIMIT_MEMLOCK or CAP_IPC_LOCK."),
    no_meaning("unsafe-no-fsync", Bool, "false", Maintenance, "every acknowledged write is always synced; for fast tests, put --data-dir on tmpfs"),
    Flag {
        name: "feature-gates", kind: Text, default: "", support: Support::Gates, group: Maintenance,
        help: "Feature gates of etcd, as Name=true,Name=false; docs/reference/configuration.md lists them.",
    },

    works("cert-file", Text, "", Security, "Certificate chain of the client port, in PEM. All TLS files are reloaded when they change."),
    works("key-file", Text, "", Security, "Private key for --cert-file, in PEM."),
    works("trusted-ca-file", Text, "", Security, "CA certificates for verifying clients. If set, every client needs a certificate, except with --client-cert-optional."),
    works("client-cert-auth", Bool, "false", Security, "Require client certificates signed by --trusted-ca-file, and use their common names as user names."),
    works("client-crl-file", Text, "", Security, "Revocation list for client certificates, in PEM or DER."),
    works("client-cert-allowed-hostname", Text, "", Security, "Allowed host names, comma-separated; a client certificate must match one."),
    no_meaning("client-cert-file", Text, "", Security, OWN_CLIENT),
    no_meaning("client-key-file", Text, "", Security, OWN_CLIENT),
    works("auto-tls", Bool, "false", Security, "Without --cert-file, use a self-signed certificate in <data-dir>/fixtures/client."),
    works("peer-cert-file", Text, "", Security, "Certificate chain of the peer port, in PEM."),
    works("peer-key-file", Text, "", Security, "Private key for --peer-cert-file, in PEM."),
    works("peer-trusted-ca-file", Text, "", Security, "CA certificates for verifying peers; those of the system by default."),
    works("peer-client-cert-auth", Bool, "false", Security, "Require peer certificates. Always on with --peer-trusted-ca-file."),
    works("peer-crl-file", Text, "", Security, "Revocation list for peer certificates, in PEM or DER."),
    works("peer-cert-allowed-cn", Text, "", Security, "Allowed common names, comma-separated; a peer certificate must match one."),
    works("peer-cert-allowed-hostname", Text, "", Security, "Allowed host names, comma-separated; the certificate of a connecting peer must match one."),
    works("peer-client-cert-file", Text, "", Security, "Certificate chain for outgoing peer connections; --peer-cert-file by default."),
    works("peer-client-key-file", Text, "", Security, "Private key for --peer-client-cert-file."),
    works("peer-auto-tls", Bool, "false", Security, "Without --peer-cert-file, use a self-signed certificate. This encrypts traffic but does not authenticate peers."),
    works("peer-skip-client-san-verification", Bool, "false", Security, "Do not check that a connecting peer's certificate matches its address."),
    works("self-signed-cert-validity", Uint, "1", Security, "Validity of self-signed certificates, in years."),
    works("cipher-suites", Text, "", Security, "TLS 1.2 cipher suites by their names in Go, comma-separated; all secure ones by default."),
    works("tls-min-version", Text, "TLS1.2", Security, "Minimum TLS version: TLS1.2 or TLS1.3."),
    works("tls-max-version", Text, "", Security, "Maximum TLS version; the newest by default."),

    works("auth-token", Text, "simple", Auth, "Token type: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m."),
    works("auth-token-ttl", Uint, "300", Auth, "Seconds after its last use at which a simple token expires."),
    works("bcrypt-cost", Uint, "10", Auth, "bcrypt cost of new password hashes, 4 to 31; each step doubles the time of a login."),

    works("logger", Text, "zap", Observability, "Log library; only \"zap\", which writes lines with etcd's keys."),
    works("log-level", Text, "info", Observability, "Minimum log level: debug, info, warn, error, panic or fatal."),
    works("log-format", Text, "json", Observability, "Log format: json or console."),
    works("log-outputs", Text, "default", Observability, "Log destinations, comma-separated: default (stderr), stderr, stdout, systemd/journal (through stderr) or file paths."),
    no_meaning("disable-log-sampling", Bool, "false", Observability, "log lines are not sampled"),
    no_meaning("warning-apply-duration", Duration, "100ms", Observability, SLOW_APPLY),
    works("warning-unary-request-duration", Duration, "300ms", Observability, "Log unary requests that take longer than this, at most one per second; 0: never."),
    works("listen-metrics-urls", Text, "", Observability, "Additional URLs that serve only /metrics, /debug/stalls, /health, /livez, /readyz and /version."),
    works("listen-client-http-urls", Text, "", Observability, "URLs for the HTTP endpoints and the JSON gateway. If set, --listen-client-urls serve only gRPC."),
    works("enable-v2", Bool, "false", Observability, "Serve the v2 API of etcd 3.5 at /v2/."),
    works("enable-grpc-gateway", Bool, "true", Observability, "Serve the gRPC calls as JSON at /v3/."),
    works("metrics", Text, "basic", Observability, "Detail of metrics: basic, or extensive for a histogram of call durations."),
    no_meaning("enable-pprof", Bool, "false", Observability, "there is no Go runtime to profile; use `perf`"),
    works("enable-log-rotation", Bool, "false", Observability, "Rotate the files of --log-outputs and --audit-log when they are full. Rotated files have the UTC time in their names."),
    works("log-rotation-config-json", Text, "", Observability, "Rotation settings as JSON: maxsize (MiB per file, default 100), maxage (days), maxbackups (0 keeps all), compress."),
    no_meaning("enable-distributed-tracing", Bool, "false", Observability, TRACING),
    no_meaning("distributed-tracing-address", Text, "localhost:4317", Observability, TRACING),
    no_meaning("distributed-tracing-service-name", Text, "etcd", Observability, TRACING),
    no_meaning("distributed-tracing-instance-id", Text, "", Observability, TRACING),
    no_meaning("distributed-tracing-sampling-rate", Int, "0", Observability, TRACING),

    works("cores", Text, "all", Kontiki, "CPUs to use: all (within a container's quota, and at most one per 160 MiB of memory), a count, or a list such as 0,2-3 (2-2 for CPU 2 alone)."),
    works("discovery-dns-server", Text, "", Kontiki, "Name server for --discovery-srv, as IP:port; those of /etc/resolv.conf by default."),
    works("replicas-file", Text, "", Kontiki, "File with the wanted number of members, 1 to 9. The pods of a StatefulSet then bootstrap, join, remove and replace members by themselves. Needs --peer-trusted-ca-file."),
    works("client-cert-optional", Bool, "false", Kontiki, "Let clients without a certificate connect and log in. While authentication is off, they get no access. Needs --trusted-ca-file."),
    works("root-password-file", Text, "", Kontiki, "File with the password of the user root. The member enables authentication before it accepts clients, and the leader keeps the password equal to the file."),
    works("initial-root-password-file", Text, "", Kontiki, "File with the first password of the user root, for --replicas-file. A pod that bootstraps an empty cluster enables authentication with it, except with --migrate-from. Existing data stays unchanged."),
    works("migrate-from", Text, "", Kontiki, "Client URLs of the source of `kontiki migrate`, comma-separated. The member passes its clients' calls through to them until the migration is finished."),
    works("migrate-trusted-ca-file", Text, "", Kontiki, "CA certificates of --migrate-from; the system's by default."),
    works("migrate-cert-file", Text, "", Kontiki, "Client certificates for --migrate-from, comma-separated. A client uses the one with its own common name; other clients use the first one, without its user. All client ports must then require certificates."),
    works("migrate-key-file", Text, "", Kontiki, "Private keys for --migrate-cert-file, in the same order."),
    works("audit-log", Text, "", Kontiki, "File, stdout or stderr for one JSON line per write, denied request, login and administrative request at this member."),
    works("audit-log-reads", Bool, "false", Kontiki, "Add reads and new watches to --audit-log."),
    works("adaptive-timeouts", Bool, "true", Kontiki, "Shorten the election timeout to what links and disks allow, down to 250 ms. Defaults to false if --heartbeat-interval, --election-timeout or --pre-vote=false is set."),
    works("leader-priority", Uint32, "1", Kontiki, "Preference for this member as the leader. Leadership moves to the highest priority, at most once a minute, and less often if that does not last. A member with 0 leads only until another can."),
    works("shard-prefixes", Text, "", Kontiki, "Key prefixes that each get a shard with its own log, revisions and core, comma-separated. Applies at the first start of a cluster, and must be equal on all initial members."),
    works("shards", Uint32, "1", Kontiki, "Expected number of shards: one more than the number of --shard-prefixes. 1 skips this check."),
    works("io-backend", Text, "auto", Kontiki, "How the cores wait for I/O: io_uring, epoll, or auto (io_uring where the kernel and the container allow it)."),
    works("console", Bool, "true", Kontiki, "Serve the read-only console at /ui on the ports of the JSON gateway."),
    works("wal-write", Text, "auto", Kontiki, "How the log is written: mapped (memory map and fdatasync), written (synchronous writes), direct (O_DIRECT and fdatasync), or auto (mapped where that pays, as on ext4 and XFS; otherwise written)."),
    works("max-write-keys", Uint, "100000", Kontiki, "Maximum number of keys that one write reads, compares or returns, and of keys of one lease; 0: no limit. Other writes wait while these keys are processed. The leader's value applies."),
    works("checkpoint-payload-bytes", Size, "268435456", Kontiki, "Total size of log entries that triggers a checkpoint; raised to the size of the last checkpoint if that is larger. The bytes that differences save count half towards this flag."),
    works("checkpoint-log-bytes", Size, "2147483648", Kontiki, "Total size of log files that triggers a checkpoint, regardless of the size of their entries. If this flag and --checkpoint-payload-bytes have their default values, both rise to twice the size of the last checkpoint, as far as the disk has room."),
    works("memory-budget-bytes", Size, "0", Kontiki, "Memory use above which writes fail with NOSPACE; 0: computed from the limit of the machine or container."),

    older("experimental-initial-corrupt-check", Bool, ALWAYS_COMPARED),
    older("experimental-corrupt-check-time", Duration, ALWAYS_COMPARED),
    older("experimental-compact-hash-check-enabled", Bool, ALWAYS_COMPARED),
    older("experimental-compact-hash-check-time", Duration, ALWAYS_COMPARED),
    renamed("experimental-watch-progress-notify-interval", Duration, "watch-progress-notify-interval"),
    works("experimental-enable-lease-checkpoint", Bool, "false", Group::Older, "Older form of --feature-gates=LeaseCheckpoint=true."),
    older("experimental-enable-lease-checkpoint-persist", Bool, ALWAYS_PERSISTED),
    older("experimental-compaction-batch-limit", Int, OWN_COMPACTION),
    older("experimental-compaction-sleep-interval", Duration, OWN_COMPACTION),
    older("experimental-downgrade-check-time", Duration, NO_VERSIONS),
    older("experimental-warning-apply-duration", Duration, SLOW_APPLY),
    renamed("experimental-warning-unary-request-duration", Duration, "warning-unary-request-duration"),
    renamed("experimental-memory-mlock", Bool, "memory-mlock"),
    older("experimental-backend-bbolt-freelist-type", Text, NO_BACKEND),
    older("experimental-txn-mode-write-with-shared-buffer", Bool, NO_BACKEND),
    older("experimental-stop-grpc-service-on-defrag", Bool, NO_DEFRAG),
    older("experimental-bootstrap-defrag-threshold-megabytes", Uint, NO_DEFRAG),
    renamed("experimental-max-learners", Int, "max-learners"),
    older("experimental-wait-cluster-ready-timeout", Duration, "a member waits 5 seconds for a leader and then serves without one"),
    older("experimental-snapshot-catchup-entries", Uint, OWN_LOG),
    older("experimental-set-member-localaddr", Bool, LOCAL_ADDRESS),
    renamed("experimental-peer-skip-client-san-verification", Bool, "peer-skip-client-san-verification"),
    older("experimental-enable-distributed-tracing", Bool, TRACING),
    older("experimental-distributed-tracing-address", Text, TRACING),
    older("experimental-distributed-tracing-service-name", Text, TRACING),
    older("experimental-distributed-tracing-instance-id", Text, TRACING),
    older("experimental-distributed-tracing-sampling-rate", Int, TRACING),
    older("experimental-enable-v2v3", Text, V2),
    older("v2-deprecation", Text, V2),
    works("debug", Bool, "false", Older, "Same as --log-level=debug, unless that is set."),
    older("log-package-levels", Text, "there are no per-package log levels; use --log-level"),
    renamed("log-output", Text, "log-outputs"),
    not_yet("discovery", Text, "", Older, DISCOVERY),
    older("discovery-proxy", Text, DISCOVERY),
    not_yet("proxy", Text, "off", Older, PROXY),
    older("proxy-failure-wait", Uint, PROXY),
    older("proxy-refresh-interval", Uint, PROXY),
    older("proxy-dial-timeout", Uint, PROXY),
    older("proxy-write-timeout", Uint, PROXY),
    older("proxy-read-timeout", Uint, PROXY),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::value::Value;

    /// Goal: every default is of its flag's kind, and no name or variable appears twice.
    #[test]
    fn the_table_is_consistent() {
        for (position, flag) in FLAGS.iter().enumerate() {
            let unset = flag.default.is_empty() && flag.group == Older;
            assert!(
                unset || Value::parse(flag.kind, flag.default).is_ok(),
                "{}",
                flag.name
            );
            assert!(
                FLAGS[..position]
                    .iter()
                    .all(|earlier| earlier.name != flag.name),
                "{}",
                flag.name
            );
            assert!(!IGNORED.contains(&flag.name), "{}", flag.name);
        }
    }

    /// Goal: every nested key of the file belongs to a flag of its own.
    #[test]
    fn sections_lead_to_flags() {
        let mut seen = std::collections::BTreeSet::new();
        for (section, keys) in FILE_SECTIONS {
            for (key, flag) in *keys {
                let flag = find(flag).unwrap_or_else(|| panic!("{section}.{key}"));
                assert!(seen.insert(flag.name), "{section}.{key}");
            }
        }
        assert_eq!(
            find("data-dir").map(Flag::variable).as_deref(),
            Some("ETCD_DATA_DIR")
        );
        assert_eq!(
            find("wal-write").map(Flag::variable).as_deref(),
            Some("KONTIKI_WAL_WRITE")
        );
    }
}
