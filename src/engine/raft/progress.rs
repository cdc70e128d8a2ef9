//! A leader's view of one follower, and the limits on what is in flight to it.
//!
//! ```text
//!                rejected: next moves back                entries were released
//!   .-----------.  --------------------->  .-------.  ------------------>  .------------.
//!   | Replicate |                          | Probe |                       | Checkpoint |
//!   '-----------'  <---------------------  '-------'  <------------------  '------------'
//!                accepted                  one message at a time    sent, or failed
//! ```

use std::collections::VecDeque;

use super::message::Matched;
use crate::base::limits::{
    RAFT_APPEND_BYTES_MAX, RAFT_INFLIGHT_BYTES_MAX, RAFT_INFLIGHT_FRAMES_MAX,
};
use crate::base::{Index, Instant};

/// Limits on what is in flight to one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Windows {
    /// Bytes of the entries of one message, unless one entry alone is larger.
    pub append_bytes_max: u64,
    /// Bytes sent and not acknowledged. The last message may exceed the limit.
    pub inflight_bytes_max: u64,
    /// Messages with entries sent and not acknowledged.
    pub inflight_frames_max: usize,
}

impl Default for Windows {
    fn default() -> Windows {
        Windows {
            append_bytes_max: RAFT_APPEND_BYTES_MAX,
            inflight_bytes_max: RAFT_INFLIGHT_BYTES_MAX,
            inflight_frames_max: RAFT_INFLIGHT_FRAMES_MAX,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// The last position at which the logs agree is unknown: one message at a time.
    Probe {
        /// Set while that message is in flight.
        waiting: bool,
    },
    /// Messages follow each other without waiting for acknowledgements.
    Replicate,
    /// The log no longer holds the entries that the follower needs: a checkpoint is in transfer.
    Checkpoint,
}

/// A leader's view of one follower in its term.
#[derive(Clone, Debug)]
pub struct Progress {
    /// Highest index at which its log agrees and is durable.
    pub matched: Index,
    /// Time of the response that last raised `matched`, on the leader's clock.
    pub(super) matched_at: Instant,
    /// Highest index at which its log agrees, durable or not, by its last response.
    pub verified: Index,
    pub next: Index,
    pub state: ProgressState,
    /// Set once a probe at `next` was sent. Later probes carry no entries, because copies would clog a slow link.
    pub(super) has_probed: bool,
    /// Whether its acknowledgements count. They do not while it rebuilds a damaged log, or before its incarnation is
    /// confirmed.
    pub is_counted: bool,
    /// Time of its last message, on the leader's clock.
    pub last_heard: Instant,
    /// Time of its last message that counts, on the leader's clock. Starts at the time of the election, so a new
    /// follower has one election timeout to get its incarnation confirmed.
    pub last_heard_counted: Instant,
    /// Whether its last message in this term counted.
    pub has_responded: bool,
    /// Sending time of the newest heartbeat that it answered, on the leader's clock; zero for none.
    pub(super) heartbeat_answered: Instant,
    /// Time at which the connection for its entries was last reported as stalled.
    pub(super) stalled_at: Instant,
    /// Whether it has answered a heartbeat since the last [roll call](super::Raft::call_roll), and counts.
    pub(super) is_present: bool,
    /// Sending time of the newest answered heartbeat that counts towards a lease.
    pub heartbeat_acked: Instant,
    /// Commit index that was last sent to it.
    pub sent_commit: Index,
    /// Highest index whose commit its clients wait for.
    pub(super) awaited: Index,
    /// Index of the last durable notice, unless that may be lost.
    pub(super) notified: Index,
    /// Messages with entries: the last index and the bytes of each.
    inflight: VecDeque<(Index, u64)>,
    inflight_bytes: u64,
    /// Whether anything was acknowledged since the last heartbeat.
    pub has_progressed: bool,
    /// Set when it lacks entries that it acknowledged, which has been reported. It then adds nothing to a majority,
    /// probes carry no entries, and the log is not kept for it. Cleared when it has them again, or reports itself that
    /// it does not count.
    pub lost_entries: bool,
    /// Whether entries for it were still being read from the log since the last heartbeat. They have not left, so they
    /// are not lost.
    pub is_reading_log: bool,
}

impl Progress {
    /// Starts without knowledge: the first probe is at the end of the leader's log.
    #[must_use]
    pub fn new(next: Index, now: Instant) -> Progress {
        Progress {
            matched: Index(0),
            matched_at: now,
            verified: Index(0),
            next,
            state: ProgressState::Probe { waiting: false },
            has_probed: false,
            is_counted: true,
            last_heard: now,
            last_heard_counted: now,
            has_responded: false,
            heartbeat_answered: Instant(0),
            stalled_at: Instant(0),
            is_present: false,
            heartbeat_acked: Instant(0),
            sent_commit: Index(0),
            awaited: Index(0),
            notified: Index(0),
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            has_progressed: false,
            lost_entries: false,
            is_reading_log: false,
        }
    }

    /// Returns the index up to which this follower counts towards a majority.
    #[must_use]
    pub fn counted_match(&self) -> Index {
        if self.is_intact() {
            self.matched
        } else {
            Index(0)
        }
    }

    /// Returns whether it still has everything that it acknowledged, as far as is known.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.is_counted && !self.lost_entries
    }

    /// Returns the commit index that the follower has once the messages in flight have arrived.
    pub(super) fn known_commit(&self) -> Index {
        self.sent_commit
            .max(self.notified.min(self.counted_match()))
    }

    /// Returns whether the follower was sent all entries up to `last`, and knows `commit`.
    pub(super) fn has_all(&self, last: Index, commit: Index) -> bool {
        self.state == ProgressState::Replicate && self.next > last && self.known_commit() >= commit
    }

    /// Returns whether entries are in flight.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.inflight.is_empty()
    }

