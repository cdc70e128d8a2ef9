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
    /// This member and its addresses.
    Member,
    /// Start of the cluster.
    Clustering,
    /// Sizes, rates and times that protect the member.
    Limits,
    /// Upkeep of history and data.
    Maintenance,
    /// TLS.
    Security,
    /// Users, roles and tokens.
    Auth,
    /// Logs, metrics and traces.
    Observability,
    /// Flags that etcd does not have.
    Kontiki,
    /// Names of older etcd versions.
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
            Group::Kontiki => "Kontiki's own",
            Group::Older => "Names of older etcd versions",
        }
    }
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Without dashes; also the key in the configuration file, unless [`Flag::file_key`] says more.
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

/// Options that etcd's configuration file nests in a section, as (section, key, flag).
pub const FILE_SECTIONS: &[(&str, &str, &str)] = &[
    ("socket-options", "reuse-port", "socket-reuse-port"),
    ("socket-options", "reuse-address", "socket-reuse-address"),
    ("client-transport-security", "cert-file", "cert-file"),
    ("client-transport-security", "key-file", "key-file"),
    (
        "client-transport-security",
        "client-cert-file",
        "client-cert-file",
    ),
    (
        "client-transport-security",
        "client-key-file",
        "client-key-file",
    ),
    (
        "client-transport-security",
        "client-cert-auth",
        "client-cert-auth",
    ),
    (
        "client-transport-security",
        "trusted-ca-file",
        "trusted-ca-file",
    ),
    ("client-transport-security", "auto-tls", "auto-tls"),
    (
        "client-transport-security",
        "allowed-hostname",
        "client-cert-allowed-hostname",
    ),
    ("peer-transport-security", "cert-file", "peer-cert-file"),
    ("peer-transport-security", "key-file", "peer-key-file"),
    (
        "peer-transport-security",
        "client-cert-file",
        "peer-client-cert-file",
    ),
    (
        "peer-transport-security",
        "client-key-file",
        "peer-client-key-file",
    ),
    (
        "peer-transport-security",
        "client-cert-auth",
        "peer-client-cert-auth",
    ),
    (
        "peer-transport-security",
        "trusted-ca-file",
        "peer-trusted-ca-file",
    ),
    ("peer-transport-security", "auto-tls", "peer-auto-tls"),
    (
        "peer-transport-security",
        "allowed-cn",
        "peer-cert-allowed-cn",
    ),
    (
        "peer-transport-security",
        "allowed-hostname",
        "peer-cert-allowed-hostname",
    ),
    (
        "peer-transport-security",
        "skip-client-san-verification",
        "peer-skip-client-san-verification",
    ),
    ("discovery-config", "token", "discovery-token"),
    ("discovery-config", "endpoints", "discovery-endpoints"),
    ("discovery-config", "dial-timeout", "discovery-dial-timeout"),
    (
        "discovery-config",
        "request-timeout",
        "discovery-request-timeout",
    ),
    (
        "discovery-config",
        "keepalive-time",
        "discovery-keepalive-time",
    ),
    (
        "discovery-config",
        "keepalive-timeout",
        "discovery-keepalive-timeout",
    ),
    (
        "discovery-config",
        "insecure-transport",
        "discovery-insecure-transport",
    ),
    (
        "discovery-config",
        "insecure-skip-tls-verify",
        "discovery-insecure-skip-tls-verify",
    ),
    ("discovery-config", "cert", "discovery-cert"),
    ("discovery-config", "key", "discovery-key"),
    ("discovery-config", "cacert", "discovery-cacert"),
    ("discovery-config", "user", "discovery-user"),
    ("discovery-config", "password", "discovery-password"),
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

    /// Returns the section and key of the configuration file that set the flag. Most have no section.
    #[must_use]
    pub fn file_key(&self) -> (Option<&'static str>, &'static str) {
        FILE_SECTIONS
            .iter()
            .find(|(_, _, flag)| *flag == self.name)
            .map_or((None, self.name), |(section, key, _)| (Some(section), key))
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

/// Returns the variable's name for a flag, without prefix.
pub(super) fn in_capitals(flag: &str) -> String {
    flag.to_ascii_uppercase().replace('-', "_")
}

const fn works(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    group: Group,
    help: &'static str,
) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::Works,
        group,
        help,
    }
}

