//! Clients of the v2 API and their checker.
//!
//! The model follows the committed events. Every response must fit the model at its index, and that index must lie
//! between the request and the response. All wall clocks show the true time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::keyspace::revision::View;
use kontiki_engine::keyspace::v2::{
    Action, Error, Event, Found, Item, Read, ReadKind, Reply, Verb, Write,
};
use kontiki_engine::shard::event::{
    self, Answer, Caller, ClientRequest, ReadRequest, Request, Response, Ticket, WriteRequest,
};

use crate::checker::{Promise, Verdict, broken};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next, Phase};
use crate::dice::Dice;

/// Core of the tickets of these clients.
pub(crate) const V2_CORE: u32 = 4;
const DIRECTORIES: [&str; 2] = ["/a", "/b"];
/// Mean time between two requests.
const INTERVAL: Duration = Duration::from_millis(40);
/// Time after its deadline at which a key must be gone at the end of a run.
const EXPIRY_GRACE: Duration = Duration::from_secs(5);

pub(crate) struct V2Clients {
    dice: Dice,
    /// Committed events. The first has the index 2.
    log: Vec<Event>,
    /// States of each file, by the index from which they hold.
    files: BTreeMap<Bytes, BTreeMap<u64, Option<Item>>>,
    /// Values that were committed, or whose writes have failed. Each write has its own.
    used: BTreeSet<Bytes>,
    /// Requests without a response, each with the committed index at its begin.
    asked: BTreeMap<u32, (Request, u64)>,
    next_request: u32,
    /// Index from which the waiting client resumes.
    resumes_from: u64,
}

impl V2Clients {
    pub(crate) fn new(dice: Dice) -> V2Clients {
        V2Clients {
            dice,
            log: Vec::new(),
            files: BTreeMap::new(),
            used: BTreeSet::new(),
            asked: BTreeMap::new(),
            next_request: 0,
            resumes_from: 1,
        }
    }

    fn index(&self) -> u64 {
        self.log.len() as u64 + 1
    }

    fn file_at(&self, path: &[u8], index: u64) -> Option<&Item> {
        self.files
            .get(path)?
            .range(..=index)
            .next_back()?
            .1
            .as_ref()
    }

    fn next(&mut self, now: Moment) -> Request {
        let directory = DIRECTORIES[self.dice.place(DIRECTORIES.len())];
        let path = Bytes::from(format!("{directory}/{}", self.dice.below(3)));
        let seen = self.index().saturating_sub(self.dice.below(3));
        let held = self.file_at(&path, seen).cloned();
        let ttl = Duration::from_millis(self.dice.below(3_000));
        let mut write = Write {
            path: path.clone(),
            value: self.next_request.to_string().into(),
            deadline: (self.dice.below(3) == 0).then_some(now.after(ttl).0),
            ..Write::default()
        };
        let read = |path, is_recursive, kind| {
            let read = Read {
                path,
                is_recursive,
                kind,
            };
            ReadRequest::V2(Box::new(read)).into()
        };
        match (self.dice.below(20), held) {
            (0..=1, _) => return read(path, false, ReadKind::Quorum),
            (2..=3, _) => {
                return read(
                    DIRECTORIES[0].into(),
                    true,
                    ReadKind::Wait(self.resumes_from),
                );
            }
            (4, _) => return read(path, false, ReadKind::Wait(seen)),
            (5, _) => {
                (write.verb, write.path, write.is_recursive) =
                    (Verb::Delete, directory.into(), true)
            }
            (6..=7, _) => {}
            (_, None) => write.must_exist = Some(false),
            (8, Some(held)) => (write.verb, write.previous_value) = (Verb::Delete, held.value),
            (9..=13, Some(held)) => write.previous_index = Some(held.modified),
            (_, Some(held)) => write.previous_value = held.value,
        }
        WriteRequest::V2(Box::new(write)).into()
    }

