//! Talking to the other members: entries put to messages and taken off them.
//!
//! Raft names the entries of a message, and their records are attached here: from memory when they are recent,
//! otherwise read from the log's files. Messages with entries to one follower leave in order; everything
//! else overtakes them. What a peer sends is checked before anything believes it.

use std::collections::{BTreeMap, VecDeque};

use super::consensus::IncomingEntries;
use crate::base::limits::{
    LOG_READ_BYTES, RAFT_INFLIGHT_FRAMES_MAX, SEGMENT_SIZE_BYTES, SHARD_STAGED_BYTES_MAX,
};
use crate::base::planted::Defect;
use crate::base::{Incarnation, Index, Instant, MemberId, Term};
use crate::frame::{RecordKind, Records};
use crate::raft::{Append, Body, Message};
use crate::shard::Shard;
use crate::shard::event::{Event, LogRead, Notice, PeerMessage, Refusal};
use crate::shard::requests::origin::Origin;
use crate::shard::state::replay::EntryFacts;
use crate::wal;

/// Staged bytes from which each append has its own upkeep, so that a follower that catches up begins its commit early.
const QUEUED_BYTES_MAX: u64 = 256 << 10;

/// Followers that wait for entries outside memory.
#[derive(Debug, Default)]
pub(crate) struct Sending {
    lagging: BTreeMap<MemberId, Lagging>,
}

/// Messages that wait for entries from the log's files.
#[derive(Debug, Default)]
struct Lagging {
    /// At most [`RAFT_INFLIGHT_FRAMES_MAX`] and one.
    messages: VecDeque<Message>,
    /// Records of the first message that were found so far.
    found: Vec<Records>,
    /// The index that is being read.
    reading: Option<Index>,
    /// Size of the next read.
    read_bytes: u64,
}

impl Lagging {
    fn found_count(&self) -> u64 {
        self.found.iter().map(|batch| batch.count() as u64).sum()
    }
}

impl Sending {
    pub(crate) fn has_lagging(&self) -> bool {
        !self.lagging.is_empty()
    }

    /// Nothing that waits is sent any more.
    pub(crate) fn clear(&mut self) {
        self.lagging.clear();
    }

    /// Nothing that waits for one follower is sent any more: the log has it not.
    pub(crate) fn forget(&mut self, to: MemberId) {
        self.lagging.remove(&to);
    }
}

impl Shard {
    /// Sends what raft says, its entries attached.
    pub(in crate::shard) fn send_raft(&mut self, to: MemberId, message: Message) {
        let Body::Append(append) = &message.body else {
            if matches!(message.body, Body::VoteResponse(vote) if vote.granted && !vote.pre) {
                self.report_to_candidate(to);
            }
            self.push_raft(to, message, Vec::new());
            return;
        };
        self.counts.appends_sent += 1;
        if append.entries.is_empty() {
            self.push_raft(to, message, Vec::new());
            return;
        }
        if append.probe {
            // Raft starts over: what was to be sent before that is not wanted any more.
            self.group.sending.forget(to);
        }
        let waits = self.group.sending.lagging.contains_key(&to);
        let (first, log) = (append.prev.index.next(), &mut self.storage.log);
        match (!waits).then(|| log.recent(first, append.last())).flatten() {
            Some(records) => self.push_raft(to, message, records),
            None => {
                let lagging = self.group.sending.lagging.entry(to).or_default();
                // More is not in raft's window. What is left out is found missing, and sent again.
                if lagging.messages.len() <= RAFT_INFLIGHT_FRAMES_MAX {
                    lagging.messages.push_back(message);
                }
            }
        }
    }

    fn push_raft(&mut self, to: MemberId, message: Message, records: Vec<Records>) {
        self.group
            .messages
            .push((to, PeerMessage::Raft { message, records }));
    }

