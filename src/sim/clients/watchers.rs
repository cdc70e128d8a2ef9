//! Clients that watch, and the watches of each member's process.
//!
//! What a watch gets is decided by the product: [`WatchCursor`] by its position, [`Feed`] reads new changes, and the shard
//! answers questions for older ones. As between the cores of a server, answers and batches arrive late and in any order,
//! and batches get lost. Clients read slowly, leave, and resume at any member behind the last revision that they were told.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::limits::CHANGES_BYTES_MAX;
use kontiki_engine::keyspace::read::events::{ChangedKeys, Event, EventsCompacted};
use kontiki_engine::keyspace::reclaim::compact::Pin;
use kontiki_engine::keyspace::request::KeyRange;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::event::{
    Answer, Caller, ChangesRequest, ClientRequest, Event as ShardEvent, Response, Ticket,
};
use kontiki_engine::shard::feed::{Batch, Feed, KeyPosition};
use kontiki_engine::shard::watch::{Delivery, State, WatchCursor};

use super::workload;
use crate::checker::Verdict;
use crate::checker::model::Model;
use crate::checker::watches::Watched;
use crate::clock::Moment;
use crate::cluster::{Cluster, Next, Phase};
use crate::conditions::Conditions;
use crate::dice::Dice;
use crate::member::Process;
use crate::trace::What;

/// Core of the tickets of watches.
pub(crate) const WATCH_CORE: u32 = 2;
/// Number of clients.
const CLIENTS: usize = 4;
/// Mean time between two actions of clients.
const ACTION_INTERVAL: Duration = Duration::from_millis(150);
/// Longest time in which a client reads nothing.
const SLOW_MAX: Duration = Duration::from_secs(2);
/// Unread responses from which on a client counts as slow.
const UNREAD_MAX: usize = 3;
/// Time limit of a question. There is always an answer before.
const PATIENCE: Duration = Duration::from_secs(60);

/// Clients that watch.
pub(crate) struct Watchers {
    clients: Vec<Client>,
    dice: Dice,
    /// Number of different keys.
    keys: u64,
    /// Mean time from a shard to the watches of its member.
    delay: Duration,
    batches_lost_per_million: u64,
    /// Limit of an answer, and half of that of a batch. Small ones split the revisions of transactions.
    answer_bytes_max: usize,
    last_number: u32,
    /// Revision up to which every client must have everything at the end.
    last_revision: i64,
}

struct Client {
    watched: Watched,
    stream: Option<Stream>,
    /// Responses on their way.
    unread: VecDeque<Sent>,
    /// End of the time in which the client reads nothing.
    slow_until: Moment,
}

/// Open stream with one watch.
#[derive(Clone, Copy)]
struct Stream {
    member: usize,
    life: u32,
    number: u32,
}

/// Response of a watch.
enum Sent {
    Created {
        revision: i64,
    },
    /// Without events if it only reports progress.
    Events {
        revision: i64,
        events: Vec<Event>,
    },
    Compacted {
        floor: i64,
    },
    /// The stream ends inside a response.
    Interrupted,
}

/// Watches of one process, with what is on its way to them.
#[derive(Default)]
pub(crate) struct Hub {
    feed: Feed,
    answers: VecDeque<Answer>,
    batches: VecDeque<Batch>,
    watches: BTreeMap<u32, Watch>,
    wants_previous: bool,
    /// Live watches have all changes below this revision.
    position: i64,
    keys: KeyPosition,
    /// Newest revision that the shard has told.
    revision: i64,
    /// Watches with a question for the shard.
    asking: Vec<u32>,
    /// Watches whose question was refused; they ask again later.
    refused: Vec<u32>,
    is_planned: bool,
}

struct Watch {
    client: usize,
    cursor: WatchCursor,
    /// Events of a response that lacks pieces.
    pieces: Vec<Event>,
    /// `None` while the watch is live, and after its client has lagged.
    pin: Option<Pin>,
}