const fn no_meaning(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    group: Group,
    why: &'static str,
) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::NoMeaning(why),
        group,
        help: why,
    }
}

const fn not_yet(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    group: Group,
    remedy: &'static str,
) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::NotYet(remedy),
        group,
        help: remedy,
    }
}

/// Row for a name of older etcd versions, without effect.
const fn older(name: &'static str, kind: Kind, why: &'static str) -> Flag {
    no_meaning(name, kind, "", Group::Older, why)
}

const fn renamed(name: &'static str, kind: Kind, newer: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default: "",
        support: Support::Renamed(newer),
        group: Group::Older,
        help: newer,
    }
}

/// Advice for `unix` URLs.
pub(super) const UNIX_SOCKETS: &str =
    "Unix sockets serve clients only; give members a URL such as http://127.0.0.1:2380";

const OWN_CLIENT: &str = "a member never connects to its own client port";
const DISCOVERY: &str =
    "v2 discovery is gone since etcd 3.7; use --discovery-token and --discovery-endpoints";
const DISCOVERY_PINGS: &str = "each request to the discovery service has a connection of its own";
const TRACING: &str = "distributed tracing is not built; leave it out";
const TRACING_DETAIL: &str = "it only matters with distributed tracing, which is not built";

/// Reason why corruption checks need no option.
pub(super) const ALWAYS_COMPARED: &str =
    "always on: each member compares its state with the leader's, and stops when they differ";
/// Reason why leases need no option.
pub(super) const LEASES: &str =
    "a new leader gives every lease its whole time, and renewals never wait for the log";
const NO_BACKEND: &str = "there is no bbolt backend whose batches it could tune";
/// Reason why defragmentation needs no option.
pub(super) const NO_DEFRAG: &str = "there is nothing to defragment";
const OWN_LOG: &str = "the log and its retention are kontiki's own";
const OWN_COMPACTION: &str = "compaction moves a floor at once and reclaims in bounded slices";
const NO_VERSIONS: &str = "the versions of members are not compared";
const SLOW_APPLY: &str =
    "slow entries are not logged; --warning-unary-request-duration logs slow requests";
const V2: &str = "the v2 API is gone since etcd 3.6";
const PROXY: &str = "the v2 proxy is gone since etcd 3.6; let clients connect to the members";

use Group::{
    Auth, Clustering, Kontiki, Limits, Maintenance, Member, Observability, Older, Security,
};
use Kind::{Bool, Duration, Int, Text, Uint, Uint32};