    /// Sends what can be sent of what lags, and asks for what must be read.
    #[cold]
    pub(in crate::shard) fn send_lagging(&mut self, reads: &mut Vec<LogRead>) {
        for (to, mut lagging) in std::mem::take(&mut self.group.sending.lagging) {
            while let Some(message) = lagging.messages.front() {
                let Body::Append(append) = &message.body else {
                    unreachable!("only messages with entries wait for them");
                };
                let records = if lagging.found_count() == append.entries.count() {
                    Some(std::mem::take(&mut lagging.found))
                } else if lagging.reading.is_none() {
                    self.storage
                        .log
                        .recent(append.prev.index.next(), append.last())
                } else {
                    None
                };
                let Some(records) = records else {
                    break;
                };
                lagging.found.clear();
                let mut message = lagging.messages.pop_front().expect("just seen");
                // A commit notice may have overtaken this append, which then replaces it.
                if let Body::Append(append) = &mut message.body
                    && message.term == self.raft.term()
                {
                    append.commit = self.raft.commit();
                }
                self.push_raft(to, message, records);
            }
            let Some(message) = lagging.messages.front() else {
                continue;
            };
            if lagging.reading.is_none() {
                let Body::Append(append) = &message.body else {
                    unreachable!("only messages with entries wait for them");
                };
                let index = Index(append.prev.index.0 + 1 + lagging.found_count());
                // What is not on disk yet will be soon.
                let durable = index <= self.storage.log.durable_index();
                let location = self.storage.log.locate(index);
                if durable && location.is_none() {
                    // It was released: raft learns that nothing came, and asks for a checkpoint.
                    continue;
                }
                if let Some(location) = location.filter(|_| durable) {
                    lagging.reading = Some(index);
                    lagging.read_bytes = lagging.read_bytes.max(LOG_READ_BYTES);
                    let mut size_bytes = lagging.read_bytes;
                    // After a read without a result, the sizes grow up to a whole segment.
                    if size_bytes == LOG_READ_BYTES {
                        size_bytes =
                            size_bytes.min(self.storage.log.extent(location, append.last()));
                    }
                    reads.push(LogRead {
                        to,
                        index,
                        location,
                        size_bytes,
                    });
                }
            }
            self.raft.log_read_in_progress(to);
            self.group.sending.lagging.insert(to, lagging);
        }
    }

    /// A part of the log was read: takes the records that are looked for.
    pub(in crate::shard) fn log_read(&mut self, read: &LogRead, bytes: &[u8]) {
        let Some(lagging) = self.group.sending.lagging.get_mut(&read.to) else {
            return;
        };
        if lagging.reading != Some(read.index) {
            return;
        }
        lagging.reading = None;
        let Some(Body::Append(append)) = lagging.messages.front().map(|message| &message.body)
        else {
            return;
        };
        let last = append.last();
        let mut next = Index(append.prev.index.0 + 1 + lagging.found_count());
        let (before, mut found) = (next, Vec::new());
        for record in wal::entries(bytes) {
            // An index that was cut off and written again has the present term in its last record only.
            let present = self.raft.log().term_at(next) == Some(record.header.term);
            if record.header.index == next && present && next <= last {
                found.push(record);
                next = next.next();
            }
            if next > last {
                break;
            }
        }
        lagging.found.extend(Records::copied(&found));
        // The rest of the segment was read, twice or more if that failed, and what must be there is not.
        if next == before && read.size_bytes >= SEGMENT_SIZE_BYTES {
            // Unless it was released, or cut off and written again, meanwhile.
            if self.storage.log.locate(read.index) == Some(read.location) {
                self.log_unreadable(read);
            }
            return;
        }
        // An entry may be larger than what was asked for.
        lagging.read_bytes = if next == before {
            (2 * lagging.read_bytes).min(SEGMENT_SIZE_BYTES)
        } else {
            LOG_READ_BYTES
        };
    }

    /// An entry that a follower needs cannot be had from the log: a checkpoint takes the place of the damaged part,
    /// here and there.
    fn log_unreadable(&mut self, read: &LogRead) {
        let (to, index) = (read.to, read.index);
        self.notices.push(Notice::LogUnreadable { to, index });
        self.storage.checkpoints.log_unreadable(index);
        self.damage_found();
        self.group.sending.forget(to);
        self.raft.log_unreadable(to, index, &mut self.outputs);
    }