    fn committed(&mut self, event: &Event, now: Moment) -> Verdict {
        let (action, item, index) = (event.change.action, &event.change.item, event.index());
        let before = self.file_at(&item.path, self.index());
        if index != self.index() + 1 || !item.is_directory() && event.previous.as_ref() != before {
            return Err(broken(
                Promise::OneHistory,
                format_args!("{event:?} follows {before:?}"),
            ));
        }
        if action == Action::Expire
            && before
                .and_then(|item| item.deadline)
                .is_none_or(|at| at > now.0)
        {
            return Err(broken(
                Promise::LeaseTime,
                format_args!("{event:?} comes early, at {now:?}"),
            ));
        }
        if !action.is_removal() && !self.used.insert(item.value.clone().unwrap_or_default()) {
            return Err(broken(
                Promise::OnceAndWhole,
                format_args!("{event:?} has failed, or came before"),
            ));
        }
        self.files.entry(item.path.clone()).or_default();
        for (_, states) in self
            .files
            .iter_mut()
            .filter(|(path, _)| path.starts_with(&item.path))
        {
            states.insert(index, (!action.is_removal()).then(|| item.clone()));
        }
        self.log.push(event.clone());
        Ok(())
    }

    /// Returns whether the response to a write fits the model.
    fn fits_write(&mut self, write: &Write, reply: &Reply, begun: u64) -> bool {
        let is_done = reply.outcome.is_ok();
        let before = self.file_at(&write.path, reply.index - u64::from(is_done));
        let holds = match (before, write.must_exist) {
            (before, Some(must_exist)) => before.is_some() == must_exist,
            (None, None) => write.action() == Action::Set,
            (Some(item), None) => {
                write
                    .previous_index
                    .is_none_or(|index| index == item.modified)
                    && (write.previous_value.is_none() || write.previous_value == item.value)
            }
        };
        let is_decided_right = write.is_recursive || holds == is_done;
        is_decided_right
            && match &reply.outcome {
                Ok(Found::Changed(event)) => {
                    let item = &event.change.item;
                    (item.path == write.path && event.change.action == write.action())
                        && (write.verb == Verb::Delete || item.value.as_ref() == Some(&write.value))
                        && reply.index > begun
                        && self.log[reply.index as usize - 2] == *event
                }
                Ok(_) => false,
                Err(_) => reply.index >= begun && self.used.insert(write.value.clone()),
            }
    }

    /// Returns whether the response to a wait has exactly the events that it covers.
    fn fits_wait(&mut self, read: &Read, from: u64, reply: &Reply) -> bool {
        let resumes = match &reply.outcome {
            Ok(Found::Events { events, next }) => {
                let is_wanted = |event: &&Event| {
                    let path = &event.change.item.path;
                    (from..*next).contains(&event.index())
                        && (path.starts_with(&read.path) || read.path.starts_with(path))
                };
                let rest = self.log.iter().skip((from as usize).saturating_sub(2));
                if !rest.filter(is_wanted).eq(events) || *next > from.max(reply.index + 1) {
                    return false;
                }
                *next
            }
            Err(Error::Outdated { oldest, .. }) if *oldest > from => *oldest,
            _ => return false,
        };
        if read.is_recursive {
            self.resumes_from = self.resumes_from.max(resumes);
        }
        true
    }
}

impl Cluster {
    pub(crate) fn ask_v2(&mut self) -> Verdict {
        let members = self.endpoints();
        let (Some(clients), Phase::Faults | Phase::Calm { .. } | Phase::Lasting) =
            (&mut self.v2, self.phase)
        else {
            return Ok(());
        };
        let (number, request) = (
            members[clients.dice.place(members.len())],
            clients.next(self.now),
        );
        let ticket = Ticket {
            core: V2_CORE,
            connection: 0,
            generation: 0,
            request: clients.next_request,
        };
        clients
            .asked
            .insert(ticket.request, (request.clone(), clients.index()));
        clients.next_request += 1;
        let after = clients.dice.around(INTERVAL);
        self.plan_in(after, Next::V2);
        let member = &self.members[number];
        let request = ClientRequest {
            booked_bytes: None,
            interest: None,
            group: 0,
            ticket,
            deadline: member.clock.read(self.now) + self.conditions.patience,
            caller: Caller::Anonymous,
            request,
        };
        if member.paused_until > self.now {
            let request = Next::Request(number, member.life, Box::new(request));
            self.schedule.plan(self.now, request);
            return Ok(());
        }
        self.hand_in(number, event::Event::Requests(&mut vec![request]))
    }