impl Watchers {
    pub(crate) fn new(mut dice: Dice, conditions: &Conditions) -> Watchers {
        let keys = conditions.keys;
        let client = |dice: &mut Dice| Client {
            watched: Watched::new(range(dice, keys), dice.below(2) == 0, 0),
            stream: None,
            unread: VecDeque::new(),
            slow_until: Moment(0),
        };
        Watchers {
            clients: (0..CLIENTS).map(|_| client(&mut dice)).collect(),
            keys,
            delay: Duration::from_micros([50, 1_000, 20_000][dice.place(3)]),
            batches_lost_per_million: [0, 10_000, 200_000][dice.place(3)],
            answer_bytes_max: [300, 1_000, CHANGES_BYTES_MAX][dice.place(3)],
            last_number: 0,
            last_revision: 0,
            dice,
        }
    }
}

/// Draws one key, an interval, or all keys.
fn range(dice: &mut Dice, keys: u64) -> KeyRange {
    let from = dice.below(keys);
    let (key, range_end) = match dice.below(3) {
        0 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        1 => (workload::key(from), Bytes::new()),
        _ => (
            workload::key(from),
            workload::key(from + dice.between(1, keys)),
        ),
    };
    KeyRange { key, range_end }
}

impl Client {
    fn is_slow(&self) -> bool {
        self.unread.len() >= UNREAD_MAX
    }

    fn send(&mut self, cursor: &WatchCursor, mut events: Vec<Event>) {
        if !self.watched.with_previous() {
            events.iter_mut().for_each(|event| event.prev_kv = None);
        }
        let main = |event: &Event| event.revision.main;
        for events in events.chunk_by(|one, next| cursor.shares_response(main(one), main(next))) {
            let revision = cursor.header_revision(main(&events[events.len() - 1]));
            let events = events.to_vec();
            self.unread.push_back(Sent::Events { revision, events });
        }
    }
}

impl Hub {
    /// Begins a turn of the shard, as the node does.
    pub(crate) fn begin_turn(&mut self, shard: &Shard) {
        self.feed.begin_turn(shard, !self.watches.is_empty());
    }

    /// Returns whether committed changes are left for another turn.
    pub(crate) fn has_more(&self) -> bool {
        self.feed.has_more
    }

    fn has_work(&self) -> bool {
        !(self.answers.is_empty() && self.batches.is_empty() && self.asking.is_empty())
    }

    fn add(&mut self, number: u32, watch: Watch, clients: &[Client]) {
        self.watches.insert(number, watch);
        self.asking.push(number);
        self.count_previous(clients);
    }

    fn remove(&mut self, number: u32, clients: &[Client]) {
        self.watches.remove(&number);
        self.count_previous(clients);
    }

    fn count_previous(&mut self, clients: &[Client]) {
        let mut watches = self.watches.values();
        self.wants_previous = watches.any(|watch| clients[watch.client].watched.with_previous());
    }

