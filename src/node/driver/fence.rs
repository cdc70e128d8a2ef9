//! The end of a member whose state differs from its leader's.
//!
//! Either state may be damaged. So the follower stops sending, and only receives. Every follower that disagrees does the same, and a
//! leader without a majority steps down within two election timeouts. If heartbeats of the same term arrive long after that, a
//! majority follows the leader, and this member sets its state aside. A follower that lags has not compared yet, so the state is
//! never deleted.

use std::path::Path;
use std::time::Duration;

use kontiki_engine::base::{Instant, MemberId, Term};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::event::{EndReason, Event, PeerMessage};

use crate::datadir::diverged;
use crate::io::fatal::fatal;

/// Election timeouts for which the leader must last without this member.
const TIMEOUTS: u32 = 4;
/// Time beyond them, in which other followers compare their digests.
const COMPARISON: Duration = Duration::from_secs(2);

pub(super) struct Fence {
    reason: EndReason,
    leader: (Option<MemberId>, Term),
    /// Earliest time at which a heartbeat proves a majority.
    proves_from: Instant,
    ends: Instant,
    /// Time at which the first such heartbeat was seen.
    heard: Option<Instant>,
    election_timeout: Duration,
    is_outvoted: bool,
}

impl Fence {
    pub(super) fn new(
        reason: EndReason,
        leader: (Option<MemberId>, Term),
        election_timeout: Duration,
        now: Instant,
    ) -> Fence {
        tracing::error!(
            "{reason}. This member has stopped serving requests, and waits to see whether a majority follows that \
             leader"
        );
        let span = TIMEOUTS * election_timeout + COMPARISON;
        Fence {
            reason,
            leader,
            proves_from: now + span,
            ends: now + 2 * span,
            heard: None,
            election_timeout,
            is_outvoted: false,
        }
    }

    pub(super) fn hear(&mut self, event: &Event<'_>, now: Instant) {
        if let Event::Peer {
            from,
            message: PeerMessage::Raft { message, .. },
            ..
        } = event
            && matches!(message.body, Body::Heartbeat(_))
            && (Some(*from), message.term) == self.leader
            && now >= self.proves_from
        {
            // After a pause of this process, old heartbeats arrive all at once.
            self.is_outvoted |= now.since(*self.heard.get_or_insert(now)) >= self.election_timeout;
        }
    }

    /// Ends the process once it is known which side has the majority. May block then.
    pub(super) fn end_if_decided(&self, log_directory: &Path, is_stopping: bool, now: Instant) {
        let outcome = if is_stopping {
            "This member was told to stop, and keeps its data"
        } else if !self.is_outvoted {
            if now < self.ends {
                return;
            }
            "No majority follows that leader, so this member keeps its data. Stop that leader, start the other \
             members, and then restart that leader"
        } else if diverged::is_repeated(log_directory) {
            "This member has diverged before. Check its memory and its disk, and remove the directories named \
             set-aside to allow another rebuild"
        } else {
            diverged::mark(log_directory).unwrap_or_else(|error| fatal(error));
            "A majority follows that leader. Start this member again: it will set its data aside and be rebuilt"
        };
        fatal(format_args!(
            "{}: {} (leader {}). {outcome}",
            log_directory.display(),
            self.reason,
            self.leader.0.unwrap_or_default()
        ));
    }
}
