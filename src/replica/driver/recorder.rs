//! Keeps the file `held` of a running shard current, and removes its damaged files once it is rebuilt.
//!
//! Looks at the shard on its core, at ticks. A thread does the file operations, and no write waits for them.

use std::io;

use kontiki_datadir::damaged;
use kontiki_datadir::held::HeldFile;
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::held::Held;
use kontiki_runtime::io::background::{RequestThread, run_background};

use super::recovery::{RecoveredLog, ShardPaths};

/// Records of a shard's held state that wait for their thread.
const RECORDER_REQUESTS_MAX: usize = 4;

enum Request {
    Write(Held),
    DiscardDamaged,
}

/// Handle of the thread. Dropping it ends the thread after the queued requests.
pub struct Recorder {
    thread: RequestThread<Request>,
    file: HeldFile,
    /// Last record that the thread has accepted.
    held: Held,
    awaits_rebuild: bool,
}

impl Recorder {
    /// Starts the thread for a shard that was just recovered.
    ///
    /// # Errors
    /// The kernel refuses the thread.
    pub fn start(paths: ShardPaths, file: HeldFile, log: &RecoveredLog) -> io::Result<Recorder> {
        let written = file.clone();
        let thread = RequestThread::start("recorder", RECORDER_REQUESTS_MAX, move |requests| {
            let mut has_warned = false;
            for request in requests {
                let done = match request {
                    Request::Write(held) => written.write(&held).map(drop),
                    Request::DiscardDamaged => damaged::discard(&paths.log)
                        .and_then(|()| damaged::discard(&paths.checkpoints)),
                };
                // The earlier record stays true.
                if let Err(error) = done
                    && !std::mem::replace(&mut has_warned, true)
                {
                    tracing::warn!("{error}");
                }
            }
        })?;
        Ok(Recorder {
            thread,
            file,
            held: log.held,
            awaits_rebuild: log.known.rebuild.is_some(),
        })
    }

    /// Passes changes to the thread. If its queue is full, the next call repeats them.
    pub(super) fn observe(&mut self, shard: &Shard) {
        let mut held = self.held;
        held.advance(shard);
        if held != self.held && self.thread.request(Request::Write(held)).is_ok() {
            self.held = held;
        }
        if self.awaits_rebuild && !shard.raft().is_rebuilding() {
            self.awaits_rebuild = self.thread.request(Request::DiscardDamaged).is_err();
        }
    }

    /// Stores the last record of a shard that has stopped.
    pub(super) async fn finish(mut self, shard: &Shard) {
        self.observe(shard);
        self.held.advance(shard);
        let store = move || {
            drop(self.thread);
            self.file.store(&self.held).map_err(io::Error::other)
        };
        if let Err(error) = run_background("recorder", store).await.flatten() {
            tracing::warn!("{error}");
        }
    }
}