    /// Returns how many bytes may be sent now; `None` for nothing at all.
    #[must_use]
    pub(super) fn budget_bytes(&self, windows: &Windows) -> Option<u64> {
        match self.state {
            ProgressState::Checkpoint | ProgressState::Probe { waiting: true } => None,
            ProgressState::Probe { waiting: false } => Some(windows.append_bytes_max),
            ProgressState::Replicate => {
                let room = self.inflight.len() < windows.inflight_frames_max
                    && self.inflight_bytes < windows.inflight_bytes_max;
                room.then_some(windows.append_bytes_max)
            }
        }
    }

    /// Notes that a message with the entries up to `last` leaves.
    pub(super) fn sent(&mut self, last: Index, size_bytes: u64) {
        let empty = last < self.next;
        match &mut self.state {
            ProgressState::Probe { waiting } => (*waiting, self.has_probed) = (true, true),
            ProgressState::Replicate if !empty => {
                self.inflight.push_back((last, size_bytes));
                self.inflight_bytes += size_bytes;
                self.next = last.next();
            }
            ProgressState::Replicate | ProgressState::Checkpoint => {}
        }
    }

    /// Notes that the follower's log agrees up to `matched`.
    pub(super) fn accepted(&mut self, matched: Matched) {
        self.has_progressed = true;
        self.lost_entries &= matched.durable < self.matched;
        if matched.durable > self.matched {
            (self.matched, self.matched_at) = (matched.durable, self.last_heard);
        }
        self.verified = matched.verified;
        // A probe may ask far above the common part and be lost, so only the response tells what they share.
        self.next = match self.state {
            ProgressState::Probe { .. } => matched.verified.max(self.matched).next(),
            ProgressState::Replicate | ProgressState::Checkpoint => {
                self.next.max(matched.verified.next())
            }
        };
        while self
            .inflight
            .front()
            .is_some_and(|&(last, _)| last <= self.matched)
        {
            let (_, size_bytes) = self.inflight.pop_front().expect("the front was just seen");
            self.inflight_bytes -= size_bytes;
        }
        if matches!(self.state, ProgressState::Probe { .. }) {
            self.state = ProgressState::Replicate;
        }
    }

    /// Starts over with probes, with `next` as the first entry to send.
    pub(super) fn probe_from(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.state = ProgressState::Probe { waiting: false };
        self.has_probed = false;
        self.forget_inflight();
    }

    /// Stops sending until the transfer of a checkpoint has ended.
    pub(super) fn wait_for_checkpoint(&mut self) {
        self.state = ProgressState::Checkpoint;
        self.forget_inflight();
    }

    fn forget_inflight(&mut self) {
        self.notified = Index(0);
        self.inflight.clear();
        self.inflight_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Windows = Windows {
        append_bytes_max: 10,
        inflight_bytes_max: 20,
        inflight_frames_max: 3,
    };

    fn at(index: u64) -> Matched {
        Matched {
            durable: Index(index),
            verified: Index(index),
        }
    }

    /// Goal: a probe is one message at a time, and its answer opens the pipeline.
    #[test]
    fn probe_then_pipeline() {
        let mut progress = Progress::new(Index(5), Instant(0));
        assert_eq!(progress.budget_bytes(&SMALL), Some(10));
        progress.sent(Index(5), 10);
        assert_eq!(progress.budget_bytes(&SMALL), None);
        progress.accepted(at(5));
        assert_eq!(
            (progress.state, progress.next),
            (ProgressState::Replicate, Index(6))
        );
        assert_eq!(progress.budget_bytes(&SMALL), Some(10));
    }

    /// Goal: both windows close, by bytes and by messages, and open with the acknowledgements.
    #[test]
    fn windows_close_and_open() {
        let pipeline = || {
            let mut progress = Progress::new(Index(1), Instant(0));
            progress.accepted(at(0));
            progress
        };
        let mut by_bytes = pipeline();
        by_bytes.sent(Index(1), 10);
        by_bytes.sent(Index(2), 10);
        assert_eq!(by_bytes.budget_bytes(&SMALL), None);
        by_bytes.accepted(at(1));
        assert_eq!(by_bytes.budget_bytes(&SMALL), Some(10));
        assert_eq!(by_bytes.inflight_bytes, 10);

        let mut by_messages = pipeline();
        for index in 1..=3 {
            by_messages.sent(Index(index), 1);
        }
        assert_eq!(by_messages.budget_bytes(&SMALL), None);
        by_messages.accepted(at(3));
        assert_eq!(by_messages.budget_bytes(&SMALL), Some(10));
        assert!(!by_messages.is_waiting());
    }

    /// Goal: a response from before a lost connection resumes replication where it says, not where a lost probe asked.
    #[test]
    fn lost_probe() {
        let mut progress = Progress::new(Index(101), Instant(0));
        progress.sent(Index(100), 0);
        progress.accepted(at(80));
        assert_eq!(
            (progress.state, progress.next),
            (ProgressState::Replicate, Index(81))
        );
        progress.sent(Index(100), 20);
        progress.accepted(at(90));
        assert_eq!(progress.next, Index(101));
    }

    /// Goal: a rejected follower is never asked for what it has acknowledged.
    #[test]
    fn never_below_the_match() {
        let mut progress = Progress::new(Index(9), Instant(0));
        progress.accepted(at(6));
        progress.probe_from(Index(2));
        assert_eq!(progress.next, Index(7));
    }
}