    /// Shows the model the events that a member has committed first.
    pub(crate) fn observe_v2(&mut self, number: usize) -> Verdict {
        let (Some(clients), Some(process)) = (&mut self.v2, &self.members[number].process) else {
            return Ok(());
        };
        let store = process.shard.keyspace().v2();
        for event in store.events(clients.index() + 1).into_iter().flatten() {
            clients.committed(event, self.now)?;
            self.statistics.v2_expired += u64::from(event.change.action == Action::Expire);
        }
        assert!(
            store.index(View::Committed) <= clients.index(),
            "unseen v2 events"
        );
        Ok(())
    }

    pub(crate) fn answered_v2(&mut self, answer: &Answer) -> Verdict {
        let clients = self.v2.as_mut().expect("only these clients use the core");
        let Some((request, begun)) = clients.asked.remove(&answer.ticket.request) else {
            return Err(broken(
                Promise::OnceAndWhole,
                format_args!("{answer:?} comes again"),
            ));
        };
        let Ok(Response::V2(reply)) = &answer.result else {
            return Ok(());
        };
        let (promise, fits) = match &request {
            _ if reply.index > clients.index() => (Promise::NothingUncommitted, false),
            Request::Write(WriteRequest::V2(write)) => {
                self.statistics.v2_swaps +=
                    u64::from(reply.outcome.is_ok() && write.action() == Action::CompareAndSwap);
                (
                    Promise::Linearizable,
                    clients.fits_write(write, reply, begun),
                )
            }
            Request::Read(ReadRequest::V2(read)) => match (read.kind, &reply.outcome) {
                (ReadKind::Wait(from), outcome) => {
                    if let Ok(Found::Events { events, .. }) = outcome {
                        self.statistics.v2_events += events.len() as u64;
                    }
                    (Promise::WatchComplete, clients.fits_wait(read, from, reply))
                }
                (_, outcome) => {
                    let item = match outcome {
                        Ok(Found::Node(node)) => Some(&node.item),
                        _ => None,
                    };
                    let fits =
                        reply.index >= begun && item == clients.file_at(&read.path, reply.index);
                    (Promise::Linearizable, fits)
                }
            },
            other => unreachable!("{other:?} is no request of these clients"),
        };
        match fits {
            true => Ok(()),
            false => Err(broken(
                promise,
                format_args!("{request:?} from index {begun} gets {reply:?}"),
            )),
        }
    }

    /// Checks that the members end with the model's files, and that none of those should have expired.
    pub(crate) fn v2_is_complete(&self) -> Verdict {
        let Some(clients) = &self.v2 else {
            return Ok(());
        };
        for number in self.serving() {
            let Some(process) = &self.members[number].process else {
                continue;
            };
            let root = process.shard.keyspace().v2().root(View::Committed);
            for path in clients
                .files
                .keys()
                .filter(|path| path.len() > DIRECTORIES[0].len())
            {
                let item = root.find(path).ok().map(|node| &node.item);
                let deadline = item.and_then(|item| item.deadline);
                let is_late = deadline.is_some_and(|at| Moment(at).after(EXPIRY_GRACE) < self.now);
                if is_late || item != clients.file_at(path, clients.index()) {
                    return Err(broken(
                        Promise::Liveness,
                        format_args!("member {number} ends with {item:?} at {path:?}"),
                    ));
                }
            }
        }
        Ok(())
    }
}
