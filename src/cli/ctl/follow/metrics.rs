//! The metrics of a follower, and the thread that serves them.

use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::lane::lock;
use crate::changes::{Position, wall_ms};
use crate::ctl::client::{TICK, now, pause};
use crate::ctl::failure::{Failure, Outcome};

/// Limits of one request. The thread serves one connection at a time.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(2);
const REQUEST_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Metrics {
    /// Time of the newest stored snapshot.
    pub(super) snapshot_ms: AtomicI64,
    pub(super) timeline_count: AtomicU64,
    pub(super) error_count: AtomicU64,
    /// Last restorable revision of each shard, and the time at which the source had no later one.
    shards: Mutex<Vec<(i64, i64)>>,
}

impl Metrics {
    #[expect(clippy::disallowed_methods, reason = "a blocking thread has no core")]
    pub(super) fn start(address: Option<SocketAddr>) -> Outcome<Arc<Metrics>> {
        let metrics = Arc::new(Metrics {
            // Until there is a snapshot, the lag counts from the start.
            shards: Mutex::new(vec![(0, wall_ms())]),
            ..Metrics::default()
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

    /// Notes the positions that a restore can reach.
    pub(super) fn note_restorable(&self, positions: &[Position]) {
        let shards = positions.iter().map(|at| (at.revision, at.current_ms));
        *lock(&self.shards) = shards.collect();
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
        } else {
            ("404 Not Found", "only /metrics is served\n".to_owned())
        };
        let head = "Content-Type: text/plain; version=0.0.4\r\nConnection: close\r\nContent-Length";
        let response = format!("HTTP/1.1 {status}\r\n{head}: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes())
    }

    fn page(&self) -> String {
        let shards = lock(&self.shards).clone();
        let seconds = |time_ms: i64| format!("{}.{:03}", time_ms / 1_000, time_ms % 1_000);
        let current_ms = shards.iter().map(|shard| shard.1).min().unwrap_or_default();
        let mut page = String::new();
        let mut add = |name: &str, kind: &str, help: &str, values: &[String]| {
            let name = format!("kontiki_backup_{name}");
            let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
            for value in values {
                let _ = writeln!(page, "{name}{value}");
            }
        };
        add(
            "lag_seconds",
            "gauge",
            "Time since the source last had nothing that the archive lacks.",
            &[format!(
                " {}",
                seconds(wall_ms().saturating_sub(current_ms).max(0))
            )],
        );
        let revision =
            |(id, shard): (usize, &(i64, i64))| format!("{{shard=\"{id}\"}} {}", shard.0);
        add(
            "revision",
            "gauge",
            "Newest revision that can be restored.",
            &Vec::from_iter(shards.iter().enumerate().map(revision)),
        );
        add(
            "snapshot_timestamp_seconds",
            "gauge",
            "Time of the newest snapshot in the archive.",
            &[format!(" {}", seconds(self.snapshot_ms.load(Relaxed)))],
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
            "Failed attempts to read the source or to write the archive.",
            &[format!(" {}", self.error_count.load(Relaxed))],
        );
        page
    }
}