    fn take_answer(&mut self, answer: Answer, clients: &mut [Client]) {
        let number = answer.ticket.request;
        let Ok(Response::Changes(changes)) = answer.result else {
            return self.refused.push(number);
        };
        self.revision = self.revision.max(answer.header.revision);
        let Some(watch) = self.watches.get_mut(&number) else {
            return;
        };
        let client = &mut clients[watch.client];
        let floor = changes.floor;
        if watch.pin.is_some() || watch.cursor.state() == State::Creating {
            watch.pin.clone_from(&changes.pin);
        }
        let taken = if watch.cursor.state() == State::Creating {
            let revision = self.revision;
            client.unread.push_back(Sent::Created { revision });
            watch.cursor.begin(revision, floor)
        } else {
            let measure = || changes.events.iter().map(Event::size_bytes).sum();
            match watch.cursor.take_answer(&changes, measure) {
                Delivery::Nothing => {}
                Delivery::First { .. } | Delivery::Further { is_last: false } => {
                    watch.pieces.extend(changes.events);
                }
                Delivery::Whole | Delivery::Further { is_last: true } => {
                    watch.pieces.extend(changes.events);
                    client.send(&watch.cursor, std::mem::take(&mut watch.pieces));
                }
                Delivery::Broken => {
                    client.unread.push_back(Sent::Interrupted);
                    return self.remove(number, clients);
                }
            }
            watch.cursor.stay_above(floor)
        };
        match taken {
            Ok(()) => {
                let revision = answer.header.revision;
                let position = self.keys.joins_at(self.position);
                let state = watch.cursor.go_on(revision, position, client.is_slow());
                match state {
                    State::Reading => self.asking.push(number),
                    State::Live => watch.pin = None,
                    State::Creating | State::Behind => {}
                }
            }
            Err(EventsCompacted { floor }) => {
                client.unread.push_back(Sent::Compacted { floor });
                self.remove(number, clients);
            }
        }
    }

    /// Hands a batch to the live watches. Returns how many had missed one before.
    fn take_batch(&mut self, batch: &Batch, clients: &mut [Client]) -> u64 {
        self.revision = self.revision.max(batch.header.revision);
        let (position, gap_end) = (self.position, self.keys.gap_end(batch));
        if let Some(keys) = &batch.keys {
            self.keys.take(batch.from, keys);
        }
        let mut missed = 0;
        for (&number, watch) in &mut self.watches {
            let Watch {
                client,
                cursor,
                pin,
                ..
            } = watch;
            let client = &mut clients[*client];
            let mut keys = batch.keys.iter().flat_map(ChangedKeys::iter);
            let has_key = keys.any(|key| client.watched.wants(key));
            if cursor.misses(if has_key { batch.from + 1 } else { gap_end }, position) {
                missed += 1;
                pin.clone_from(&batch.pin);
                cursor.leave(position);
                self.asking.push(number);
            }
            if cursor.state() != State::Live {
                continue;
            }
            let wanted = |event: &&Event| client.watched.wants(&event.kv.key);
            let mut found = batch.events.iter().filter(wanted).peekable();
            if found.peek().is_none() {
                continue;
            }
            let lacks_previous = client.watched.with_previous() && !batch.has_previous;
            if lacks_previous || client.is_slow() {
                pin.clone_from(&batch.pin);
                cursor.leave(position);
                if cursor.go_on(i64::MAX, position, client.is_slow()) == State::Reading {
                    self.asking.push(number);
                }
                continue;
            }
            let events = found.filter(|event| cursor.takes(event.revision.main));
            let events = events.cloned().collect();
            client.send(cursor, events);
        }
        self.position = position.max(gap_end).max(batch.next);
        missed
    }

    /// Tells clients how far they are.
    fn report_progress(&self, clients: &mut [Client]) {
        for watch in self.watches.values() {
            let client = &mut clients[watch.client];
            if let Some(revision) = watch.cursor.progress(self.position)
                && !client.is_slow()
            {
                let events = Vec::new();
                client.unread.push_back(Sent::Events { revision, events });
            }
        }
    }

    /// Lets a watch go on after its client has read everything.
    fn read_on(&mut self, number: u32) {
        if let Some(watch) = self.watches.get_mut(&number)
            && watch.cursor.state() == State::Behind
        {
            watch.cursor.read_on();
            self.asking.push(number);
        }
    }

    /// Returns the question of a watch, unless its client has left.
    fn question(&self, number: u32, watchers: &Watchers) -> Option<ChangesRequest> {
        let watch = self.watches.get(&number)?;
        let watched = &watchers.clients[watch.client].watched;
        let (range, bytes_max) = (watched.range().clone(), watchers.answer_bytes_max);
        Some(
            watch
                .cursor
                .request(range, watched.with_previous(), bytes_max, watch.pin.clone()),
        )
    }
}

