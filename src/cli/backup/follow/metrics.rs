//! The metrics and the health of a backup process, and the thread that serves them.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kontiki_runtime::io::backend::Backend;
use kontiki_runtime::io::executor;
use kontiki_runtime::io::net::Listener;
use kontiki_runtime::status_port::{self, Family, Status, single};

use super::lane::lock;
use super::milliseconds;
use crate::changes::{Position, wall_ms};
use crate::terminal::failure::{Failure, Outcome};

/// Lag above which `/health` fails, beside two segment intervals.
const LAG_MAX: Duration = Duration::from_mins(1);

pub(super) struct Metrics {
    pub(super) timeline_count: AtomicU64,
    pub(super) error_count: AtomicU64,
    /// Whether the source has a `CORRUPT` alarm, so that another cluster may have the newest state.
    pub(super) has_alarm: AtomicBool,
    started_ms: i64,
    lag_ms_max: i64,
    held: Mutex<Proven>,
}

/// Contents of the archive, as far as they are proved.
#[derive(Clone)]
struct Proven {
    /// Whether a restore of the newest point is known to succeed.
    is_restorable: bool,
    /// Time of the newest snapshot.
    snapshot_ms: i64,
    /// Last restorable revision of each shard.
    revisions: Vec<i64>,
    /// Time at which the source had nothing else. Without a snapshot, the start of the process.
    current_ms: i64,
}

impl Proven {
    fn nothing(shard_count: usize, started_ms: i64) -> Proven {
        Proven {
            is_restorable: false,
            snapshot_ms: 0,
            revisions: vec![0; shard_count],
            current_ms: started_ms,
        }
    }

    fn lag_ms(&self) -> i64 {
        wall_ms().saturating_sub(self.current_ms).max(0)
    }
}

impl Metrics {
    #[expect(clippy::disallowed_methods, reason = "0.0.0.0 means only IPv4 here")]
    pub(super) fn start(
        address: Option<SocketAddr>,
        segment_interval: Duration,
    ) -> Outcome<Arc<Metrics>> {
        let started_ms = wall_ms();
        let metrics = Arc::new(Metrics {
            timeline_count: AtomicU64::new(0),
            error_count: AtomicU64::new(0),
            has_alarm: AtomicBool::new(false),
            started_ms,
            lag_ms_max: milliseconds(LAG_MAX + 2 * segment_interval),
            held: Mutex::new(Proven::nothing(1, started_ms)),
        });
        if let Some(address) = address {
            let listener = TcpListener::bind(address)
                .and_then(Listener::try_from)
                .map_err(|error| Failure::error(format!("cannot listen on {address}: {error}")))?;
            let pages = Arc::clone(&metrics);
            std::thread::spawn(move || {
                let serving = status_port::serve(listener, pages);
                if let Err(error) = executor::run_on(Backend::Epoll, serving) {
                    eprintln!("Warning: cannot serve --listen-metrics: {error}");
                }
            });
        }
        Ok(metrics)
    }

    /// Notes the positions that a restore can reach. The source had the stored users and v2 tree at `others_ms`.
    pub(super) fn note_restorable(&self, snapshot_ms: i64, positions: &[Position], others_ms: i64) {
        let times = positions.iter().map(|at| at.current_ms);
        *lock(&self.held) = Proven {
            is_restorable: true,
            snapshot_ms,
            revisions: positions.iter().map(|at| at.revision).collect(),
            current_ms: times.fold(others_ms, i64::min),
        };
    }

    pub(super) fn has_snapshot(&self) -> bool {
        lock(&self.held).snapshot_ms > 0
    }

    pub(super) fn note_unproved(&self) {
        lock(&self.held).is_restorable = false;
    }

    pub(super) fn note_loss(&self) {
        let mut held = lock(&self.held);
        *held = Proven::nothing(held.revisions.len(), self.started_ms);
    }
}

impl Status for Metrics {
    const PREFIX: &'static str = "kontiki_backup_";

    fn fault(&self) -> Option<String> {
        let held = lock(&self.held).clone();
        let fault = if self.has_alarm.load(Relaxed) {
            "the source has a CORRUPT alarm".to_owned()
        } else if !held.is_restorable {
            "the newest point is not known to be restorable".to_owned()
        } else if held.lag_ms() > self.lag_ms_max {
            format!("the archive is {} s behind", held.lag_ms() / 1_000)
        } else {
            return None;
        };
        Some(format!("{fault}; the backup process's log has the cause"))
    }

    fn metrics(&self) -> Vec<Family> {
        let held = lock(&self.held).clone();
        let is_restorable = held.is_restorable && !self.has_alarm.load(Relaxed);
        let revision = |(id, &revision)| (format!("{{shard=\"{id}\"}}"), revision as f64);
        vec![
            (
                "restorable",
                "1 while the newest point in the archive is known to be restorable.",
                single(is_restorable.into()),
            ),
            (
                "lag_seconds",
                "Time since the source last had nothing that the archive lacks.",
                single(held.lag_ms() as f64 / 1e3),
            ),
            (
                "revision",
                "Newest revision that can be restored.",
                held.revisions.iter().enumerate().map(revision).collect(),
            ),
            (
                "snapshot_timestamp_seconds",
                "Time of the newest snapshot in the archive.",
                single(held.snapshot_ms as f64 / 1e3),
            ),
            (
                "timelines_total",
                "Timelines that this process has started.",
                single(self.timeline_count.load(Relaxed) as f64),
            ),
            (
                "errors_total",
                "Failed attempts to read the source or to write or check the archive.",
                single(self.error_count.load(Relaxed) as f64),
            ),
        ]
    }
}
