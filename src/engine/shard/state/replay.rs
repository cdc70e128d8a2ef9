//! From the log's records back to the state: apply(log), in slices.
//!
//! Recovery hands on what the log holds, one record at a time; a record is checked when it comes and
//! applied when there is time, so a restart never works longer than a slice at once.

use super::State;
use super::cluster::ClusterChange;
use super::entry::{ArchivedEntryBody, EntryBody, ForwardId};
use super::migration::Migration;
use crate::base::limits::SLICE_STEPS_MAX;
use crate::base::planted::Planted;
use crate::base::{FeatureLevel, HardState, Index, Instant, MemberId, Term};
use crate::checkpoint::{Restored, Source};
use crate::frame::{self, AccessError, Record, RecordHeader, Records};
use crate::keyspace::Keyspace;
use crate::keyspace::auth::AuthTable;
use crate::keyspace::steps::Steps;
use crate::keyspace::value::difference::saved_bytes;
use crate::raft::{LogTerms, Membership, Position};
use crate::shard::event::UnknownRow;
use crate::shard::memory::heap::{HeapEffects, HeapUsage};
use crate::shard::memory::thresholds::Thresholds;
use crate::shard::storage::checkpoints::CheckpointSummary;
use crate::shard::workers::{WorkerJob, WorkerResult, offloaded_bytes_max};
use crate::wal;

/// State and position of a log that was replayed to its end.
#[derive(Default)]
pub struct Replayed {
    /// Committed up to the recovered commit index.
    pub(crate) state: State,
    /// Term of each entry.
    pub(crate) terms: LogTerms,
    /// Term, vote and commit index.
    pub(crate) hard_state: HardState,
    /// Checkpoint that the replay began with.
    pub(crate) checkpoint: Option<CheckpointSummary>,
}

impl Replayed {
    /// Revision that readers see.
    #[must_use]
    pub fn committed_revision(&self) -> i64 {
        self.state.keyspace.committed_revision()
    }

    /// Returns the committed state of the migration.
    #[must_use]
    pub fn migration(&self) -> Migration {
        self.state.cluster.migration()
    }

    /// Returns the feature level at the end of the log.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.state.cluster.feature_level_at_head()
    }

    /// Returns the feature level at the end of the log, if a downgrade is enabled there.
    #[must_use]
    pub fn downgrade_level(&self) -> Option<FeatureLevel> {
        let cluster = &self.state.cluster;
        cluster
            .is_downgraded_at_head()
            .then(|| cluster.feature_level_at_head())
    }

    /// Returns the keyspace.
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.state.keyspace
    }

    /// Returns the users and roles at the end of the log.
    #[must_use]
    pub fn auth(&self) -> &AuthTable {
        self.state.cluster.auth_at_head()
    }

    /// Returns the position of the last entry.
    #[must_use]
    pub fn position(&self) -> Position {
        Position {
            term: self.terms.last_term(),
            index: self.terms.last_index(),
        }
    }

    /// Returns the entry whose difference did not give its value. The keys are those before it.
    #[must_use]
    pub fn failed_entry(&self) -> Option<Position> {
        let index = self.state.keyspace.failed_index()?;
        let term = self.terms.term_at(index).expect("the entry is in the log");
        Some(Position { term, index })
    }

    /// Returns the membership at the end of the log.
    #[must_use]
    pub fn membership(&self) -> Membership {
        self.state.cluster.membership_at_head()
    }

    /// State of a checkpoint, with which a replay of the log after it begins. `source` is where its file comes from.
    ///
    /// # Errors
    /// [`UnknownRow`]: another version of the program wrote it.
    pub fn from_checkpoint(restored: Restored, source: Source) -> Result<Replayed, UnknownRow> {
        let Restored {
            origin,
            rows,
            keyspace,
            size_bytes,
            ..
        } = restored;
        let id = origin.id();
        Ok(Replayed {
            state: State::restore(id.index, keyspace, &rows)?,
            terms: LogTerms::after(Position {
                term: id.term,
                index: id.index,
            }),
            checkpoint: Some(CheckpointSummary {
                id,
                size_bytes,
                source,
            }),
            ..Replayed::default()
        })
    }

    /// Returns the position from which the log's recovery continues behind this checkpoint
    /// ([`wal::Recovery::after_checkpoint`]). `led_to` is how far the log once led.
    #[must_use]
    pub fn recovers_after(&self, led_to: Index) -> Option<wal::Checkpoint> {
        let checkpoint = self.checkpoint?;
        Some(wal::Checkpoint {
            term: checkpoint.id.term,
            led_to,
        })
    }
}