impl Cluster {
    /// Sends committed changes to the watches after a turn, as the node does.
    pub(crate) fn feed_watches(&mut self, number: usize) {
        let Some(Process { shard, hub, .. }) = &mut self.members[number].process else {
            return;
        };
        // Short slices split the keys of a transaction into pieces.
        let is_short = self.watchers.dice.below(4) == 0;
        let mut steps = Steps::new(if is_short {
            1
        } else {
            self.conditions.turn_steps
        });
        hub.feed.batch_bytes_max = Some(2 * self.watchers.answer_bytes_max);
        if let Some(batch) = hub.feed.read(shard, hub.wants_previous, &mut steps) {
            let Watchers {
                dice,
                batches_lost_per_million,
                ..
            } = &mut self.watchers;
            if dice.chance(*batches_lost_per_million) {
                hub.feed.was_lost = true;
            } else {
                hub.batches.push_back(batch);
            }
        }
        self.plan_watches(number);
    }

    /// Takes a shard's answer to a watch.
    pub(crate) fn answer_watch(&mut self, number: usize, answer: Answer) {
        if let Some(process) = &mut self.members[number].process {
            process.hub.answers.push_back(answer);
        }
    }

    fn plan_watches(&mut self, number: usize) {
        let member = &mut self.members[number];
        let life = member.life;
        if let Some(Process { hub, .. }) = &mut member.process
            && hub.has_work()
            && !std::mem::replace(&mut hub.is_planned, true)
        {
            let after = self.watchers.dice.around(self.watchers.delay);
            self.plan_in(after, Next::Watches(number, life));
        }
    }

    /// Hands answers and batches to the watches of a process, and their questions to its shard.
    pub(crate) fn serve_watches(&mut self, number: usize, life: u32) -> Verdict {
        let Some(process) = self.process(number, life) else {
            return Ok(());
        };
        let mut hub = std::mem::take(&mut process.hub);
        hub.is_planned = false;
        let Watchers { clients, dice, .. } = &mut self.watchers;
        let mut missed = 0;
        // Batches may arrive right after the look for answers, and then pass an older answer.
        if dice.below(4) > 0 {
            for answer in std::mem::take(&mut hub.answers) {
                hub.take_answer(answer, clients);
            }
        }
        for _ in 0..dice.between(0, hub.batches.len() as u64) {
            if let Some(batch) = hub.batches.pop_front() {
                missed += hub.take_batch(&batch, clients);
            }
        }
        if dice.below(8) == 0 {
            hub.report_progress(clients);
        }
        self.statistics.watches_left_behind += missed;
        let verdict = self.read_responses(number, &mut hub);
        let deadline = self.members[number].clock.read(self.now) + PATIENCE;
        let mut requests = Vec::new();
        for watch in std::mem::take(&mut hub.asking) {
            if let Some(question) = hub.question(watch, &self.watchers) {
                let ticket = Ticket {
                    core: WATCH_CORE,
                    connection: 0,
                    generation: 0,
                    request: watch,
                };
                requests.push(ClientRequest {
                    booked_bytes: None,
                    interest: None,
                    group: 0,
                    caller: Caller::Member,
                    ticket,
                    deadline,
                    request: question.into(),
                });
            }
        }
        if let Some(process) = self.process(number, life) {
            process.hub = hub;
        }
        verdict?;
        if !requests.is_empty() {
            self.hand_in(number, ShardEvent::Requests(&mut requests))?;
        }
        self.plan_watches(number);
        Ok(())
    }

