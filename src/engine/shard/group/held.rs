//! Appends that a leader holds back while writes follow each other closely, to save its followers wakes and syncs.
//!
//! A commit *notice* is an append without entries, which only tells the commit index. If the last notice was soon followed by
//! entries, the next one is held for [`NOTICE_HOLD_MAX`], and dropped when entries come.
//!
//! A follower is *spare* if the last commit did not need it, and the other voters still keep up. It gets the appends of
//! up to [`LAG_MAX`] as one batch. If an entry is not committed within [`PATIENCE`], the batch leaves at once.
//!
//! ```text
//! writes      1   2   3   4   5   6
//! needed      1   2   3   4   5   6
//! spare       1                   2..6
//! ```
//!
//! Must never delay a response: nothing is held for a follower that forwards writes or asks for reads. To consensus a
//! held append is a message that is late or lost.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::limits::KIB;
use crate::base::{Index, Instant, MemberId};
use crate::raft::{Append, Body};
use crate::shard::event::PeerMessage;

/// Longest delay of a notice, and so of the watches and serializable reads of its follower.
const NOTICE_HOLD_MAX: Duration = Duration::from_millis(1);
/// Time after a follower's last request in which its clients may wait for commits.
const CLIENTS_WAIT: Duration = Duration::from_secs(1);
/// Longest delay of an append to a spare follower.
const LAG_MAX: Duration = Duration::from_millis(5);
/// Longest delay of an entry that is not committed. Where commits take longer, batches cover this time only.
const PATIENCE: Duration = Duration::from_millis(1);
/// Longest time between two writes that follow each other closely. A batch of fewer writes would save nothing.
const GAP_MAX: Duration = Duration::from_millis(1);
/// Bytes of the entries of a batch. Beside the cost of more bytes, the saved wakes do not matter.
const BATCH_BYTES_MAX: u64 = 64 * KIB;
/// Appends of a batch.
const BATCH_APPENDS_MAX: usize = 32;

/// Messages that leave now.
type Sent = Vec<(MemberId, PeerMessage)>;
/// Set of voters, as a test.
type Absent<'a> = &'a dyn Fn(MemberId) -> bool;

/// HeldAppends appends of all followers.
#[derive(Default)]
pub(crate) struct HeldAppends {
    followers: BTreeMap<MemberId, Follower>,
    /// Commit index at the end of the last turn.
    commit: Index,
}

#[derive(Default)]
struct Follower {
    clients_wait_until: Instant,
    notice: Option<PeerMessage>,
    /// End of the hold of the first notice since the last entries, whether it is held or not.
    notice_due: Option<Instant>,
    /// Whether the last entries came within that time.
    expects_entries: bool,
    /// Oldest first.
    batch: Vec<HeldAppend>,
    batch_bytes: u64,
    /// Time of the last append with entries, whether it was held or not.
    last_entries: Instant,
    /// Whether the last commit did not need this follower. After a pause, the fastest and the slowest both have all
    /// entries.
    was_spare: bool,
}

struct HeldAppend {
    message: PeerMessage,
    /// Index of the last entry.
    last: Index,
    since: Instant,
}

impl HeldAppends {
    /// Notes a message of a follower.
    pub(crate) fn received(&mut self, from: MemberId, message: &PeerMessage, now: Instant) {
        let is_request = matches!(message, PeerMessage::Forward { .. })
            || matches!(body_of(message), Some(Body::ReadRequest { .. }));
        if is_request && let Some(follower) = self.followers.get_mut(&from) {
            follower.clients_wait_until = now + CLIENTS_WAIT;
        }
    }