/// A piece of a log, checked and on its own: it may cross to another core.
#[derive(Debug)]
pub enum Piece {
    /// The entry after the last one.
    Entry(Entry),
    /// Every entry after this index is undone.
    Cut(Index),
    /// Every entry up to this index is committed: what compaction gave up there can be freed now, so
    /// that a restart needs no more memory than the member did before.
    Committed(Index),
}

/// An entry of a log, checked: its archive is one and says what this build knows.
#[derive(Debug)]
pub struct Entry {
    /// Header of its record.
    pub(crate) header: RecordHeader,
    pub(crate) record: Records,
    pub(crate) facts: EntryFacts,
}

/// Content of an entry beside its effects on keys.
#[derive(Debug, Default)]
pub(crate) struct EntryFacts {
    /// Changes of members, alarms and version.
    pub(crate) changes: Vec<ClusterChange>,
    /// Name of its write, if a member forwarded that.
    pub(crate) forward: Option<ForwardId>,
    /// Bytes by which it grows when its differences are rebuilt.
    pub(crate) saved_bytes: u64,
}

impl Entry {
    /// Checks the archive of a record, which is copied.
    ///
    /// # Errors
    /// When it is not one, or says something this build does not know.
    pub fn copied(record: &Record<'_>) -> Result<Entry, AccessError> {
        Ok(Entry {
            header: record.header,
            facts: EntryFacts::check(record)?,
            record: Records::copied(&[*record]).expect("there is a record"),
        })
    }

    fn rebuilt_bytes(&self) -> u64 {
        self.header.record_size_bytes() as u64 + self.facts.saved_bytes
    }
}

impl EntryFacts {
    /// Checks that the archive of a record is valid, and says only what this build knows.
    pub(crate) fn check(record: &Record<'_>) -> Result<EntryFacts, AccessError> {
        let unknown = AccessError {
            length: record.body.len(),
        };
        let mut facts = EntryFacts::default();
        match frame::access::<EntryBody>(record.body)? {
            ArchivedEntryBody::Noop => {}
            ArchivedEntryBody::Effects(effects) => {
                facts.saved_bytes = saved_bytes(effects).ok_or(unknown)?;
            }
            ArchivedEntryBody::Cluster(effects) => {
                for effect in effects.iter() {
                    facts
                        .changes
                        .push(ClusterChange::try_from(effect).map_err(|_| unknown)?);
                }
            }
            ArchivedEntryBody::Forwarded(forwarded) => {
                facts.saved_bytes = saved_bytes(&forwarded.effects).ok_or(unknown)?;
                facts.forward = Some(ForwardId {
                    member: MemberId(forwarded.member.to_native()),
                    number: forwarded.number.to_native(),
                    term: record.header.term,
                });
            }
        }
        Ok(facts)
    }
}

impl Piece {
    /// Returns the size that an entry would have with whole values, and zero for other pieces.
    #[must_use]
    pub fn rebuilt_bytes(&self) -> u64 {
        match self {
            Piece::Entry(entry) => entry.rebuilt_bytes(),
            Piece::Cut(_) | Piece::Committed(_) => 0,
        }
    }

    /// Checks what recovery hands on; `None` for what says nothing about the state.
    ///
    /// # Errors
    /// When an entry's archive is not one, or says something this build does not know.
    pub fn new(recovered: wal::Replayed<'_>) -> Result<Option<Piece>, AccessError> {
        Ok(match recovered {
            wal::Replayed::Entry(record) => Some(Piece::Entry(Entry::copied(&record)?)),
            wal::Replayed::Cut { after } => Some(Piece::Cut(after)),
            wal::Replayed::Committed(index) => Some(Piece::Committed(index)),
            wal::Replayed::Checkpoint { .. } => None,
        })
    }
}

