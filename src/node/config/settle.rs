//! From settings to a [`Config`]: the range of each value, and what values must be together.
//!
//! A refused value is replaced by its default, so that the rest is checked too. The caller drops the result then.

mod auth;
mod discovery;
mod migration;
mod rotation;
mod stateful_set;
mod tls;

use std::path::PathBuf;
use std::time::Duration;

use kontiki_engine::base::limits::{
    ENTRY_SIZE_BYTES_MAX, MIB, QUOTA_BYTES_DEFAULT, SEGMENT_SIZE_BYTES,
};
use kontiki_engine::base::timeouts::HEARTBEATS_PER_ELECTION_MIN;
use kontiki_engine::shard::Prefixes;

use super::error::ConfigError;
use super::founding::{self, InitialMembers};
use super::report::Report;
use super::sources::Settings;
use super::{
    AllowList, AutoCompaction, ClusterState, Config, FlagValues, InitialCluster, IoBackend,
    Keepalive, Kind, Limits, ListenUrl, LogFormat, LogLevel, LogOutput, LogSettings,
    MembershipSettings, Notice, Placement, RaftSettings, Url, UrlFault, Urls, Value, WalWrite,
    flags, gates,
};

type UrlParser = fn(&str) -> Result<Url, UrlFault>;

/// etcd's default of `--initial-cluster`, which templates spell out. For a member with another name, it counts as unset.
const INITIAL_CLUSTER_OF_ETCD: &str = "default=http://localhost:2380";
/// etcd's bound for `--election-timeout`, in milliseconds.
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;
/// Shortest time between two empty responses of a watch, as in etcd.
const WATCH_NOTIFY_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Shortest history that automatic compaction keeps.
const AUTO_COMPACTION_MIN: Duration = Duration::from_secs(1);
/// Above this a request size is worth a warning.
const REQUEST_SIZE_BYTES_RECOMMENDED_MAX: u64 = 10 * MIB;

/// Checks `settings` and brings them into their types. Of no use when there are errors in the report.
pub(super) fn settle(settings: &Settings, report: &mut Report) -> Config {
    Checker { settings, report }.config()
}

struct Checker<'a> {
    settings: &'a Settings,
    report: &'a mut Report,
}