    /// Holds a message, or sends it behind the batch of its follower. `commits_without` is
    /// [`Raft::commits_without`](crate::raft::Raft::commits_without) at a busy leader, and false at any other.
    pub(crate) fn pass(
        &mut self,
        (to, message): (MemberId, PeerMessage),
        now: Instant,
        commits_without: impl FnOnce(Absent<'_>) -> bool,
        sent: &mut Sent,
    ) {
        match body_of(&message) {
            // Heartbeats overtake appends anyway.
            Some(Body::Heartbeat(_)) => return sent.push((to, message)),
            Some(Body::Append(append)) => {
                let follower = self.followers.entry(to).or_default();
                if follower.holds_as_notice(append, now) {
                    follower.notice = Some(message);
                    return;
                }
                let may_join = follower.may_join_batch(append, now);
                let is_absent = |voter| {
                    let other = self.followers.get(&voter);
                    voter == to || other.is_some_and(|other| !other.batch.is_empty())
                };
                if may_join && commits_without(&is_absent) {
                    let (last, since) = (append.last(), now);
                    let follower = self.followers.entry(to).or_default();
                    follower.batch_bytes += append.entries.size_bytes;
                    return follower.batch.push(HeldAppend {
                        message,
                        last,
                        since,
                    });
                }
            }
            _ => {}
        }
        if let Some(follower) = self.followers.get_mut(&to) {
            follower.send_batch(to, sent);
        }
        sent.push((to, message));
    }

    /// Sends what is due, or what its follower needs. Returns the deadline of the rest.
    pub(crate) fn release(
        &mut self,
        commit: Index,
        now: Instant,
        commits_without: impl Fn(Absent<'_>) -> bool,
        sent: &mut Sent,
    ) -> Option<Instant> {
        let has_committed = std::mem::replace(&mut self.commit, commit) != commit;
        let deadlines = self.followers.iter_mut().filter_map(|(&to, follower)| {
            let has_clients = now < follower.clients_wait_until;
            let is_needed = LazyCell::new(|| has_clients || !commits_without(&|voter| voter == to));
            if has_committed {
                follower.was_spare = !*is_needed;
            }
            match follower.batch_due(commit) {
                // A held notice is newer than the batch, and leaves with it at the earliest.
                Some(due) if now < due && !*is_needed => return Some(due),
                _ => follower.send_batch(to, sent),
            }
            if !follower.may_hold_notice(now) {
                sent.extend(follower.notice.take().map(|notice| (to, notice)));
            }
            follower.notice.as_ref().and(follower.notice_due)
        });
        deadlines.min()
    }

    /// Sends everything after a change of the members, and forgets the followers without recent clients.
    pub(crate) fn reset(&mut self, now: Instant, sent: &mut Sent) {
        self.release(self.commit, Instant(u64::MAX), |_| false, sent);
        self.followers.retain(|_, follower| {
            follower.was_spare = false;
            now < follower.clients_wait_until
        });
    }
}

impl Follower {
    /// Notes an append, which replaces the held notice. Returns whether it is a notice to hold.
    fn holds_as_notice(&mut self, append: &Append, now: Instant) -> bool {
        self.notice = None;
        if append.probe || !append.entries.is_empty() {
            if let Some(due) = self.notice_due.take() {
                self.expects_entries = now < due;
            }
            return false;
        }
        self.notice_due.get_or_insert(now + NOTICE_HOLD_MAX);
        self.may_hold_notice(now)
    }

    fn may_hold_notice(&self, now: Instant) -> bool {
        self.expects_entries && self.clients_wait_until <= now && Some(now) < self.notice_due
    }

    /// Notes an append. Returns whether it may join the batch or begin one. A notice begins none.
    fn may_join_batch(&mut self, append: &Append, now: Instant) -> bool {
        if append.probe {
            return false;
        }
        let follows_closely = !append.entries.is_empty()
            && now < std::mem::replace(&mut self.last_entries, now) + GAP_MAX;
        (follows_closely || !self.batch.is_empty())
            && self.was_spare
            && self.clients_wait_until <= now
            && self.batch.len() < BATCH_APPENDS_MAX
            && self.batch_bytes + append.entries.size_bytes <= BATCH_BYTES_MAX
    }

    fn batch_due(&self, commit: Index) -> Option<Instant> {
        let lagging = self.batch.first()?.since + LAG_MAX;
        let uncommitted = self.batch.iter().find(|held| held.last > commit);
        Some(uncommitted.map_or(lagging, |held| lagging.min(held.since + PATIENCE)))
    }

    fn send_batch(&mut self, to: MemberId, sent: &mut Sent) {
        self.batch_bytes = 0;
        sent.extend(self.batch.drain(..).map(|held| (to, held.message)));
    }
}

fn body_of(message: &PeerMessage) -> Option<&Body> {
    match message {
        PeerMessage::Raft { message, .. } => Some(&message.body),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