/// A replay under way.
#[derive(Default)]
pub struct Replayer {
    replayed: Replayed,
    /// Term of the checkpoint, until the log commits an entry after it.
    unproven_after: Option<Term>,
    /// Jobs for workers. The caller must hand in all of their results before the replay ends.
    pub jobs: Vec<WorkerJob>,
}

impl Replayer {
    /// Makes it wrong on purpose.
    pub fn plant(&mut self, planted: Planted) {
        self.replayed.state.keyspace.plant(planted);
    }

    /// A replay of the log after a checkpoint.
    #[must_use]
    pub fn after(checkpoint: Replayed) -> Replayer {
        Replayer {
            unproven_after: Some(checkpoint.terms.last_term()),
            replayed: checkpoint,
            jobs: Vec::new(),
        }
    }

    /// Leaves packing to workers, as far as this memory budget allows: see [`Replayer::jobs`].
    pub fn offload(&mut self, budget_bytes: u64) {
        let keyspace = &mut self.replayed.state.keyspace;
        keyspace.offload_packing(offloaded_bytes_max(budget_bytes));
    }

    pub fn job_done(&mut self, result: WorkerResult) {
        if let WorkerResult::Packed(batch) = result {
            let keyspace = &mut self.replayed.state.keyspace;
            keyspace.accept_packed(batch, &mut Steps::new(SLICE_STEPS_MAX));
        }
    }

    /// Returns the newest membership among the entries so far.
    #[must_use]
    pub fn membership(&self) -> Membership {
        self.replayed.state.cluster.membership_at_head()
    }

    /// Takes pieces, in the order of the log.
    ///
    /// # Panics
    /// When an entry is not the one after the last: recovery hands on entries without gaps.
    pub fn take(&mut self, pieces: impl IntoIterator<Item = Piece>) {
        let Replayed { state, terms, .. } = &mut self.replayed;
        for piece in pieces {
            match piece {
                Piece::Committed(index) => {
                    self.unproven_after = None;
                    state.commit(index);
                    // The floor may have moved.
                    state.reclaiming = true;
                }
                Piece::Cut(after) => {
                    terms.truncate(after);
                    state.truncate(after);
                }
                Piece::Entry(entry) => {
                    let RecordHeader { term, index, .. } = entry.header;
                    let appended = terms.append(term, entry.rebuilt_bytes());
                    assert_eq!(appended, index, "recovery hands on entries without gaps");
                    state.change_cluster(index, entry.facts.changes);
                    // A cut that ends the failure also removes this entry.
                    if state.keyspace.failed_index().is_none() {
                        state.applier.push(entry.record);
                        state.applier.note_saved(index, entry.facts.saved_bytes);
                    }
                }
            }
        }
    }

    /// Applies for what is left of the slice. Returns whether the replay can take more pieces: all entries are applied, must
    /// wait or follow a failed one, and their garbage is freed or packed.
    pub fn run(&mut self, steps: &mut Steps) -> bool {
        let must_wait = self.may_be_void();
        let state = &mut self.replayed.state;
        let applied = must_wait || state.apply_unless_failed(steps);
        if state.reclaiming {
            state.reclaim(steps);
        }
        state.pack(steps, &mut self.jobs);
        applied && !state.reclaiming && !state.keyspace.has_packing()
    }

    /// Returns whether the entries after the checkpoint may belong to another state, and be cut off later in the log.
    ///
    /// Recovery notices such entries by the entry at the checkpoint's index, which may be recycled or damaged, or by a
    /// lower term. A higher term proves nothing, so those entries wait for a commit, a cut or the end of the log.
    fn may_be_void(&self) -> bool {
        let last_term = self.replayed.terms.last_term();
        self.unproven_after.is_some_and(|term| last_term > term)
    }

    /// Returns [`Keyspace::freed_bytes`](crate::keyspace::Keyspace::freed_bytes).
    #[must_use]
    pub fn freed_bytes(&self) -> u64 {
        self.replayed.state.keyspace.freed_bytes()
    }

