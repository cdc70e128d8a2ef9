//! Memory of idle watches: streams with one watch each, then further watches on them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_harness::client::CallStream;
use kontiki_harness::messages::{WATCH, WatchRequest, WatchResponse};

use super::idle::in_time;
use super::side::Fresh;
use crate::flags::Failure;
use crate::measure::rss_bytes;
use crate::result::{RunResult, WatchMemory};
use crate::workload::messages;

/// Connections of the watches.
const CLIENTS: usize = 10;
/// Streams of all clients, each with one watch.
const STREAMS: usize = 10_000;
/// Further watches of each stream.
const WATCHES_PER_STREAM: usize = 10;
/// Time for a server to free what it needed only to create the watches.
const SETTLE_TIME: Duration = Duration::from_secs(2);

impl Fresh<'_> {
    /// Measures the memory of the members with silent watches, and their CPU time. The result has no operations.
    pub(super) async fn idle_watches(&self) -> Result<RunResult, Failure> {
        let rss = || self.cluster.pids().into_iter().map(rss_bytes).sum::<u64>();
        self.sleep(self.side.spec.warm_up.max(SETTLE_TIME), || {})
            .await;
        let before_bytes = rss();
        let clients = self.connect(CLIENTS).await?;
        let mut streams = Vec::with_capacity(STREAMS);
        for (number, client) in (0..STREAMS).zip(clients.iter().cycle()) {
            let mut stream = in_time(client.stream(WATCH, &watch(number))).await??;
            created(&mut stream).await?;
            streams.push(stream);
        }
        self.sleep(SETTLE_TIME, || {}).await;
        let with_streams_bytes = rss();
        for further in 1..=WATCHES_PER_STREAM {
            for (number, stream) in streams.iter_mut().enumerate() {
                stream.send(&watch(further * STREAMS + number))?;
            }
            for stream in &mut streams {
                created(stream).await?;
            }
            if self.side.stop.load(Ordering::Relaxed) {
                break;
            }
        }
        self.sleep(SETTLE_TIME, || {}).await;
        let further_watches = (STREAMS * WATCHES_PER_STREAM) as u64;
        let summary = format!("{STREAMS} idle watch streams, {further_watches} further watches");
        let mut result = self.measure_silence(summary).await?;
        result.watch_memory = Some(WatchMemory {
            streams: STREAMS as u64,
            further_watches,
            before_bytes,
            with_streams_bytes,
            with_watches_bytes: rss(),
        });
        Ok(result)
    }
}

/// Returns a request to watch a key of its own.
fn watch(number: usize) -> WatchRequest {
    messages::watch(format!("kontiki-load/{number:011}").as_bytes(), &[], false)
}

/// Waits until the next watch of a stream is created.
async fn created(stream: &mut CallStream) -> Result<(), Failure> {
    match in_time(stream.next::<WatchResponse>()).await? {
        Some(response) if response.created && !response.canceled => Ok(()),
        Some(response) => Err(format!("a watch was rejected: {}", response.cancel_reason).into()),
        None => Err("a watch stream has ended".into()),
    }
}
