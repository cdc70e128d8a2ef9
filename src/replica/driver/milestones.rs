//! Times at which the recent entries of each shard were logged, synced and committed.
//!
//! A shard's driver notes each turn that advances its log. The core of a connection reads these notes for the few calls that
//! it samples, and so divides their time. Neither side waits: a note that is being overwritten counts as missing.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use kontiki_engine::base::limits::SHARDS_MAX;
use kontiki_engine::base::{Instant, MemberId, ShardId};
use kontiki_engine::shard::Shard;
use kontiki_host::clock::Clock;

/// Notes of one shard. They cover a tenth of a second under the highest load, and longer while the log stalls.
const NOTES_MAX: u64 = 2_048;

/// The notes of all shards of a member.
#[derive(Debug, Default)]
pub struct Milestones {
    shards: [OnceLock<Notes>; SHARDS_MAX],
}

#[derive(Debug)]
struct Notes {
    /// Number of notes so far.
    count: AtomicU64,
    /// Whether the shard followed a leader, and whether it had other members, at its last note.
    follows: AtomicBool,
    has_peers: AtomicBool,
    ring: Box<[[AtomicU64; 8]]>,
}

/// State of a shard after one turn.
#[derive(Clone, Copy, Debug, Default)]
struct Note {
    began: Instant,
    /// Time at which the turn had logged and applied its entries.
    evaluated: Instant,
    log: LogState,
    /// Member that completed the last commit at a leader, or else the leader. Zero for this member.
    peer: MemberId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LogState {
    last_index: u64,
    applied_index: u64,
    head_revision: i64,
    durable_index: u64,
    commit_index: u64,
}

/// Division of the time between the begin of a write and its response. The times ascend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WritePath {
    /// Arrival of the entry from the leader; the begin at the leader itself.
    pub arrived: Instant,
    pub evaluated: Instant,
    /// End of this member's sync; `evaluated` if the commit did not need it.
    pub synced: Instant,
    pub committed: Instant,
    pub peer: Option<MemberId>,
}

/// Writes the notes of one shard.
#[derive(Default)]
pub(super) struct NoteTaker {
    noted: LogState,
    /// Set if the last turn has left requests pending.
    was_busy: bool,
    /// Commit index after the last event, and the member whose event has raised it.
    commit: (u64, MemberId),
}

impl NoteTaker {
    /// Follows an event that may have completed a commit.
    pub(super) fn after_event(&mut self, from: MemberId, shard: &Shard) {
        let index = shard.raft().commit().0;
        if index > self.commit.0 {
            self.commit = (index, from);
        }
    }

    /// Notes a turn if it has advanced the log under pending requests. Must be called before its responses leave.
    pub(super) fn note_turn(
        &mut self,
        all: &Milestones,
        shard: &Shard,
        began: Instant,
        clock: Clock,
    ) {
        if !std::mem::replace(&mut self.was_busy, !shard.is_answered()) && !self.was_busy {
            return;
        }
        let (raft, keyspace) = (shard.raft(), shard.keyspace());
        let log = LogState {
            last_index: raft.last_index().0,
            applied_index: keyspace.applied_index().0,
            head_revision: keyspace.head_revision(),
            durable_index: shard.log().durable_index().0,
            commit_index: raft.commit().0,
        };
        let before = std::mem::replace(&mut self.noted, log);
        if log == before {
            return;
        }
        let leader = raft.leader().filter(|leader| *leader != raft.id());
        let peer = leader.or(Some(self.commit.1).filter(|from| *from != raft.id()));
        let has_entries = log.last_index != before.last_index;
        let note = Note {
            began,
            evaluated: if has_entries { clock.now() } else { began },
            log,
            peer: peer.unwrap_or_default(),
        };
        let notes = all.shards[shard.id().place()].get_or_init(Notes::new);
        notes.follows.store(leader.is_some(), Ordering::Relaxed);
        notes
            .has_peers
            .store(raft.membership().voters.len() > 1, Ordering::Relaxed);
        notes.push(note);
    }
}

impl Milestones {
    pub fn has_peers(&self, shard: ShardId) -> bool {
        let notes = self.shards[shard.place()].get();
        notes.is_some_and(|notes| notes.has_peers.load(Ordering::Relaxed))
    }

    /// Divides the time from `begun` to `ended` of the write with this revision. A step without a note takes no time.
    /// Returns `None` if the revision was committed before, so that the request has written nothing.
    pub fn write_path(
        &self,
        shard: ShardId,
        revision: i64,
        (begun, ended): (Instant, Instant),
    ) -> Option<WritePath> {
        let notes = self.shards[shard.place()].get()?;
        let first = |has_reached: &dyn Fn(LogState) -> bool| {
            let found = notes.first(has_reached);
            found.and_then(|(note, is_first)| is_first.then_some(note))
        };
        // Later entries have one revision each, or none.
        let (Note { log, .. }, _) = notes.first(&|log| log.head_revision >= revision)?;
        let index = (log.applied_index).saturating_sub(log.head_revision.abs_diff(revision));
        let logged = first(&|log| log.last_index >= index);
        let durable = first(&|log| log.durable_index >= index);
        let commit = first(&|log| log.commit_index >= index).filter(|note| note.began > begun)?;
        let committed = commit.began.min(ended).max(begun);
        let between =
            |from: Instant, at: Option<Instant>| at.unwrap_or(from).clamp(from, committed);
        // A leader may evaluate a write in several turns.
        let follows = notes.follows.load(Ordering::Relaxed);
        let arrived = between(begun, logged.filter(|_| follows).map(|note| note.began));
        let evaluated = between(arrived, logged.map(|note| note.evaluated));
        let synced = durable.map(|note| note.began).filter(|at| *at <= committed);
        let synced = synced.or((!self.has_peers(shard)).then_some(committed));
        Some(WritePath {
            arrived,
            evaluated,
            synced: between(evaluated, synced),
            committed,
            peer: Some(commit.peer).filter(|peer| peer.0 != 0),
        })
    }
}

