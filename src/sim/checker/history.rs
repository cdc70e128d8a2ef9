//! The clients' view: every request, every response, and the committed changes in between.
//!
//! The first value of a revision is unique and names its request, so each revision tells which request made it. It is
//! checked when it is first seen committed: it must be exactly what its request does right after the revision before. A
//! response is checked against the model at the revision that it names, and against real time: it must lie at or above
//! every response that preceded the request. That is linearizability, decided response by response, because revisions
//! are the order.

use std::ops::Range;

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::keyspace::read::events::Event;
use kontiki_engine::keyspace::request::{KeyspaceError, RequestOp, ResponseOp, TxnResponse};
use kontiki_engine::shard::event::{
    LeaseResponse, ReadRequest, Refusal, Request, Response, WriteRequest,
};

use super::model::{Answered, Change, Evaluated, Model};
use super::{Promise, Verdict, Violation, broken};

/// Outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// No response, or an unclear one: the request may still take effect.
    Open,
    /// A response came.
    Answered,
    /// Refused for good: the request must never take effect.
    Refused,
}

#[derive(Clone, Debug)]
struct Operation {
    /// The request, while it may take effect.
    request: Option<Request>,
    state: State,
    /// Newest revision in any response before this request.
    seen: i64,
    /// Value of [`History::at_leaders`] before this request.
    at_leaders: i64,
    /// Highest acknowledged floor before this request.
    floor: i64,
    /// Revision that the request made.
    made: Option<i64>,
}

/// Requests, responses, and the model in between.
#[derive(Clone, Debug, Default)]
pub struct History {
    model: Model,
    operations: Vec<Operation>,
    /// Newest revision in any response.
    seen: i64,
    /// Revision of a committed entry that a member is still applying. Only a renewal may show it.
    pub applying: i64,
    /// Newest revision that a leader has shown as committed. A follower may be ahead of that.
    pub at_leaders: i64,
    /// Highest acknowledged compaction.
    floor_acknowledged: i64,
    /// Highest requested compaction.
    floor_asked: i64,
    /// Committed deletions that no response has explained.
    unexplained: Vec<i64>,
}

/// Kind of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was carried out, or found nothing to do.
    Done,
    /// The request was refused for its content: compacted or future revision.
    Declined,
    /// The request was refused for good, for other reasons.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// Returns the value that a request's n-th put writes. Its padding is random, so it is logged whole.
#[must_use]
pub fn value_of(operation: u32, put: usize, padding: usize) -> Bytes {
    let mut value = format!("{operation}.{put};").into_bytes();
    let start = value.len();
    value.resize(start + padding, 0);
    Prng::from_seed(u64::from(operation) << 8 | put as u64).fill(&mut value[start..]);
    Bytes::from(value)
}

/// Bytes below this number make up the padding of [`text_of`].
pub const TEXT_ALPHABET: u8 = 4;

/// Returns such a value whose padding compresses to less than a third.
#[must_use]
pub fn text_of(operation: u32, put: usize, padding: usize) -> Bytes {
    let mut value = Vec::from(value_of(operation, put, padding));
    let last = value.iter_mut().rev().take(padding);
    last.for_each(|byte| *byte %= TEXT_ALPHABET);
    Bytes::from(value)
}

/// Returns such a value that keeps the padding of `earlier`, except for a range that `inserted` random bytes replace.
/// `removed` is clipped to the padding.
#[must_use]
pub fn edit_of(
    (operation, put): (u32, usize),
    earlier: &[u8],
    removed: Range<usize>,
    inserted: usize,
) -> Bytes {
    let fresh = value_of(operation, put, inserted);
    let (name, inserted) = fresh.split_at(fresh.len() - inserted);
    let name_end = earlier.iter().position(|&byte| byte == b';');
    let padding = &earlier[name_end.map_or(0, |end| end + 1)..];
    let [from, to] = [removed.start, removed.end].map(|at| at.min(padding.len()));
    Bytes::from([name, &padding[..from], inserted, &padding[to..]].concat())
}

/// Returns the request that wrote a value.
fn writer_of(value: &[u8]) -> Option<u32> {
    let end = value.iter().position(|&byte| byte == b'.')?;
    std::str::from_utf8(&value[..end]).ok()?.parse().ok()
}

impl History {
    /// Returns the committed store.
    #[must_use]
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// Returns the number of the next request.
    #[must_use]
    pub fn next_operation(&self) -> u32 {
        u32::try_from(self.operations.len()).expect("fewer than 2^32 requests in a run")
    }

    /// Returns the newest revision in any response.
    #[must_use]
    pub fn seen(&self) -> i64 {
        self.seen
    }

    /// Returns the highest acknowledged compaction.
    #[must_use]
    pub fn floor(&self) -> i64 {
        self.floor_acknowledged
    }