    /// Lets the clients of a member read what it has sent.
    fn read_responses(&mut self, number: usize, hub: &mut Hub) -> Verdict {
        let member = &self.members[number];
        let life = member.life;
        let process = member.process.as_ref();
        let floor = process.map_or(0, |process| process.shard.keyspace().compacted_revision());
        for place in 0..CLIENTS {
            let client = &mut self.watchers.clients[place];
            let here = |stream: &Stream| stream.member == number && stream.life == life;
            let Some(stream) = client.stream.filter(here) else {
                continue;
            };
            if client.slow_until > self.now.after(SLOW_MAX / 2)
                && let Some(watch) = hub.watches.get_mut(&stream.number)
            {
                watch.pin = None;
            }
            if client.slow_until > self.now {
                continue;
            }
            for sent in std::mem::take(&mut client.unread) {
                self.read_response(number, place, sent, floor)?;
            }
            hub.read_on(stream.number);
        }
        Ok(())
    }

    fn read_response(&mut self, number: usize, place: usize, sent: Sent, floor: i64) -> Verdict {
        let client = &mut self.watchers.clients[place];
        let model = self.history.model();
        let line = match sent {
            Sent::Created { revision } => {
                client.watched.begins(revision, model)?;
                return Ok(());
            }
            Sent::Events { revision, events } => {
                self.statistics.watch_events += events.len() as u64;
                client.watched.shows(revision, &events, floor, model)?;
                What::WatchGets {
                    client: place,
                    revision,
                    events: events.len(),
                }
            }
            Sent::Interrupted => {
                client.stream = None;
                return Ok(());
            }
            Sent::Compacted { floor: compacted } => {
                client.watched.ends_compacted(compacted, floor)?;
                self.statistics.watches_compacted += 1;
                // The client reads the keys, and then watches what follows.
                client.watched = Watched::new(
                    client.watched.range().clone(),
                    client.watched.with_previous(),
                    compacted,
                );
                client.stream = None;
                What::WatchCompacted {
                    client: place,
                    floor: compacted,
                }
            }
        };
        self.line(number, line);
        Ok(())
    }

    /// Lets clients leave, begin anew, read nothing for a while, and resume where they have no stream.
    pub(crate) fn move_watchers(&mut self) {
        let after = self.watchers.dice.around(ACTION_INTERVAL);
        self.plan_in(after, Next::Watchers);
        let members = match self.phase {
            Phase::Runbook | Phase::Faults => self.present(),
            Phase::Calm { .. } | Phase::Lasting | Phase::Quiet | Phase::Drain => self.serving(),
        };
        for &member in &members {
            if let Some(process) = &mut self.members[member].process {
                let hub = &mut process.hub;
                hub.asking.append(&mut hub.refused);
                self.plan_watches(member);
            }
        }
        if self.phase != Phase::Quiet {
            self.move_watcher();
        }
        for client in 0..CLIENTS {
            let is_open = self.watchers.clients[client].stream.is_some_and(|stream| {
                members.contains(&stream.member)
                    && self.process(stream.member, stream.life).is_some()
            });
            if !is_open {
                self.close_watch(client);
                let member = members[self.watchers.dice.place(members.len())];
                self.open_watch(client, member);
            }
        }
    }

    /// Lets one client do something, or nothing.
    fn move_watcher(&mut self) {
        let Watchers {
            dice,
            keys,
            clients,
            ..
        } = &mut self.watchers;
        let client = dice.place(CLIENTS);
        match dice.below(12) {
            0..2 => self.close_watch(client),
            2 => {
                let start = start(dice, self.history.floor(), self.history.model());
                // Watches of one range share their searches.
                let range = match dice.below(2) {
                    0 => clients[dice.place(CLIENTS)].watched.range().clone(),
                    _ => range(dice, *keys),
                };
                let watched = Watched::new(range, dice.below(2) == 0, start);
                self.close_watch(client);
                self.watchers.clients[client].watched = watched;
            }
            3 => {
                let span = dice.time(Duration::ZERO, SLOW_MAX);
                let client = &mut self.watchers.clients[client];
                client.slow_until = self.now.after(span);
                if let Some(Stream { member, life, .. }) = client.stream {
                    self.plan_in(span, Next::Watches(member, life));
                }
            }
            _ => {}
        }
    }

