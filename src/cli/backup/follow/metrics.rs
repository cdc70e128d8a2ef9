//! The metrics and the health of a follower, and the thread that serves them.

use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kontiki_node::client::{TICK, now, pause};

use super::lane::lock;
use super::milliseconds;
use crate::changes::{Position, wall_ms};
use crate::terminal::failure::{Failure, Outcome};

/// Limits of one request. The thread serves one connection at a time.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(2);
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Lag above which `/health` fails, beside two segment intervals.
const LAG_MAX: Duration = Duration::from_mins(1);

pub(super) struct Metrics {
    pub(super) timeline_count: AtomicU64,
    pub(super) error_count: AtomicU64,
    /// Whether the source has a `CORRUPT` alarm, so that another cluster may have the newest state.
    pub(super) has_alarm: AtomicBool,
    started_ms: i64,
    lag_ms_max: i64,
    held: Mutex<Held>,
}

/// Contents of the archive, as far as they are proved.
#[derive(Clone)]
struct Held {
    /// Whether a restore of the newest point is known to succeed.
    is_restorable: bool,
    /// Time of the newest snapshot.
    snapshot_ms: i64,
    /// Last restorable revision of each shard.
    revisions: Vec<i64>,
    /// Time at which the source had nothing else. Without a snapshot, the start of the process.
    current_ms: i64,
}

impl Held {
    fn nothing(shard_count: usize, started_ms: i64) -> Held {
        Held {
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
    #[expect(clippy::disallowed_methods, reason = "a blocking thread has no core")]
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
            held: Mutex::new(Held::nothing(1, started_ms)),
        });
        if let Some(address) = address {
            let listener = TcpListener::bind(address)
                .map_err(|error| Failure::error(format!("cannot listen on {address}: {error}")))?;
            let metrics = Arc::clone(&metrics);
            std::thread::spawn(move || {
                for stream in listener.incoming() {
                    if stream.and_then(|stream| metrics.serve(stream)).is_err() {
                        pause(TICK);
                    }
                }
            });
        }
        Ok(metrics)
    }

    /// Notes the positions that a restore can reach. The source had the snapshot's users at `users_ms`.
    pub(super) fn note_restorable(&self, snapshot_ms: i64, positions: &[Position], users_ms: i64) {
        let times = positions.iter().map(|at| at.current_ms);
        *lock(&self.held) = Held {
            is_restorable: true,
            snapshot_ms,
            revisions: positions.iter().map(|at| at.revision).collect(),
            current_ms: times.fold(users_ms, i64::min),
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
        *held = Held::nothing(held.revisions.len(), self.started_ms);
    }

    /// Returns the status and the body of `/health`.
    fn health(&self) -> (&'static str, String) {
        let held = lock(&self.held).clone();
        let fault = if self.has_alarm.load(Relaxed) {
            "the source has a CORRUPT alarm".to_owned()
        } else if !held.is_restorable {
            "the newest point is not known to be restorable".to_owned()
        } else if held.lag_ms() > self.lag_ms_max {
            format!("the archive is {} s behind", held.lag_ms() / 1_000)
        } else {
            return ("200 OK", "ok\n".to_owned());
        };
        let body = format!("{fault}; the follower's log has the cause\n");
        ("503 Service Unavailable", body)
    }

    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        let (mut request, due) = (Vec::new(), now() + REQUEST_TIME_MAX);
        stream.set_write_timeout(Some(REQUEST_TIME_MAX))?;
        while !request.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
            let mut buffer = [0; 4_096];
            // Fails for a duration of zero.
            stream.set_read_timeout(Some(due.since(now())))?;
            let size = stream.read(&mut buffer)?;
            if size == 0 || request.len() > REQUEST_BYTES_MAX {
                return Ok(());
            }
            request.extend_from_slice(&buffer[..size]);
        }
        let (status, body) = if request.starts_with(b"GET /metrics") {
            ("200 OK", self.page())
        } else if request.starts_with(b"GET /health") {
            self.health()
        } else {
            (
                "404 Not Found",
                "only /metrics and /health are served\n".to_owned(),
            )
        };
        let head = "Content-Type: text/plain; version=0.0.4\r\nConnection: close\r\nContent-Length";
        let response = format!("HTTP/1.1 {status}\r\n{head}: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes())
    }

    fn page(&self) -> String {
        let held = lock(&self.held).clone();
        let is_restorable = held.is_restorable && !self.has_alarm.load(Relaxed);
        let seconds = |time_ms: i64| format!("{}.{:03}", time_ms / 1_000, time_ms % 1_000);
        let mut page = String::new();
        let mut add = |name: &str, kind: &str, help: &str, values: &[String]| {
            let name = format!("kontiki_backup_{name}");
            let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
            for value in values {
                let _ = writeln!(page, "{name}{value}");
            }
        };
        add(
            "restorable",
            "gauge",
            "1 while the newest point in the archive is known to be restorable.",
            &[format!(" {}", u8::from(is_restorable))],
        );
        add(
            "lag_seconds",
            "gauge",
            "Time since the source last had nothing that the archive lacks.",
            &[format!(" {}", seconds(held.lag_ms()))],
        );
        let revision = |(id, revision)| format!("{{shard=\"{id}\"}} {revision}");
        add(
            "revision",
            "gauge",
            "Newest revision that can be restored.",
            &Vec::from_iter(held.revisions.iter().enumerate().map(revision)),
        );
        add(
            "snapshot_timestamp_seconds",
            "gauge",
            "Time of the newest snapshot in the archive.",
            &[format!(" {}", seconds(held.snapshot_ms))],
        );
        add(
            "timelines_total",
            "counter",
            "Timelines that this process has started.",
            &[format!(" {}", self.timeline_count.load(Relaxed))],
        );
        add(
            "errors_total",
            "counter",
            "Failed attempts to read the source or to write or check the archive.",
            &[format!(" {}", self.error_count.load(Relaxed))],
        );
        page
    }
}