    /// Takes a forward, its response, or an append of the known leader without the upkeep of [`Shard::handle`], and returns any
    /// other event. The driver must hand in another event in the same turn. The messages of a turn then share one upkeep, one
    /// append and one commit of the log.
    pub fn queue_message<'e>(&mut self, event: Event<'e>, now: Instant) -> Option<Event<'e>> {
        match event {
            Event::Peer {
                from,
                incarnation,
                level,
                message,
            } if self.may_queue(from, &message) && !self.is_fenced() => {
                self.requests.pending.now = now;
                self.note_level(from, incarnation, level);
                self.take_peer_message(from, incarnation, message, now);
                None
            }
            event => Some(event),
        }
    }

    fn may_queue(&self, from: MemberId, message: &PeerMessage) -> bool {
        match message {
            PeerMessage::Forward { .. } | PeerMessage::Forwarded { .. } => true,
            PeerMessage::Raft {
                message:
                    Message {
                        term,
                        body: Body::Append(append),
                        ..
                    },
                ..
            } => {
                (self.raft.leader(), self.raft.term()) == (Some(from), *term)
                    && self.storage.log.staged_bytes()
                        + append.entries.size_bytes.min(QUEUED_BYTES_MAX)
                        < QUEUED_BYTES_MAX
            }
            _ => false,
        }
    }

    /// Another member said something.
    pub(in crate::shard) fn take_peer_message(
        &mut self,
        from: MemberId,
        incarnation: Incarnation,
        message: PeerMessage,
        now: Instant,
    ) {
        self.group.held.received(from, &message, now);
        // Consensus looks for itself, and answers.
        let is_raft = matches!(message, PeerMessage::Raft { .. });
        if !is_raft && !self.accepts_from(from, incarnation) {
            if let PeerMessage::Forward { request, .. } = message {
                // Its directory may be on its way to the disk here: it may ask again.
                let origin = Origin::Member {
                    member: from,
                    request,
                    term: None,
                };
                self.refuse(origin, Refusal::LeaderChanged);
            }
            return;
        }
        match message {
            PeerMessage::Raft { message, records } => self.take_raft(from, message, records, now),
            PeerMessage::Forward {
                request,
                patience,
                term,
                user,
                body,
            } => {
                let origin = Origin::Member {
                    member: from,
                    request,
                    term,
                };
                self.group.pace.note_forward(from, now);
                self.take_forward(origin, now + patience, user, body);
            }
            PeerMessage::ForwardsOverdue(range) => self.close_forwards(from, range),
            PeerMessage::ForwardsClosed { range, index } => self.take_closed(from, range, index),
            PeerMessage::Priority(priority) => self.log_priority(from, priority),
            PeerMessage::Memory(report) => self.note_budget(from, report, now),
            PeerMessage::Late => self.group.pace.note_late(from, now),
            PeerMessage::Forwarded {
                request,
                index,
                header,
                result,
            } => self.take_forwarded(from, request, index, header, result),
            PeerMessage::Introduce(member) => {
                // Scripts promote a learner as soon as it has a name.
                let is_early = self.raft.membership().learners.contains(&from)
                    && !self.raft.is_in_sync(from)
                    && !self.settings.planted.has(Defect::LearnerReadyEarly);
                if member.id == from && self.raft.next_position().is_some() && !is_early {
                    // It says so again until it is known.
                    let _appended = self.introduce(&member);
                }
            }
            PeerMessage::CheckpointOffer {
                term,
                attempt,
                id,
                size_bytes,
            } => self.take_checkpoint_offer(from, term, attempt, (id, size_bytes)),
            PeerMessage::CheckpointBlock {
                term, id, block, ..
            } => self.take_checkpoint_block(from, term, id, block),
            PeerMessage::CheckpointPosition {
                term,
                attempt,
                position,
            } => self.take_checkpoint_position(from, term, attempt, position, now),
        }
    }

    /// Whether this member speaks from the directory that consensus accepts messages of that member from. That its connection was let in says
    /// less: a directory that is not known, or says of itself that the group has agreed on it, is let in too.
    pub(crate) fn accepts_from(&self, member: MemberId, incarnation: Incarnation) -> bool {
        !self.state.cluster.is_removed(member) && self.raft.accepts_from(member, incarnation)
    }

    fn take_raft(&mut self, from: MemberId, message: Message, records: Vec<Records>, now: Instant) {
        if self.raft.leader() == Some(from) {
            self.requests.forwards.leader_heard();
        }
        let incoming = match &message.body {
            Body::Append(append) => {
                self.counts.appends_received += 1;
                // A member that stops would never come to rest. What it does not take it does not acknowledge.
                let has_room = self.has_room_for_entries() && self.has_keys();
                if !append.entries.is_empty() && (self.stopping || !has_room) {
                    // The leader sends them again when it hears nothing.
                    return;
                }
                // An honest leader sends no more than there is room for by now.
                let all = records.iter().flat_map(Records::iter);
                if !self
                    .storage
                    .log
                    .has_room_for(all.map(|record| record.bytes.len()))
                {
                    return;
                }
                let size_bytes: usize = records.iter().map(|batch| batch.bytes().len()).sum();
                if size_bytes > 0 && !self.storage.has_room_for_entries(size_bytes as u64) {
                    return;
                }
                match check_records(append, message.term, self.raft.id(), records) {
                    Some(incoming) => incoming,
                    None => return,
                }
            }
            _ => IncomingEntries::default(),
        };
        let is_round_trip = matches!(message.body, Body::HeartbeatResponse(_));
        if message.body == Body::TimeoutNow {
            self.delays.forget(from);
        }
        self.raft.step(from, message, now, &mut self.outputs);
        self.follow_raft(incoming);
        if self.awaits_reports() {
            self.tick_budgets(now);
        }
        self.delays.note_message(&self.raft, from, now);
        if is_round_trip {
            self.delays.note_heartbeat_response(&self.raft, now);
        }
    }

    /// Frees the recent entries that all members have, and those for which the budget has no room.
    pub(in crate::shard) fn release_recent(&mut self) {
        let members = self.raft.membership().members();
        let matched = members.filter_map(|member| Some(self.raft.progress(member)?.matched));
        let committed = self.raft.commit();
        self.storage
            .log
            .release_recent(matched.fold(committed, Index::min), committed);
    }

    /// Whether the leader's entries may come: neither the disk nor the apply is far behind.
    pub(in crate::shard) fn has_room_for_entries(&self) -> bool {
        self.storage.log.staged_bytes() < SHARD_STAGED_BYTES_MAX / 2
            && self.state.applier.rebuilt_bytes() < SHARD_STAGED_BYTES_MAX
    }
}

/// Checks that `batches` are the entries that an append names and nothing else, each with a valid archive.
fn check_records(
    append: &Append,
    term: Term,
    own: MemberId,
    batches: Vec<Records>,
) -> Option<IncomingEntries> {
    let count: usize = batches.iter().map(Records::count).sum();
    if !append.is_well_formed(term) || append.entries.count() != count as u64 {
        return None;
    }
    let terms = append.entries.runs.iter().flat_map(|run| {
        std::iter::repeat_n(run.term, usize::try_from(run.count).unwrap_or(usize::MAX))
    });
    let (mut index, mut notable) = (append.prev.index, VecDeque::new());
    for (term, record) in terms.zip(batches.iter().flat_map(Records::iter)) {
        index = index.next();
        let header = record.header;
        if (header.kind, header.term, header.index) != (RecordKind::Entry, term, index) {
            return None;
        }
        let mut facts = EntryFacts::check(&record).ok()?;
        facts.forward.take_if(|forward| forward.member != own);
        if facts.forward.is_some() || !facts.changes.is_empty() || facts.saved_bytes > 0 {
            notable.push_back((index, facts));
        }
    }
    Some(IncomingEntries { batches, notable })
}