    /// Accepts compactions that no client of this shard has asked for.
    pub fn allow_compactions(&mut self) {
        self.floor_asked = i64::MAX;
    }

    /// Notes a client's request.
    pub fn asked(&mut self, request: &Request) {
        if let Request::Write(WriteRequest::Compact { revision, .. }) = request {
            self.floor_asked = self.floor_asked.max(*revision);
        }
        self.operations.push(Operation {
            request: Some(request.clone()),
            state: State::Open,
            seen: self.seen,
            at_leaders: self.at_leaders,
            floor: self.floor_acknowledged,
            made: None,
        });
    }

    pub(crate) fn open_request(&self, number: u32) -> &Request {
        let request = self.operations[number as usize].request.as_ref();
        request.expect("kept until it is answered")
    }

    /// Notes that a renewal has waited its time for entries that only a follower knows to be committed. Its revision must
    /// still cover all that any leader had committed.
    pub fn renewal_has_waited(&mut self, number: u32) {
        let operation = &mut self.operations[number as usize];
        operation.seen = operation.seen.min(operation.at_leaders);
    }

    /// Takes one or more further revisions that a member shows as committed.
    ///
    /// # Errors
    /// The changes are not those of their requests.
    pub fn committed(&mut self, events: &[Event]) -> Verdict {
        for revision in events.chunk_by(|one, next| one.revision.main == next.revision.main) {
            self.committed_revision(revision)?;
        }
        Ok(())
    }