impl Checker<'_> {
    fn config(mut self) -> Config {
        let settings = self.settings;
        let name = settings.text("name");
        if name == "default" {
            self.report.notices.push(Notice::warning(
                "this member has the default name",
                &[("name", "default")],
            ));
        }
        let data_dir = match settings.text("data-dir") {
            given if given.is_empty() => format!("{name}.kontiki"),
            given => given,
        };

        self.choose("logger", "zap", |word| (word == "zap").then_some(()));
        let urls = self.urls();
        Config {
            flags: FlagValues::new(settings),
            raft: self.raft(),
            auth: self.auth(),
            membership: self.membership(),
            limits: self.limits(),
            keepalive: Keepalive {
                min_time: self.span("grpc-keepalive-min-time"),
                interval: self.positive_span("grpc-keepalive-interval"),
                timeout: self.positive_span("grpc-keepalive-timeout"),
            },
            client_tls: self.client_tls(&urls, data_dir.as_ref()),
            peer_tls: self.peer_tls(&urls, data_dir.as_ref()),
            has_default_data_dir: settings.text("data-dir").is_empty(),
            migration: self.migration(&urls),
            cors: allow_list(list(settings, "cors")),
            host_whitelist: match list(settings, "host-whitelist") {
                hosts if hosts.is_empty() => AllowList::Any,
                hosts => allow_list(hosts),
            },
            log: self.log(),
            has_extensive_metrics: self.has_extensive_metrics(),
            slow_request: self.positive_span("warning-unary-request-duration"),
            watch_notify_interval: self.watch_notify_interval(),
            auto_compaction: self.auto_compaction(),
            checkpoints_leases: gates::checkpoints_leases(&settings.text("feature-gates"))
                .unwrap_or_else(|| settings.bool("experimental-enable-lease-checkpoint")),
            placement: self.placement(),
            memory_budget_bytes: Some(settings.uint("memory-budget-bytes"))
                .filter(|bytes| *bytes > 0),
            // Last, because it reports its errors only beside others.
            initial: self.initial_cluster(&name, &urls),
            name,
            data_dir: PathBuf::from(data_dir),
            wal_dir: self.path("wal-dir"),
            urls,
        }
    }

    fn refuse(&mut self, error: ConfigError) {
        self.report.errors.push(error);
    }

    fn warn(&mut self, flag: &'static str, message: &'static str) {
        let given = self.settings.given(flag).to_string();
        let notice = Notice::warning(message, &[("option", &given)]);
        self.report.notices.push(notice);
    }

    fn has_extensive_metrics(&mut self) -> bool {
        let detail = self.settings.text("metrics");
        if !["", "basic", "extensive"].contains(&detail.as_str()) {
            // etcd starts all the same.
            self.warn(
                "metrics",
                "--metrics is neither basic nor extensive: using basic",
            );
        }
        detail == "extensive"
    }

    fn urls(&mut self) -> Urls {
        // Otherwise the member would advertise an address on which it does not listen.
        if self.settings.is_set("listen-client-urls")
            && !self.settings.is_set("advertise-client-urls")
        {
            let sources = self.settings.sources(&["listen-client-urls"]);
            self.refuse(ConfigError::AdvertiseClientUrlsRequired { sources });
        }
        Urls {
            listen_client: self.listened("listen-client-urls", Url::parse_for_clients),
            listen_metrics: self.listened_if_set("listen-metrics-urls"),
            listen_http: self.listened_if_set("listen-client-http-urls"),
            listen_peer: self.listened("listen-peer-urls", Url::parse),
            advertise_client: self.advertised("advertise-client-urls", Url::parse_for_clients),
            advertise_peer: self.advertised("initial-advertise-peer-urls", Url::parse),
        }
    }

    /// Returns the URLs of a flag without repetitions. An address may occur twice: with and without TLS.
    fn listened(&mut self, flag: &'static str, parse: UrlParser) -> Vec<ListenUrl> {
        let mut urls: Vec<ListenUrl> = Vec::new();
        for url in self.url_list(flag, |text| parse(text).and_then(ListenUrl::new)) {
            let place = (url.socket_address(), url.socket_file(), url.is_secure());
            if urls.iter().all(|known| {
                (
                    known.socket_address(),
                    known.socket_file(),
                    known.is_secure(),
                ) != place
            }) {
                urls.push(url);
            }
        }
        urls
    }

    fn listened_if_set(&mut self, flag: &'static str) -> Vec<ListenUrl> {
        if self.settings.text(flag).is_empty() {
            return Vec::new();
        }
        self.listened(flag, Url::parse_for_clients)
    }

    fn advertised(&mut self, flag: &'static str, parse: UrlParser) -> Vec<Url> {
        let mut urls = self.url_list(flag, parse);
        urls.sort();
        urls
    }

    /// Returns the valid URLs of a flag.
    fn url_list<U>(
        &mut self,
        flag: &'static str,
        parse: impl Fn(&str) -> Result<U, UrlFault>,
    ) -> Vec<U> {
        let text = self.settings.text(flag);
        let place = self.settings.place(flag);
        if text.is_empty() {
            self.refuse(ConfigError::NoUrl { place });
            return Vec::new();
        }
        let mut urls = Vec::new();
        let mut not_yet = None;
        for url in text.split(',') {
            match parse(url) {
                Ok(url) => urls.push(url),
                Err(UrlFault::SchemeNotYet) => not_yet = Some(flags::UNIX_SOCKETS),
                Err(fault) => self.refuse(ConfigError::Url {
                    place: place.clone(),
                    url: url.to_owned(),
                    fault,
                }),
            }
        }
        if let Some(remedy) = not_yet {
            let given = self.settings.given(flag);
            self.refuse(ConfigError::NotYet { given, remedy });
        }
        urls
    }

    /// Returns the path that a flag names, unless it is empty.
    fn path(&self, flag: &'static str) -> Option<PathBuf> {
        Some(self.settings.text(flag))
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    }

    /// Returns a certificate and its key. Refuses one without the other.
    fn key_pair(&mut self, cert: &'static str, key: &'static str) -> Option<(PathBuf, PathBuf)> {
        match (self.path(cert), self.path(key)) {
            (Some(cert), Some(key)) => return Some((cert, key)),
            (Some(_), None) => self.needs(cert, key),
            (None, Some(_)) => self.needs(key, cert),
            (None, None) => {}
        }
        None
    }

    fn needs(&mut self, flag: &'static str, needed: &'static str) {
        let given = self.settings.given(flag);
        self.refuse(ConfigError::Needs { given, needed });
    }

    fn conflicts(&mut self, flag: &'static str, other: &'static str) {
        self.refuse(ConfigError::Conflict {
            given: self.settings.given(flag),
            other: Box::new(self.settings.given(other)),
        });
    }

    fn initial_cluster(&mut self, name: &str, urls: &Urls) -> InitialCluster {
        let state = self.choose(
            "initial-cluster-state",
            "new, existing",
            |word| match word {
                "new" => Some(ClusterState::New),
                "existing" => Some(ClusterState::Existing),
                _ => None,
            },
        );
        let token = self.settings.text("initial-cluster-token");
        let mut text = self.settings.text("initial-cluster");
        if text == INITIAL_CLUSTER_OF_ETCD && name != "default" {
            text.clear();
        }
        let initial = InitialMembers {
            text,
            place: self.settings.place("initial-cluster"),
            allows_unnamed: state == ClusterState::Existing,
        };
        // A member that has its data never looks at the list, so a mistake there is no reason to refuse the flags.
        // When they are refused anyway, it is told along, and not at the next start.
        if !self.report.errors.is_empty()
            && !initial.text.is_empty()
            && let Err(error) = initial.parse()
        {
            self.refuse(match error {
                ConfigError::Url {
                    fault: UrlFault::SchemeNotYet,
                    ..
                } => ConfigError::NotYet {
                    given: self.settings.given("initial-cluster"),
                    remedy: flags::UNIX_SOCKETS,
                },
                error => error,
            });
        }
        let discovery = self.discovery();
        let stateful_set = self.stateful_set(urls);
        InitialCluster {
            state,
            founding: if discovery.is_some() || stateful_set.is_some() {
                Err(ConfigError::Undiscovered)
            } else {
                founding::founding(&initial, name, &urls.advertise_peer, &token)
            },
            discovery,
            stateful_set,
            token,
        }
    }

    fn raft(&mut self) -> RaftSettings {
        let heartbeat_ms = self.settings.uint("heartbeat-interval");
        let election_ms = self.settings.uint("election-timeout");
        let timing = ["heartbeat-interval", "election-timeout"];
        let mut is_positive = true;
        for (flag, value) in timing.into_iter().zip([heartbeat_ms, election_ms]) {
            if value == 0 {
                is_positive = false;
                let sources = self.settings.sources(&[flag]);
                self.refuse(ConfigError::ZeroInterval { flag, sources });
            }
        }
        if is_positive && heartbeat_ms.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) > election_ms {
            self.refuse(ConfigError::ElectionTooShort {
                election_ms,
                heartbeat_ms,
                sources: self.settings.sources(&timing),
            });
        }
        if election_ms > ELECTION_TIMEOUT_MS_MAX {
            let sources = self.settings.sources(&["election-timeout"]);
            self.refuse(ConfigError::ElectionTooLong {
                election_ms,
                sources,
            });
        }
        let is_default = !timing.into_iter().any(|flag| self.settings.is_set(flag))
            && self.settings.bool("pre-vote");
        let is_given = self.settings.is_set("adaptive-timeouts");
        RaftSettings {
            election_timeout: Duration::from_millis(election_ms),
            heartbeat_interval: Duration::from_millis(heartbeat_ms),
            adapts_timeouts: (is_default || is_given) && self.settings.bool("adaptive-timeouts"),
            leader_priority: u32::try_from(self.settings.uint("leader-priority"))
                .unwrap_or(u32::MAX),
            pre_vote: self.settings.bool("pre-vote"),
        }
    }

    /// Zero means ten minutes, as in etcd.
    fn watch_notify_interval(&mut self) -> Duration {
        const DEFAULT: Duration = Duration::from_secs(10 * 60);
        let interval = self.positive_span("watch-progress-notify-interval");
        interval.map_or(DEFAULT, |interval| interval.max(WATCH_NOTIFY_INTERVAL_MIN))
    }

    /// Returns the history to keep. A number without a unit means hours or revisions, as the mode says.
    fn auto_compaction(&mut self) -> Option<AutoCompaction> {
        const RETENTION: &str = "auto-compaction-retention";
        let is_periodic =
            self.choose(
                "auto-compaction-mode",
                "periodic, revision",
                |word| match word {
                    "periodic" => Some(true),
                    "revision" => Some(false),
                    _ => None,
                },
            );
        let text = self.settings.text(RETENTION);
        let text = if text.is_empty() { "0" } else { &text };
        let count = text.parse::<u32>().ok();
        let span = match Value::parse(Kind::Duration, text) {
            Ok(Value::Duration(nanos)) => u64::try_from(nanos).ok().map(Duration::from_nanos),
            _ => None,
        };
        match (is_periodic, count, span) {
            (_, Some(0), _) => None,
            (true, Some(hours), _) => {
                Some(AutoCompaction::Period(Duration::from_hours(hours.into())))
            }
            (_, None, Some(Duration::ZERO)) => None,
            (true, None, Some(span)) if span >= AUTO_COMPACTION_MIN => {
                Some(AutoCompaction::Period(span))
            }
            (false, Some(count), _) => Some(AutoCompaction::Revisions(count.into())),
            (true, None, _) => {
                self.out_of_range(
                    RETENTION,
                    "a duration of 1s or more, such as 30m, or a number of hours",
                );
                None
            }
            // etcd keeps one revision for each nanosecond of the duration.
            (false, None, Some(_)) => {
                self.report.notices.push(Notice::warning(
                    "automatic compaction is off, because its retention is a duration in revision mode; set a \
                     number of revisions, or --auto-compaction-mode=periodic",
                    &[(RETENTION, text)],
                ));
                None
            }
            (false, None, None) => {
                self.out_of_range(
                    RETENTION,
                    "a number of revisions, as --auto-compaction-mode says",
                );
                None
            }
        }
    }

    fn membership(&mut self) -> MembershipSettings {
        let learners_max = usize::try_from(self.settings.int("max-learners"));
        if learners_max.is_err() {
            self.out_of_range("max-learners", "zero or more");
        }
        MembershipSettings {
            is_strict: self.settings.bool("strict-reconfig-check"),
            learners_max: learners_max.unwrap_or_default(),
            auto_promote: self.settings.bool("auto-promote"),
            bootstraps_with_majority: self.settings.bool("bootstrap-with-majority"),
        }
    }

    fn limits(&mut self) -> Limits {
        let settings = self.settings;
        let quota_bytes = match settings.int("quota-backend-bytes") {
            0 => u64::try_from(QUOTA_BYTES_DEFAULT).ok(),
            given => u64::try_from(given).ok(),
        };
        let request_size_bytes_max = settings.uint("max-request-bytes");
        if request_size_bytes_max == 0 {
            let bounds = format!("1 to {ENTRY_SIZE_BYTES_MAX} (the largest entry of the log)");
            self.out_of_range("max-request-bytes", &bounds);
        } else if request_size_bytes_max > ENTRY_SIZE_BYTES_MAX {
            self.report.notices.push(Notice::warning(
                "--max-request-bytes exceeds the largest entry of the log; requests above that limit are rejected",
                &[("limit", &ENTRY_SIZE_BYTES_MAX.to_string())],
            ));
        } else if request_size_bytes_max > REQUEST_SIZE_BYTES_RECOMMENDED_MAX {
            let size = request_size_bytes_max.to_string();
            self.report.notices.push(Notice::warning(
                "--max-request-bytes is above the recommended maximum",
                &[("max-request-bytes", &size), ("recommended", "10 MiB")],
            ));
        }
        Limits {
            quota_bytes,
            txn_operations_max: settings.uint("max-txn-ops"),
            write_keys_max: match settings.uint("max-write-keys") {
                0 => usize::MAX,
                given => usize::try_from(given).unwrap_or(usize::MAX),
            },
            request_size_bytes_max: request_size_bytes_max.min(ENTRY_SIZE_BYTES_MAX),
            concurrent_streams_max: match settings.uint("max-concurrent-streams") {
                0 => u32::MAX,
                given => u32::try_from(given).expect("the flag's kind keeps it in 32 bits"),
            },
        }
    }

    fn log(&mut self) -> LogSettings {
        let levels = "debug, info, warn, error, dpanic, panic, fatal";
        let mut level = self.choose("log-level", levels, |word| {
            match &*word.to_ascii_lowercase() {
                "debug" => Some(LogLevel::Debug),
                "info" | "" => Some(LogLevel::Info),
                "warn" | "warning" => Some(LogLevel::Warn),
                "error" | "dpanic" | "panic" | "fatal" => Some(LogLevel::Error),
                _ => None,
            }
        });
        if self.settings.bool("debug") && !self.settings.is_set("log-level") {
            level = LogLevel::Debug;
        }
        let format = self.choose("log-format", "json, console", |word| match word {
            "json" | "" => Some(LogFormat::Json),
            "console" => Some(LogFormat::Console),
            _ => None,
        });
        let outputs = self.log_outputs();
        let audit = self.audit_log(&outputs);
        LogSettings {
            level,
            format,
            rotation: self.log_rotation(outputs.iter().chain(&audit)),
            outputs,
            audit,
            audits_reads: self.settings.bool("audit-log-reads"),
        }
    }

    fn audit_log(&mut self, outputs: &[LogOutput]) -> Option<LogOutput> {
        let output = match self.settings.text("audit-log").as_str() {
            "" => None,
            "stdout" => Some(LogOutput::Stdout),
            "stderr" => Some(LogOutput::Stderr),
            path => Some(LogOutput::File(PathBuf::from(path))),
        };
        match &output {
            None if self.settings.bool("audit-log-reads") => {
                self.needs("audit-log-reads", "audit-log")
            }
            // Two writers would rotate the file under each other.
            Some(file @ LogOutput::File(_)) if outputs.contains(file) => {
                self.conflicts("audit-log", "log-outputs");
            }
            _ => {}
        }
        output
    }

    fn log_outputs(&mut self) -> Vec<LogOutput> {
        let mut outputs = Vec::new();
        for word in self.settings.text("log-outputs").split(',').map(str::trim) {
            let output = match word {
                "" => {
                    self.refuse(ConfigError::NotAChoice {
                        given: self.settings.given("log-outputs"),
                        choices: "default, stderr, stdout, systemd/journal and file paths",
                    });
                    continue;
                }
                "systemd/journal" => {
                    self.report.notices.push(Notice::info(
                        "log lines for the journal go to standard error, which systemd passes on to it",
                        &[("option", &self.settings.given("log-outputs").to_string())],
                    ));
                    LogOutput::Stderr
                }
                "default" | "stderr" => LogOutput::Stderr,
                "stdout" => LogOutput::Stdout,
                path => LogOutput::File(PathBuf::from(path)),
            };
            if !outputs.contains(&output) {
                outputs.push(output);
            }
        }
        outputs
    }

    fn placement(&mut self) -> Placement {
        let prefixes =
            Prefixes::new(list(self.settings, "shard-prefixes")).unwrap_or_else(|fault| {
                self.refuse(ConfigError::Prefixes {
                    given: self.settings.given("shard-prefixes"),
                    fault: Box::new(fault),
                });
                Prefixes::default()
            });
        if ![1, prefixes.shard_count() as u64].contains(&self.settings.uint("shards")) {
            self.refuse(ConfigError::NotYet {
                given: self.settings.given("shards"),
                remedy: "keys are divided by prefix only; name each further shard in --shard-prefixes",
            });
        }
        let cores = "all, a count, or CPU numbers such as 0,2-3";
        Placement {
            checkpoint_payload_bytes: self.at_least("checkpoint-payload-bytes", MIB),
            // The active segment, the one before it, and one on each side.
            checkpoint_log_bytes: self.at_least("checkpoint-log-bytes", 4 * SEGMENT_SIZE_BYTES),
            cores: self.choose("cores", cores, super::cores::parse),
            prefixes,
            io_backend: self.choose("io-backend", "auto, io_uring, epoll", |word| match word {
                "auto" => Some(None),
                "io_uring" => Some(Some(IoBackend::IoUring)),
                "epoll" => Some(Some(IoBackend::Epoll)),
                _ => None,
            }),
            wal_write: self.choose(
                "wal-write",
                "auto, mapped, written, direct",
                |word| match word {
                    "auto" => Some(None),
                    _ => WalWrite::ALL
                        .into_iter()
                        .find(|mode| mode.name() == word)
                        .map(Some),
                },
            ),
        }
    }

    fn at_least(&mut self, flag: &'static str, bytes_min: u64) -> u64 {
        let bytes = self.settings.uint(flag);
        if bytes < bytes_min {
            self.out_of_range(flag, &format!("{bytes_min} or more"));
        }
        bytes
    }

    fn out_of_range(&mut self, flag: &'static str, bounds: &str) {
        self.refuse(ConfigError::OutOfRange {
            given: self.settings.given(flag),
            bounds: bounds.to_owned(),
        });
    }

    /// Returns the value that `known` has for a text flag.
    fn choose<T>(
        &mut self,
        flag: &'static str,
        choices: &'static str,
        known: impl Fn(&str) -> Option<T>,
    ) -> T {
        if let Some(value) = known(&self.settings.text(flag)) {
            return value;
        }
        let given = self.settings.given(flag);
        self.refuse(ConfigError::NotAChoice { given, choices });
        let default = flags::find(flag).and_then(|flag| known(flag.default));
        default.expect("the default of a flag is among its choices")
    }

    /// Returns a duration. A negative one counts as zero, because etcd starts with it.
    fn span(&mut self, flag: &'static str) -> Duration {
        let nanos = u64::try_from(self.settings.nanos(flag));
        if nanos.is_err() {
            self.warn(flag, "a negative duration counts as 0");
        }
        Duration::from_nanos(nanos.unwrap_or_default())
    }

    /// Returns a duration, or `None` for zero.
    fn positive_span(&mut self, flag: &'static str) -> Option<Duration> {
        Some(self.span(flag)).filter(|span| !span.is_zero())
    }
}

/// Returns the list of these words. `*` allows everything.
fn allow_list(words: Vec<String>) -> AllowList {
    if words.iter().any(|word| word == "*") {
        AllowList::Any
    } else {
        AllowList::Only(words)
    }
}

/// Returns the words between the commas of a flag.
fn list(settings: &Settings, flag: &'static str) -> Vec<String> {
    let text = settings.text(flag);
    let words = text
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty());
    words.map(ToOwned::to_owned).collect()
}