impl Notes {
    fn new() -> Notes {
        Notes {
            count: AtomicU64::new(0),
            follows: AtomicBool::new(false),
            has_peers: AtomicBool::new(false),
            ring: (0..NOTES_MAX).map(|_| Default::default()).collect(),
        }
    }

    fn push(&self, note: Note) {
        let (count, log) = (self.count.load(Ordering::Relaxed), note.log);
        let values = [
            note.began.0,
            note.evaluated.0,
            note.peer.0,
            log.last_index,
            log.applied_index,
            log.head_revision.cast_unsigned(),
            log.durable_index,
            log.commit_index,
        ];
        // A reader that sees one of these values also sees the count before them.
        fence(Ordering::Release);
        for (field, value) in self.ring[(count % NOTES_MAX) as usize].iter().zip(values) {
            field.store(value, Ordering::Relaxed);
        }
        self.count.store(count + 1, Ordering::Release);
    }

    /// Returns the oldest note whose log has reached a point, and whether no overwritten note can have reached it.
    fn first(&self, has_reached: &dyn Fn(LogState) -> bool) -> Option<(Note, bool)> {
        let count = self.count.load(Ordering::Acquire);
        // The shard overwrites the oldest notes meanwhile.
        let oldest = count.saturating_sub(NOTES_MAX - NOTES_MAX / 16);
        let (mut low, mut high) = (oldest, count);
        while low < high {
            let middle = low.midpoint(high);
            match has_reached(self.read(middle).log) {
                true => high = middle,
                false => low = middle + 1,
            }
        }
        let note = self.read(low);
        fence(Ordering::Acquire);
        let is_intact = self.count.load(Ordering::Relaxed) < low + NOTES_MAX;
        (is_intact && low < count).then_some((note, low > oldest || oldest == 0))
    }

    fn read(&self, number: u64) -> Note {
        let fields = self.ring[(number % NOTES_MAX) as usize].each_ref();
        let [
            began,
            evaluated,
            peer,
            last_index,
            applied_index,
            revision,
            durable_index,
            commit_index,
        ] = fields.map(|field| field.load(Ordering::Relaxed));
        Note {
            began: Instant(began),
            evaluated: Instant(evaluated),
            log: LogState {
                last_index,
                applied_index,
                head_revision: revision.cast_signed(),
                durable_index,
                commit_index,
            },
            peer: MemberId(peer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the path of the write with index 5 and revision 4, from 100 to 900. A turn is its begin, and the last, the
    /// durable and the committed index. Its entries take 10.
    fn path(role: &str, turns: impl IntoIterator<Item = (u64, [u64; 3])>) -> Option<[u64; 4]> {
        let all = Milestones::default();
        let notes = all.shards[0].get_or_init(Notes::new);
        notes.follows.store(role == "follower", Ordering::Relaxed);
        notes.has_peers.store(role != "alone", Ordering::Relaxed);
        for (began, [last_index, durable_index, commit_index]) in turns {
            notes.push(Note {
                began: Instant(began),
                evaluated: Instant(began + 10),
                log: LogState {
                    last_index,
                    applied_index: last_index,
                    head_revision: last_index.cast_signed() - 1,
                    durable_index,
                    commit_index,
                },
                peer: MemberId(2),
            });
        }
        let path = all.write_path(ShardId::ROOT, 4, (Instant(100), Instant(900)))?;
        Some([path.arrived, path.evaluated, path.synced, path.committed].map(|at| at.0))
    }

    /// Goal: the path follows the write's own entry, and leaves out a sync that the commit did not wait for.
    #[test]
    fn critical_paths() {
        let turns = [
            (50, [4, 4, 4]),
            (100, [7, 4, 4]),
            (300, [7, 5, 4]),
            (500, [7, 5, 5]),
            (700, [7, 7, 7]),
        ];
        assert_eq!(path("leader", turns), Some([100, 110, 300, 500]));
        let slow_disk = [(100, [5, 4, 4]), (400, [5, 4, 5]), (800, [5, 5, 5])];
        assert_eq!(path("leader", slow_disk), Some([100, 110, 110, 400]));
        let late_entry = [(150, [4, 4, 4]), (250, [5, 4, 4]), (600, [5, 5, 5])];
        assert_eq!(path("follower", late_entry), Some([250, 260, 600, 600]));
        assert_eq!(path("alone", late_entry), Some([100, 260, 600, 600]));
        // A transaction that writes nothing returns an old revision.
        assert_eq!(path("leader", [(100, [5, 5, 5])]), None);
    }

    /// Goal: a long sync shows although later writes have overwritten the note of the entry.
    #[test]
    fn overwritten_notes() {
        let flood = (0..NOTES_MAX).map(|more| (200, [6 + more, 4, 4]));
        let end = [(700, [6 + NOTES_MAX, 5, 4]), (800, [6 + NOTES_MAX, 5, 5])];
        let turns = [(100, [5, 4, 4])].into_iter().chain(flood).chain(end);
        assert_eq!(path("leader", turns), Some([100, 100, 700, 800]));
    }
}