    fn committed_revision(&mut self, events: &[Event]) -> Verdict {
        let revision = events[0].revision.main;
        let last = self.model.revision();
        if revision != last + 1 {
            return Err(broken(
                Promise::OneHistory,
                format_args!("revision {revision} is committed after {last}"),
            ));
        }
        let change = |event: &Event| Change {
            key: event.kv.key.clone(),
            // A handle would keep the version alive as a reader does.
            value: (!event.deleted).then(|| event.kv.value.clone().expand().to_vec().into()),
            lease: event.kv.lease,
        };
        let changes: Vec<Change> = events.iter().map(change).collect();
        match changes.iter().find_map(|change| change.value.as_deref()) {
            Some(value) => self.made_by(value, revision, &changes)?,
            None => self.unexplained.push(revision),
        }
        self.model.apply(changes);
        for event in events.iter().filter(|event| !event.deleted) {
            let expected = self.model.key_at(&event.kv.key, revision);
            if expected.as_ref() != Some(&event.kv) {
                return Err(broken(
                    Promise::OneHistory,
                    format_args!(
                        "revision {revision} commits {:?}, expected {expected:?}",
                        event.kv
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Checks that a revision with a put is exactly what the put's request does, once.
    fn made_by(&mut self, value: &[u8], revision: i64, changes: &[Change]) -> Verdict {
        let number = writer_of(value);
        let operation = number.and_then(|number| self.operations.get_mut(number as usize));
        let Some(operation) = operation else {
            return Err(broken(
                Promise::OnceAndWhole,
                format_args!("revision {revision} was asked for by nobody: {changes:?}"),
            ));
        };
        let number = number.unwrap_or_default();
        let problem = match (operation.state, operation.made) {
            (_, Some(made)) => format!("made revision {made} already"),
            (State::Refused, None) => "was refused before".to_owned(),
            (State::Answered, None) => "was answered with another revision".to_owned(),
            (State::Open, None) => {
                operation.made = Some(revision);
                let request = operation
                    .request
                    .as_ref()
                    .expect("kept while it may take effect");
                let evaluated = self.model.evaluate(request, revision - 1);
                if evaluated.is_some_and(|evaluated| evaluated.changes == changes) {
                    return Ok(());
                }
                format!("changes {changes:?}, which is not what {request:?} does there")
            }
        };
        Err(broken(
            Promise::OnceAndWhole,
            format_args!("revision {revision}: request {number} {problem}"),
        ))
    }

    /// Takes a member's response; `revision` is the one in its header.
    ///
    /// # Errors
    /// No order of all requests allows this response.
    pub fn answer(
        &mut self,
        number: u32,
        revision: i64,
        result: &Result<Response, Refusal>,
    ) -> Result<Outcome, Violation> {
        let operation = &self.operations[number as usize];
        assert_eq!(operation.state, State::Open, "answered twice: {number}");
        let outcome = match result {
            Ok(response) => {
                self.carried_out(number, revision, response)?;
                Outcome::Done
            }
            Err(Refusal::Keyspace(refusal)) => {
                self.declined(number, revision, *refusal)?;
                Outcome::Declined
            }
            Err(Refusal::TimedOut | Refusal::TimedOutBy(_) | Refusal::NoLeader) => {
                return Ok(Outcome::Unknown);
            }
            Err(_) => Outcome::Refused,
        };
        let operation = &mut self.operations[number as usize];
        if outcome == Outcome::Done {
            operation.state = State::Answered;
        } else {
            operation.state = State::Refused;
            if let Some(made) = operation.made {
                return Err(broken(
                    Promise::OnceAndWhole,
                    format_args!(
                        "request {number} made revision {made} and is refused: {result:?}"
                    ),
                ));
            }
        }
        operation.request = None;
        Ok(outcome)
    }

    fn carried_out(&mut self, number: u32, revision: i64, response: &Response) -> Verdict {
        let operation = &self.operations[number as usize];
        let committed = self.model.revision();
        let request = operation
            .request
            .as_ref()
            .expect("kept until it is answered");
        let is_renewal = matches!(response, Response::Lease(LeaseResponse::KeptAlive(_)));
        if revision > committed && !(is_renewal && revision == self.applying) {
            return Err(broken(
                Promise::NothingUncommitted,
                format_args!(
                    "request {number} is answered at revision {revision}, committed is {committed}"
                ),
            ));
        }
        if let (Request::Write(WriteRequest::Compact { revision, .. }), Response::Compact) =
            (request, response)
        {
            self.floor_acknowledged = self.floor_acknowledged.max(*revision);
            return Ok(());
        }
        if is_renewal && revision < operation.seen {
            return Err(broken(
                Promise::LeaseTime,
                format_args!(
                    "request {number} is renewed by a leader at revision {revision}; {} was shown before",
                    operation.seen
                ),
            ));
        }
        let Some(wrote) = wrote(response) else {
            return Ok(());
        };
        let (seen, floor, made) = (operation.seen, operation.floor, operation.made);
        if is_linearizable(request) && revision < seen + i64::from(wrote) {
            return Err(broken(
                Promise::Linearizable,
                format_args!(
                    "request {number} is answered at revision {revision}; {seen} was shown before it was asked"
                ),
            ));
        }
        if let Request::Read(ReadRequest::Range(range)) = request
            && range.revision > 0
            && ((range.revision < floor && !range.serializable) || range.revision > committed)
        {
            return Err(broken(
                Promise::Linearizable,
                format_args!(
                    "request {number} reads revision {}, the floor was {floor}, committed is {committed}",
                    range.revision
                ),
            ));
        }
        let base = revision - i64::from(wrote);
        let expected = self.model.evaluate(request, base);
        if !expected
            .as_ref()
            .is_some_and(|expected| answers(response, expected))
        {
            return Err(broken(
                Promise::Linearizable,
                format_args!(
                    "request {number} {request:?} is answered at revision {revision} with {response:?}, \
                     expected {expected:?}"
                ),
            ));
        }
        let changes = expected
            .map(|expected| expected.changes)
            .unwrap_or_default();
        if wrote {
            self.explain(number, revision, &changes)?;
        } else if let Some(made) = made {
            return Err(broken(
                Promise::OnceAndWhole,
                format_args!("request {number} made revision {made} and says it changed nothing"),
            ));
        }
        self.seen = self.seen.max(revision);
        Ok(())
    }

    /// Checks that an acknowledged write made the revision in its response, and no other.
    fn explain(&mut self, number: u32, revision: i64, changes: &[Change]) -> Verdict {
        let operation = &mut self.operations[number as usize];
        let same = self.model.changes(revision) == Some(changes);
        let deletion = changes.iter().all(|change| change.value.is_none());
        if same && deletion {
            let unexplained = self.unexplained.iter().position(|&other| other == revision);
            if let Some(at) = unexplained {
                self.unexplained.swap_remove(at);
                operation.made = Some(revision);
                return Ok(());
            }
        } else if same && operation.made == Some(revision) {
            return Ok(());
        }
        Err(broken(
            Promise::OnceAndWhole,
            format_args!(
                "request {number} says it made revision {revision}; it made {:?}, and that revision changed {:?}",
                operation.made,
                self.model.changes(revision),
            ),
        ))
    }

    /// Checks that compacted and future revisions, and only those, are refused.
    fn declined(&mut self, number: u32, revision: i64, refusal: KeyspaceError) -> Verdict {
        let operation = &self.operations[number as usize];
        let request = operation
            .request
            .as_ref()
            .expect("kept until it is answered");
        if let Request::Write(WriteRequest::Put(put)) = request {
            let keys = self.model.lease_keys(put.lease, revision);
            return match refusal {
                KeyspaceError::LeaseNotFound if put.lease != LeaseId(0) && keys.is_empty() => {
                    Ok(())
                }
                _ => Err(broken(
                    Promise::Linearizable,
                    format_args!(
                        "request {number} is refused at {revision}: {refusal}; {:?} has the keys {keys:?}",
                        put.lease
                    ),
                )),
            };
        }
        let wanted = match request {
            _ if refusal == KeyspaceError::Mismatch => 0,
            Request::Read(ReadRequest::Range(range)) => range.revision,
            Request::Write(WriteRequest::Compact { revision, .. }) => *revision,
            _ => return Ok(()),
        };
        let right = match refusal {
            KeyspaceError::Compacted => wanted <= self.floor_asked,
            KeyspaceError::FutureRevision => wanted > operation.seen || !is_linearizable(request),
            KeyspaceError::KeyNotFound
            | KeyspaceError::LeaseNotFound
            | KeyspaceError::LeaseExists
            | KeyspaceError::TooLarge
            | KeyspaceError::Mismatch
            | KeyspaceError::Limit(_) => false,
        };
        if right {
            return Ok(());
        }
        Err(broken(
            Promise::Linearizable,
            format_args!(
                "request {number} for revision {wanted} is refused at {revision}: {refusal}; shown before was \
                 {}, compaction was asked for up to {}",
                operation.seen, self.floor_asked
            ),
        ))
    }

    /// Ends the run: every deletion without a response must belong to a request, or be the end of a lease as `ended` checks
    /// it.
    ///
    /// # Errors
    /// A deletion belongs to no request.
    pub fn finish(&self, ended: impl Fn(LeaseId, i64) -> Verdict) -> Verdict {
        for &revision in &self.unexplained {
            let changes = self.model.changes(revision);
            let explains = |operation: &Operation| {
                operation.state == State::Open
                    && operation.made.is_none()
                    && operation.seen < revision
                    && operation
                        .request
                        .as_ref()
                        .is_some_and(|request| self.does(request, revision, changes))
            };
            if self.operations.iter().any(explains) {
                continue;
            }
            if let Some(lease) = self.model.ended_lease(revision) {
                ended(lease, revision)?;
            } else {
                return Err(broken(
                    Promise::OnceAndWhole,
                    format_args!("revision {revision} was asked for by nobody: {changes:?}"),
                ));
            }
        }
        Ok(())
    }

    fn does(&self, request: &Request, revision: i64, changes: Option<&[Change]>) -> bool {
        matches!(
            request,
            Request::Write(WriteRequest::DeleteRange(_) | WriteRequest::Txn(_))
        ) && self
            .model
            .evaluate(request, revision - 1)
            .is_some_and(|evaluated| Some(evaluated.changes.as_slice()) == changes)
    }
}

/// Returns whether a response says that the request made a revision; `None` for responses without that.
fn wrote(response: &Response) -> Option<bool> {
    match response {
        Response::Range(_) => Some(false),
        Response::Put(_) => Some(true),
        Response::DeleteRange(response) => Some(response.deleted > 0),
        Response::Txn(response) => Some(txn_wrote(response)),
        Response::Compact
        | Response::Status(_)
        | Response::MemberList(_)
        | Response::Alarm(_)
        | Response::Downgrade(_)
        | Response::MemberAdded { .. }
        | Response::MembersChanged(_)
        | Response::LeaderMoved
        | Response::Changes(_)
        | Response::Snapshot(_)
        | Response::Checkpoint(_)
        | Response::Auth(_)
        | Response::Permitted
        | Response::Root(_)
        | Response::Shards(_)
        | Response::Quotas(_)
        | Response::Figures(_)
        | Response::V2(_)
        | Response::Usage(_)
        | Response::Versions(_)
        | Response::Migration { .. }
        | Response::Lease(_)
        | Response::Timeouts(_)
        | Response::TimeoutsSet
        | Response::ReadMode(_) => None,
    }
}

fn txn_wrote(response: &TxnResponse) -> bool {
    response.responses.iter().any(|response| match response {
        ResponseOp::Put { .. } => true,
        ResponseOp::DeleteRange { response, .. } => response.deleted > 0,
        ResponseOp::Range { .. } => false,
        ResponseOp::Txn(txn) => txn_wrote(txn),
    })
}

fn answers(response: &Response, expected: &Evaluated) -> bool {
    match (response, &expected.answer) {
        (Response::Range(found), Answered::Range(expected)) => found == expected,
        (Response::Put(found), Answered::Put(expected)) => found == expected,
        (Response::DeleteRange(found), Answered::DeleteRange(expected)) => found == expected,
        (Response::Txn(found), Answered::Txn(expected)) => found == expected,
        _ => false,
    }
}

fn is_linearizable(request: &Request) -> bool {
    match request {
        Request::Read(ReadRequest::Range(range)) => !range.serializable,
        Request::Read(ReadRequest::Txn(txn)) => !txn
            .success
            .iter()
            .chain(&txn.failure)
            .all(|op| matches!(op, RequestOp::Range(range) if range.serializable)),
        _ => true,
    }
}
