//! Lets a new commit index ride on the next append, while writes follow each other closely.
//!
//! A *notice* is an append without entries: it only tells the commit index, and costs its follower a wake. If the last notice
//! was soon followed by entries, the next one is held for [`HOLD_MAX`], and dropped when entries come. Must never delay a
//! response: a follower that forwards writes or asks for reads gets its notices at once. To consensus this is a message that
//! is late or lost.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::{Instant, MemberId};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::event::PeerMessage;

/// Longest delay of a notice, and so of the watches and serializable reads of its follower.
const HOLD_MAX: Duration = Duration::from_millis(1);
/// Time after a follower's last request in which its clients may wait for commits.
const CLIENTS_WAIT: Duration = Duration::from_secs(1);

/// Notices that a leader holds: at most one for each follower.
#[derive(Default)]
pub(super) struct CommitNotices {
    followers: BTreeMap<MemberId, Follower>,
}

#[derive(Default)]
struct Follower {
    held: Option<PeerMessage>,
    /// End of the hold of the first notice since the last entries, whether it is held or not.
    due: Option<Instant>,
    /// Whether the last entries came within that time.
    expects_entries: bool,
    clients_wait_until: Instant,
}

impl CommitNotices {
    /// Returns the message if it is to be sent now.
    pub(super) fn filter(
        &mut self,
        to: MemberId,
        message: PeerMessage,
        now: Instant,
    ) -> Option<PeerMessage> {
        let Some(Body::Append(append)) = body_of(&message) else {
            return Some(message);
        };
        let follower = self.followers.entry(to).or_default();
        // Every append tells the commit index.
        follower.held = None;
        if append.probe || !append.entries.is_empty() {
            if let Some(due) = follower.due.take() {
                follower.expects_entries = now < due;
            }
            return Some(message);
        }
        follower.due.get_or_insert(now + HOLD_MAX);
        if !follower.may_hold(now) {
            return Some(message);
        }
        follower.held = Some(message);
        None
    }

    /// Notes a message of a follower.
    pub(super) fn received(&mut self, from: MemberId, message: &PeerMessage, now: Instant) {
        let is_request = match message {
            PeerMessage::Raft { message, .. } => matches!(message.body, Body::ReadRequest { .. }),
            message => matches!(message, PeerMessage::Forward { .. }),
        };
        if is_request && let Some(follower) = self.followers.get_mut(&from) {
            follower.clients_wait_until = now + CLIENTS_WAIT;
        }
    }

    /// Returns whether clients of this follower may wait for commits.
    pub(super) fn has_waiting_clients(&self, follower: MemberId, now: Instant) -> bool {
        let follower = self.followers.get(&follower);
        follower.is_some_and(|follower| now < follower.clients_wait_until)
    }

    /// Sends the notices that must not wait any longer. Returns the deadline of the others.
    pub(super) fn release(
        &mut self,
        now: Instant,
        mut send: impl FnMut(MemberId, PeerMessage),
    ) -> Option<Instant> {
        for (&to, follower) in &mut self.followers {
            if !follower.may_hold(now)
                && let Some(notice) = follower.held.take()
            {
                send(to, notice);
            }
        }
        self.followers
            .values()
            .filter_map(|follower| follower.held.as_ref().and(follower.due))
            .min()
    }

    /// Sends all notices, and forgets the followers without recent clients.
    pub(super) fn reset(&mut self, now: Instant, send: impl FnMut(MemberId, PeerMessage)) {
        self.release(Instant(u64::MAX), send);
        self.followers
            .retain(|_, follower| now < follower.clients_wait_until);
    }
}

impl Follower {
    fn may_hold(&self, now: Instant) -> bool {
        self.expects_entries && self.clients_wait_until <= now && Some(now) < self.due
    }
}

pub(super) fn body_of(message: &PeerMessage) -> Option<&Body> {
    match message {
        PeerMessage::Raft { message, .. } => Some(&message.body),
        _ => None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use kontiki_engine::base::{Incarnation, Index, Term};
    use kontiki_engine::raft::{
        Append, Entries, Message, Position, ReadContext, Standing, TermRun,
    };

    use super::*;

    const TO: MemberId = MemberId(2);
    const NOW: Instant = Instant(1);

    pub(crate) fn raft(body: Body) -> PeerMessage {
        PeerMessage::Raft {
            message: Message {
                term: Term(1),
                incarnation: Incarnation(1),
                body,
            },
            records: Vec::new(),
        }
    }

    /// Returns whether an append of `count` entries leaves at once.
    fn leaves(notices: &mut CommitNotices, count: u64, now: Instant) -> bool {
        let mut entries = Entries::default();
        entries.runs.extend((count > 0).then_some(TermRun {
            term: Term(1),
            count,
        }));
        let append = Append {
            prev: Position::default(),
            entries,
            commit: Index(0),
            probe: false,
        };
        notices
            .filter(TO, raft(Body::Append(append)), now)
            .is_some()
    }

    /// Returns the number of released notices, and the deadline of the others.
    fn release(notices: &mut CommitNotices, now: Instant) -> (usize, Option<Instant>) {
        let mut count = 0;
        let due = notices.release(now, |_, _| count += 1);
        (count, due)
    }

    fn holding() -> CommitNotices {
        let mut notices = CommitNotices::default();
        assert_eq!(
            [0, 1, 0].map(|count| leaves(&mut notices, count, NOW)),
            [true, true, false]
        );
        assert_eq!(release(&mut notices, NOW), (0, Some(NOW + HOLD_MAX)));
        notices
    }

    /// Goal: entries replace the notice before them.
    #[test]
    fn rides_on_entries() {
        let mut notices = holding();
        assert!(leaves(&mut notices, 1, NOW));
        assert_eq!(release(&mut notices, NOW + HOLD_MAX), (0, None));
    }

    /// Goal: the last notice of a series leaves in time, and that of a lone write at once.
    #[test]
    fn leaves_in_time() {
        let mut notices = holding();
        assert!(!leaves(&mut notices, 0, NOW + HOLD_MAX / 2));
        assert_eq!(release(&mut notices, NOW + HOLD_MAX), (1, None));
        assert!(leaves(&mut notices, 1, NOW + HOLD_MAX));
        assert!(leaves(&mut notices, 0, NOW + HOLD_MAX));
    }

    /// Goal: a read of a follower's client waits for no notice.
    #[test]
    fn clients_do_not_wait() {
        let mut notices = holding();
        let read = Body::ReadRequest {
            context: ReadContext(1),
            standing: Standing::Whole,
        };
        notices.received(TO, &raft(read), NOW);
        assert_eq!(release(&mut notices, NOW), (1, None));
        assert!(leaves(&mut notices, 1, NOW));
        assert!(leaves(&mut notices, 0, NOW));
        notices.reset(NOW, |_, _| {});
        assert!(notices.has_waiting_clients(TO, NOW));
    }
}