    /// Takes a measurement of the heap: a replay makes the same holes as the writes did, and needs the same packing.
    /// [`Replayer::run`] completes both before it asks for more entries.
    pub fn heap_measured(
        &mut self,
        usage: HeapUsage,
        budget_bytes: u64,
        now: Instant,
    ) -> HeapEffects {
        let state = &mut self.replayed.state;
        let effects = state
            .heap
            .measured(usage, &state.keyspace, budget_bytes, now);
        state.reclaiming |= effects.has_pass;
        if state.may_pack() {
            let memory = Thresholds::of(budget_bytes).with_use(usage.used_bytes);
            state.keyspace.note_memory(memory);
        }
        effects
    }

    /// The end of the log: what it had committed is shown again.
    ///
    /// # Panics
    /// If [`Replayer::run`] has work left.
    #[must_use]
    pub fn finish(self, hard_state: HardState) -> Replayed {
        let has_waited = self.may_be_void();
        let mut replayed = self.replayed;
        replayed.state.keyspace.offload_packing(0);
        // The limit of uncommitted entries bounds this work.
        while has_waited
            && !replayed
                .state
                .apply_unless_failed(&mut Steps::new(SLICE_STEPS_MAX))
        {}
        assert!(
            !replayed.state.applier.has_work() || replayed.failed_entry().is_some(),
            "replay everything first"
        );
        // The log's own commit index may lag behind a checkpoint, which holds only what is committed.
        let mut hard_state = HardState {
            commit: hard_state
                .commit
                .max(replayed.state.keyspace.committed_index()),
            ..hard_state
        };
        // Nor may it know the term of an entry that a leader sent; then it gave no vote in that term.
        if replayed.terms.last_term() > hard_state.term {
            hard_state.term = replayed.terms.last_term();
            hard_state.vote = None;
        }
        replayed.state.commit(hard_state.commit);
        replayed.hard_state = hard_state;
        replayed
    }
}

impl State {
    /// Applies like [`State::apply`]. Returns whether nothing more can be applied.
    fn apply_unless_failed(&mut self, steps: &mut Steps) -> bool {
        self.apply(steps) || self.keyspace.failed_index().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Encoder;
    use crate::keyspace::write::effects::Effect;

    /// Returns an entry that grants a lease with the id of its term.
    fn entry(term: u64, index: u64) -> Piece {
        let grant = Effect::GrantLease {
            id: term.cast_signed(),
            ttl_seconds: 5,
        };
        let (body, mut buffer) = (EntryBody::Effects(vec![grant]), bytes::BytesMut::new());
        let encoded = Encoder::new(u64::MAX).entry(Term(term), Index(index), &body, &mut buffer);
        encoded.expect("a small entry");
        Piece::Entry(Entry::copied(&Record::trusted(&buffer)).expect("an archive"))
    }

    /// Returns the applied index after these pieces.
    fn replay(replayer: &mut Replayer, pieces: impl IntoIterator<Item = Piece>) -> u64 {
        replayer.take(pieces);
        while !replayer.run(&mut Steps::new(SLICE_STEPS_MAX)) {}
        replayer.replayed.state.keyspace.applied_index().0
    }

    fn after_checkpoint() -> Replayer {
        let mut replayer = Replayer::default();
        replay(&mut replayer, [entry(1, 1), Piece::Committed(Index(1))]);
        Replayer::after(replayer.finish(HardState::default()))
    }

    /// Goal: an entry of a higher term behind a checkpoint is never applied if the log cuts it off later.
    #[test]
    fn void_entries_of_a_higher_term() {
        let mut replayer = after_checkpoint();
        assert_eq!(replay(&mut replayer, [entry(2, 2)]), 1);
        assert_eq!(
            replay(&mut replayer, [Piece::Cut(Index(1)), entry(3, 2)]),
            1
        );
        let rest = [Piece::Committed(Index(2)), entry(4, 3)];
        assert_eq!(replay(&mut replayer, rest), 3);
        assert_eq!(replayer.replayed.state.keyspace.tally().leases_granted, 3);
    }

    /// Goal: entries that still wait at the end of the log are applied.
    #[test]
    fn uncommitted_entries_of_a_higher_term() {
        let mut replayer = after_checkpoint();
        replay(&mut replayer, [entry(2, 2), entry(3, 3)]);
        let replayed = replayer.finish(HardState::default());
        assert_eq!(replayed.state.keyspace.applied_index(), Index(3));
    }
}
