//! Cost of idle members: without clients, with connected ones, and with idle watches.
//!
//! Each client has its own connection, and is silent during the measurement. The generator only reads the costs of the
//! members once a second.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kontiki_harness::client::{CallError, Client};
use kontiki_harness::messages::{STATUS, StatusRequest, StatusResponse};

use super::side::Fresh;
use crate::flags::Failure;
use crate::measure::Watched;
use crate::result::RunResult;

/// Interval of readings, to find the highest memory.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit of one connection attempt or request.
const CALL_TIME_MAX: Duration = Duration::from_secs(30);

impl Fresh<'_> {
    /// Measures idle members with clients that have sent one request each. The result has no operations.
    pub(super) async fn idle(&self, count: usize) -> Result<RunResult, Failure> {
        let clients = self.connect(count).await?;
        for client in &clients {
            ask(client).await?;
        }
        self.sleep(self.side.spec.warm_up, || {}).await;
        let mut result = self
            .measure_silence(format!("nothing asked, {count} connected clients"))
            .await?;
        // Only now, because requests would disturb the measured part.
        let mut gone = 0;
        for client in &clients {
            gone += usize::from(ask(client).await.is_err());
        }
        if gone > 0 {
            result.end_early(format!("{gone} of {count} clients were disconnected"));
        }
        Ok(result)
    }

    /// Connects clients to the members in turn.
    pub(super) async fn connect(&self, count: usize) -> Result<Vec<Client>, Failure> {
        let mut clients = Vec::with_capacity(count);
        for address in self
            .cluster
            .members
            .addresses()
            .into_iter()
            .cycle()
            .take(count)
        {
            let client = in_time(Client::connect(address)).await?;
            clients.push(client.map_err(|error| format!("{address}: {error}"))?);
        }
        Ok(clients)
    }

    /// Measures the members for `--idle-duration`.
    pub(super) async fn measure_silence(&self, summary: String) -> Result<RunResult, Failure> {
        let mut result = RunResult::begin(&self.side.pairing.side);
        let mut watched = Watched::new(&self.cluster.pids())?;
        let begin = Instant::now();
        self.sleep(self.side.spec.idle_duration, || watched.look())
            .await;
        result.duration = begin.elapsed();
        watched.finish(&mut result, None);
        if self.side.stop.load(Ordering::Relaxed) {
            result.end_early("interrupted");
        }
        let addresses = self.cluster.members.addresses();
        result.endpoints = addresses.iter().map(ToString::to_string).collect();
        result.warmup = self.side.spec.warm_up;
        result.workload.summary = summary;
        Ok(result)
    }

    /// Sleeps for `time` or until an interruption, and calls `look` every second and at the end.
    pub(super) async fn sleep(&self, time: Duration, mut look: impl FnMut()) {
        let end = Instant::now() + time;
        while Instant::now() < end && !self.side.stop.load(Ordering::Relaxed) {
            tokio::time::sleep_until(end.min(Instant::now() + LOOK_INTERVAL).into()).await;
            look();
        }
    }
}

/// Waits for a step, at most for [`CALL_TIME_MAX`].
pub(super) async fn in_time<T>(step: impl Future<Output = T>) -> Result<T, CallError> {
    let ended = tokio::time::timeout(CALL_TIME_MAX, step).await;
    ended.map_err(|_| CallError::Broken(format!("no response within {CALL_TIME_MAX:?}")))
}

async fn ask(client: &Client) -> Result<StatusResponse, CallError> {
    in_time(client.call(STATUS, &StatusRequest {})).await?
}