    /// Opens a stream for a client, if the member runs.
    fn open_watch(&mut self, place: usize, number: usize) {
        let member = &mut self.members[number];
        let life = member.life;
        let Some(Process { hub, .. }) = &mut member.process else {
            return;
        };
        let watchers = &mut self.watchers;
        watchers.last_number += 1;
        let stream = Stream {
            member: number,
            life,
            number: watchers.last_number,
        };
        let client = &mut watchers.clients[place];
        client.stream = Some(stream);
        let from = client.watched.resumes_at();
        let watch = Watch {
            client: place,
            cursor: WatchCursor::new(from, self.options.planted),
            pieces: Vec::new(),
            pin: None,
        };
        hub.add(stream.number, watch, &watchers.clients);
        self.statistics.watch_streams += 1;
        self.line(
            number,
            What::Watches {
                client: place,
                from,
            },
        );
        self.plan_watches(number);
    }

    /// Closes the stream of a client. Responses on their way are lost.
    fn close_watch(&mut self, place: usize) {
        let client = &mut self.watchers.clients[place];
        client.unread.clear();
        client.slow_until = Moment(0);
        let Some(stream) = client.stream.take() else {
            return;
        };
        let member = &mut self.members[stream.member];
        if let Some(process) = &mut member.process
            && member.life == stream.life
        {
            process.hub.remove(stream.number, &self.watchers.clients);
        }
    }

    /// Notes what every client must have at the end. Later changes, such as the end of a lease, may still be on their way.
    pub(crate) fn note_last_changes(&mut self) {
        self.watchers.last_revision = self.history.model().revision();
        // With one revision in each answer, a backlog may outlast the run.
        self.watchers.answer_bytes_max = CHANGES_BYTES_MAX;
        // A pause of a client may be longer than the rest of the run.
        for place in 0..CLIENTS {
            let client = &mut self.watchers.clients[place];
            if std::mem::replace(&mut client.slow_until, Moment(0)) > self.now
                && let Some(Stream { member, life, .. }) = client.stream
            {
                self.plan_in(Duration::ZERO, Next::Watches(member, life));
            }
        }
    }

    /// Checks that every client got everything in the end.
    pub(crate) fn watches_are_complete(&self) -> Verdict {
        let (last, model) = (self.watchers.last_revision, self.history.model());
        let mut clients = self.watchers.clients.iter();
        clients.try_for_each(|client| client.watched.finish(last, model))
    }
}

/// Draws where a watch begins: now, in the past, perhaps below the floor, or in the future.
fn start(dice: &mut Dice, floor: i64, model: &Model) -> i64 {
    let newest = model.revision();
    let oldest = (floor - 3).clamp(1, newest);
    match dice.below(4) {
        0 => 0,
        1 => newest + dice.between(1, 20) as i64,
        _ => oldest + dice.below((newest - oldest + 1) as u64) as i64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a client whose pause would outlast the run still reads all its events.
    #[test]
    fn pauses_end_before_the_run() {
        let mut cluster = Cluster::scripted(1);
        cluster.run_for(Duration::from_secs(1));
        cluster.watchers.clients[0].watched = Watched::new(cluster.everything.clone(), false, 0);
        cluster.open_watch(0, 0);
        cluster.run_for(Duration::from_secs(1));
        cluster.watchers.clients[0].slow_until = cluster.now.after(Duration::from_mins(1));
        cluster.plan_in(Duration::ZERO, Next::Burst);
        cluster.run_until(|cluster| cluster.history.model().revision() > 1);
        // The other clients connect in the quiet phase, in which no random action ends the pause.
        cluster.plan_in(Duration::from_millis(1), Next::Watchers);
        assert_eq!(cluster.run_to_end(Duration::ZERO), Ok(()));
        assert!(cluster.statistics.watch_events > 0);
    }
}