/// Every flag, in the order of `--help`.
#[rustfmt::skip]
pub const FLAGS: &[Flag] = &[
    works("name", Text, "default", Member, "Name of this member, for operators."),
    works("data-dir", Text, "", Member, "Directory of the data; empty: <name>.kontiki."),
    works("wal-dir", Text, "", Member, "Directory of the log, for another disk; empty: inside --data-dir."),
    works("listen-client-urls", Text, "http://localhost:2379", Member, "Addresses to accept clients on (http or https, IP or localhost; 0.0.0.0 and [::] both mean all of both families), or files (unix or unixs)."),
    works("advertise-client-urls", Text, "http://localhost:2379", Member, "URLs at which clients reach this member; required when --listen-client-urls is set."),
    works("listen-peer-urls", Text, "http://localhost:2380", Member, "Addresses to accept other members on (http or https, IP or localhost; 0.0.0.0 and [::] both mean all of both families)."),
    works("config-file", Text, "", Member, "YAML or JSON file with options. All other flags and variables are then ignored."),
    works("version", Bool, "false", Member, "Print the version and exit."),
    works("help", Bool, "false", Member, "Print this help and exit."),

    works("initial-advertise-peer-urls", Text, "http://localhost:2380", Clustering, "URLs at which other members reach this one. Its id is computed from them."),
    works("initial-cluster", Text, "", Clustering, "All members at the first start, name=url,...; empty: this one alone. Later starts ignore it."),
    works("initial-cluster-state", Text, "new", Clustering, "\"new\", or \"existing\" to join a running cluster. Later starts ignore it."),
    works("initial-cluster-token", Text, "etcd-cluster", Clustering, "Part of all ids, to tell clusters with equal URLs apart."),
    works("strict-reconfig-check", Bool, "true", Clustering, "Refuse changes of the membership that would leave no majority of members that run."),
    works("heartbeat-interval", Uint, "100", Clustering, "Milliseconds between two heartbeats of a leader."),
    works("election-timeout", Uint, "1000", Clustering, "Milliseconds without a heartbeat until an election; at least 5 heartbeats, at most 50000. Time limits of requests grow with it."),
    no_meaning("initial-election-tick-advance", Bool, "true", Clustering, "a member that starts waits one election timeout, two at most, before it asks for votes; alone it asks at once"),
    works("pre-vote", Bool, "true", Clustering, "Ask the other members for pre-votes before an election."),
    works("max-learners", Int, "1", Clustering, "Learners that the cluster may have at a time."),
    works("auto-promote", Bool, "false", Clustering, "Give every learner a vote once it is in sync. The leader's flag counts, so set it on all members."),
    works("force-new-cluster", Bool, "false", Clustering, "Go on alone with the data of this member, as a new cluster, after the majority of the old one is lost."),
    works("discovery-srv", Text, "", Clustering, "Domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp name the first members."),
    works("discovery-srv-name", Text, "", Clustering, "Suffix of those services: _etcd-server-<name>._tcp."),
    no_meaning("discovery-fallback", Text, "exit", Clustering, DISCOVERY),
    works("discovery-token", Text, "", Clustering, "Name of the new cluster at the discovery service."),
    works("discovery-endpoints", Text, "", Clustering, "Client URLs of the discovery service, an etcd or a Kontiki."),
    works("discovery-dial-timeout", Duration, "2s", Clustering, "Time to connect to the discovery service."),
    works("discovery-request-timeout", Duration, "5s", Clustering, "Time for one request to the discovery service."),
    no_meaning("discovery-keepalive-time", Duration, "2s", Clustering, DISCOVERY_PINGS),
    no_meaning("discovery-keepalive-timeout", Duration, "6s", Clustering, DISCOVERY_PINGS),
    works("discovery-insecure-transport", Bool, "true", Clustering, "Use plain text for endpoints without a scheme, unless certificates are named."),
    works("discovery-insecure-skip-tls-verify", Bool, "false", Clustering, "Accept every certificate of the discovery service."),
    works("discovery-cert", Text, "", Clustering, "Client certificate for the discovery service."),
    works("discovery-key", Text, "", Clustering, "Key of that certificate."),
    works("discovery-cacert", Text, "", Clustering, "CAs of the discovery service; empty: those of the system."),
    works("discovery-user", Text, "", Clustering, "User at the discovery service, or user:password."),
    works("discovery-password", Text, "", Clustering, "Password of that user."),

    works("quota-backend-bytes", Int, "0", Limits, "Size of the keyspace above which writes get NOSPACE; 0: 2 GiB; negative: no quota."),
    works("max-txn-ops", Uint, "128", Limits, "Operations in one transaction."),
    works("max-request-bytes", Uint, "1572864", Limits, "Size of one request in bytes."),
    works("max-concurrent-streams", Uint32, "4294967295", Limits, "Open streams of a client connection, at most 32768; 0 and the default mean 4096."),
    works("grpc-keepalive-min-time", Duration, "5s", Limits, "Clients that ping more often than this are disconnected."),
    works("grpc-keepalive-interval", Duration, "2h", Limits, "Idle time after which the server pings a client; 0: never."),
    works("grpc-keepalive-timeout", Duration, "20s", Limits, "Time for the response to that ping; 0: no limit."),
    works("socket-reuse-port", Bool, "false", Limits, "Let other processes of this user listen on the same port."),
    no_meaning("socket-reuse-address", Bool, "false", Limits, "always on: a start never waits for old connections that are still closing"),
    works("cors", Text, "*", Limits, "Origins of allowed browser calls, comma-separated; *: all."),
    works("host-whitelist", Text, "*", Limits, "Host names that plain HTTP requests may have, comma-separated; *: all."),
    no_meaning("raft-read-timeout", Duration, "5s", Limits, "the connections between members have limits of their own"),
    no_meaning("raft-write-timeout", Duration, "5s", Limits, "the connections between members have limits of their own"),

    works("auto-compaction-mode", Text, "periodic", Maintenance, "What --auto-compaction-retention counts: periodic (time) or revision."),
    works("auto-compaction-retention", Text, "0", Maintenance, "History to keep: 30m, hours without a unit, or revisions. The leader's flag counts; 0: all."),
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
    works("watch-progress-notify-interval", Duration, "0", Maintenance, "Time after which a quiet watch that wants it gets an empty response; 0 is ten minutes."),
    no_meaning("corrupt-check-time", Duration, "0", Maintenance, ALWAYS_COMPARED),
    no_meaning("compact-hash-check-time", Duration, "1m", Maintenance, ALWAYS_COMPARED),
    no_meaning("downgrade-check-time", Duration, "5s", Maintenance, NO_VERSIONS),
    works("memory-mlock", Bool, "false", Maintenance, "Lock all memory of the member, so that it is never swapped out."),
    no_meaning("unsafe-no-fsync", Bool, "false", Maintenance, "every acknowledged write is synced, always; for fast tests put --data-dir on tmpfs"),
    Flag {
        name: "feature-gates", kind: Text, default: "", support: Support::Gates, group: Maintenance,
        help: "Gates as Name=true,Name=false; docs/reference/configuration.md lists them.",
    },

    works("cert-file", Text, "", Security, "Certificate chain for clients, in PEM. Read again when it changes, as all files for TLS."),
    works("key-file", Text, "", Security, "Key of that certificate, in PEM."),
    works("trusted-ca-file", Text, "", Security, "CAs of client certificates. With them, every client needs one."),
    works("client-cert-auth", Bool, "false", Security, "Require client certificates of the CAs in --trusted-ca-file, and take their common names as users."),
    works("client-crl-file", Text, "", Security, "Revoked client certificates, in PEM or DER."),
    works("client-cert-allowed-hostname", Text, "", Security, "Names of which a client certificate must have one."),
    no_meaning("client-cert-file", Text, "", Security, OWN_CLIENT),
    no_meaning("client-key-file", Text, "", Security, OWN_CLIENT),
    works("auto-tls", Bool, "false", Security, "Without --cert-file, use a self-signed certificate in <data-dir>/fixtures/client."),
    works("peer-cert-file", Text, "", Security, "Certificate chain for other members, in PEM."),
    works("peer-key-file", Text, "", Security, "Key of that certificate, in PEM."),
    works("peer-trusted-ca-file", Text, "", Security, "CAs of the certificates of all members."),
    works("peer-client-cert-auth", Bool, "false", Security, "Always on with --peer-trusted-ca-file."),
    works("peer-crl-file", Text, "", Security, "Revoked certificates of members, in PEM or DER."),
    works("peer-cert-allowed-cn", Text, "", Security, "Common names of which the certificate of a member must have one."),
    works("peer-cert-allowed-hostname", Text, "", Security, "Names of which the certificate of a member that connects must have one."),
    works("peer-client-cert-file", Text, "", Security, "Certificate chain for connections to other members; empty: --peer-cert-file."),
    works("peer-client-key-file", Text, "", Security, "Key of that certificate."),
    works("peer-auto-tls", Bool, "false", Security, "Without --peer-cert-file, use a self-signed certificate. That encrypts, and authenticates no member."),
    works("peer-skip-client-san-verification", Bool, "false", Security, "Accept every certificate of the CAs from a member, whichever host it names."),
    works("self-signed-cert-validity", Uint, "1", Security, "Years for which a self-signed certificate is valid."),
    works("cipher-suites", Text, "", Security, "Ciphers for TLS 1.2, by the names of Go; empty: all safe ones."),
    works("tls-min-version", Text, "TLS1.2", Security, "Lowest version of TLS: TLS1.2 or TLS1.3."),
    works("tls-max-version", Text, "", Security, "Highest version of TLS; empty: the newest."),

    works("auth-token", Text, "simple", Auth, "Kind of tokens: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m."),
    works("auth-token-ttl", Uint, "300", Auth, "Seconds after its last use at which a simple token ends."),
    works("bcrypt-cost", Uint, "10", Auth, "Cost of new hashes of passwords, 4 to 31; each step doubles the time of a login."),

    works("logger", Text, "zap", Observability, "Only \"zap\": lines with etcd's keys."),
    works("log-level", Text, "info", Observability, "debug, info, warn, error, panic or fatal."),
    works("log-format", Text, "json", Observability, "json or console."),
    works("log-outputs", Text, "default", Observability, "default (stderr), stderr, stdout, systemd/journal (stderr, which systemd passes on) or file paths, comma-separated."),
    no_meaning("disable-log-sampling", Bool, "false", Observability, "log lines are not sampled"),
    no_meaning("warning-apply-duration", Duration, "100ms", Observability, SLOW_APPLY),
    works("warning-unary-request-duration", Duration, "300ms", Observability, "Log unary requests that take longer, at most one a second; 0: never."),
    works("listen-metrics-urls", Text, "", Observability, "Further addresses for /metrics, /health, /livez, /readyz and /version alone."),
    works("listen-client-http-urls", Text, "", Observability, "Addresses for pages and JSON. With them, --listen-client-urls serve gRPC alone."),
    works("enable-grpc-gateway", Bool, "true", Observability, "Offer the calls as JSON, at /v3/."),
    works("metrics", Text, "basic", Observability, "basic, or extensive: with a histogram of the durations of calls."),
    no_meaning("enable-pprof", Bool, "false", Observability, "there is no Go runtime to profile; use `perf`"),
    works("enable-log-rotation", Bool, "false", Observability, "Set the files of --log-outputs aside when they are full, with the time in UTC in their names."),
    works("log-rotation-config-json", Text, "", Observability, "JSON object with maxsize (MiB of a file, 100), maxage (days) and maxbackups (old files; 0 keeps all), and compress."),
    not_yet("enable-distributed-tracing", Bool, "false", Observability, TRACING),
    no_meaning("distributed-tracing-address", Text, "localhost:4317", Observability, TRACING_DETAIL),
    no_meaning("distributed-tracing-service-name", Text, "etcd", Observability, TRACING_DETAIL),
    no_meaning("distributed-tracing-instance-id", Text, "", Observability, TRACING_DETAIL),
    no_meaning("distributed-tracing-sampling-rate", Int, "0", Observability, TRACING_DETAIL),

    works("cores", Text, "all", Kontiki, "CPUs to use: all (within a container's quota), a number of them, or a list such as 0,2-3 (2-2 for CPU 2 alone)."),
    works("discovery-dns-server", Text, "", Kontiki, "Name server for the records of --discovery-srv, as IP:port; empty: those of /etc/resolv.conf."),
    works("adaptive-timeouts", Bool, "false", Kontiki, "Shorten heartbeats and the wait for a silent leader by measured round trips; --heartbeat-interval and --election-timeout are the upper bounds."),
    works("shard-prefixes", Text, "", Kontiki, "Key prefixes that each get a shard with its own log, revisions and core, comma-separated. Counts at the first start of a cluster, and must be the same on all first members."),
    works("shards", Uint32, "1", Kontiki, "Number of shards, as a check: one more than there are --shard-prefixes. 1 checks nothing."),
    works("wal-write", Text, "written", Kontiki, "How the log is written: written (synchronous writes) or mapped (memory map and fdatasync, on a thread beside the core)."),
    works("checkpoint-payload-bytes", Uint, "268435456", Kontiki, "Size of the log entries after which a checkpoint replaces them; at least the size of the last checkpoint."),
    works("checkpoint-log-bytes", Uint, "2147483648", Kontiki, "Size of the log files at which a checkpoint is taken, however few entries they have."),
    works("memory-budget-bytes", Uint, "0", Kontiki, "Memory above which writes get NOSPACE; 0: computed from the limit of the machine or container."),

    older("experimental-initial-corrupt-check", Bool, ALWAYS_COMPARED),
    older("experimental-corrupt-check-time", Duration, ALWAYS_COMPARED),
    older("experimental-compact-hash-check-enabled", Bool, ALWAYS_COMPARED),
    older("experimental-compact-hash-check-time", Duration, ALWAYS_COMPARED),
    renamed("experimental-watch-progress-notify-interval", Duration, "watch-progress-notify-interval"),
    older("experimental-enable-lease-checkpoint", Bool, LEASES),
    older("experimental-enable-lease-checkpoint-persist", Bool, LEASES),
    older("experimental-compaction-batch-limit", Int, OWN_COMPACTION),
    older("experimental-compaction-sleep-interval", Duration, OWN_COMPACTION),
    older("experimental-downgrade-check-time", Duration, NO_VERSIONS),
    older("experimental-warning-apply-duration", Duration, SLOW_APPLY),
    renamed("experimental-warning-unary-request-duration", Duration, "warning-unary-request-duration"),
    renamed("experimental-memory-mlock", Bool, "memory-mlock"),
    older("experimental-txn-mode-write-with-shared-buffer", Bool, NO_BACKEND),
    older("experimental-stop-grpc-service-on-defrag", Bool, NO_DEFRAG),
    older("experimental-bootstrap-defrag-threshold-megabytes", Uint, NO_DEFRAG),
    renamed("experimental-max-learners", Int, "max-learners"),
    older("experimental-wait-cluster-ready-timeout", Duration, "a member waits 5 seconds for a leader and then serves without one"),
    older("experimental-snapshot-catchup-entries", Uint, OWN_LOG),
    older("experimental-set-member-localaddr", Bool, "the kernel chooses the address of outgoing connections"),
    renamed("experimental-peer-skip-client-san-verification", Bool, "peer-skip-client-san-verification"),
    older("experimental-enable-distributed-tracing", Bool, TRACING),
    older("experimental-distributed-tracing-address", Text, TRACING_DETAIL),
    older("experimental-distributed-tracing-service-name", Text, TRACING_DETAIL),
    older("experimental-distributed-tracing-instance-id", Text, TRACING_DETAIL),
    older("experimental-distributed-tracing-sampling-rate", Int, TRACING_DETAIL),
    older("experimental-enable-v2v3", Text, V2),
    older("enable-v2", Bool, V2),
    older("v2-deprecation", Text, V2),
    works("debug", Bool, "false", Older, "Same as --log-level=debug, unless that is set."),
    older("log-package-levels", Text, "packages have no levels of their own; use --log-level"),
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

    /// Goal: every nested key of the file belongs to a flag.
    #[test]
    fn sections_lead_to_flags() {
        for (section, key, flag) in FILE_SECTIONS {
            let flag = find(flag).unwrap_or_else(|| panic!("{section}.{key}"));
            assert_eq!(flag.file_key(), (Some(*section), *key));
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
