//! Calls of one thread: each with its request, its start, and the judgement of its response.

mod watches;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use kontiki_client::Code;

use crate::measure::{Slowest, Stalls, Tally, Timed};
use crate::result::{LatencyParts, OpResult};
use crate::wire::{End, Event, rejects_token};
use crate::workload::{Effect, Kind, PrefixKind, RequestGenerator, RequestInfo};

use self::watches::WatchStream;
use super::expected::ExpectedEvents;
use super::record::{Recorder, outcome};
use super::successes::SuccessCounter;

pub(super) const SECOND_NS: u64 = 1_000_000_000;
/// Error codes beside those of gRPC.
pub(crate) const WRONG_ANSWER: &str = "wrong answer";
const TIMEOUT: &str = "timeout";
const NOT_TAKEN: &str = "not taken";
const BROKEN: &str = "connection broken";
/// Status code of gRPC.
const DEADLINE_EXCEEDED: u32 = 4;

/// Bit of a token that marks a watch stream.
const WATCH_TOKEN: u64 = 1 << 63;
/// Bit of a token that marks a connection's stream of lease renewals.
const RENEW_TOKEN: u64 = 1 << 62;

/// Measured part of a run. Operations count if their planned start lies in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) from_ns: u64,
    pub(super) until_ns: u64,
}

impl Window {
    pub(super) fn holds(&self, start_ns: u64) -> bool {
        (self.from_ns..self.until_ns).contains(&start_ns)
    }

    /// Returns the second of the measured part, at most the last one.
    pub(super) fn second(&self, now_ns: u64) -> u32 {
        let last_ns = self.until_ns.saturating_sub(1).max(self.from_ns);
        (now_ns
            .clamp(self.from_ns, last_ns)
            .saturating_sub(self.from_ns)
            / SECOND_NS) as u32
    }
}

#[derive(Debug)]
struct Call {
    asked: RequestInfo,
    link: usize,
    stream: u32,
    start_ns: u64,
    sent_ns: u64,
    /// Deadline of the response.
    expires_ns: u64,
    /// Distinguishes successive calls in the same place.
    generation: u32,
    open: bool,
    /// Judgement of the response message.
    verdict: Option<Result<Effect, String>>,
    /// Revision in the response.
    revision: i64,
    /// Request and response, kept only for a record.
    request: Vec<u8>,
    answer: Option<Vec<u8>>,
}

/// Operation that has ended, as the counters need it.
struct Attempt {
    operation: PrefixKind,
    /// Connection and time at which the call was sent; `None` for an unsent call.
    sent: Option<(usize, u64)>,
    /// From its planned start to its end.
    waited_ns: Range<u64>,
}

/// Lease renewals in flight on one connection, in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Renewals {
    pub(super) stream: Option<u32>,
    pub(super) waiting: VecDeque<u64>,
}

/// Findings of one thread over a whole run. The fields from `down` on are set at its end.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// Number of the thread.
    pub(super) thread: usize,
    /// Successful operations, with fill and warm-up.
    pub(super) succeeded: u64,
    pub(super) last_success_ns: u64,
    /// `None` in a closed loop, which plans no starts.
    pub(super) parts: Option<Box<LatencyParts>>,
    /// Requests by member. Like `slowest`, it is empty if members are not reported.
    pub(super) members: Vec<OpResult>,
    pub(super) slowest: Slowest,
    pub(super) stalls: Stalls,
    /// Reasons of connections that are down.
    pub(super) down: Vec<String>,
    /// Whether operations have waited for the allowance, and the reason if it has ended them.
    pub(super) has_waited: bool,
    pub(super) refusal: Option<String>,
}

/// Calls in flight and counters of one thread.
#[derive(Debug)]
pub(super) struct CallTable {
    pub(super) requests: RequestGenerator,
    pub(super) tally: Tally,
    pub(super) totals: Totals,
    /// Member of each connection; empty if members are not reported.
    pub(super) member_of: Vec<usize>,
    /// Connection whose member has rejected the token.
    pub(super) rejected_token: Option<usize>,
    pub(super) window: Window,
    calls: Vec<Call>,
    free: Vec<u32>,
    generation: u32,
    /// Number of calls in flight.
    pub(super) open_count: usize,
    pub(super) busy: Vec<usize>,
    pub(super) renewals: Vec<Renewals>,
    watches: Vec<WatchStream>,
    /// Number of watch streams that existed when the load began, and must see all its events.
    watches_of_all: usize,
    /// Events that the watchers of all threads must still see.
    expected: Arc<ExpectedEvents>,
    /// Set during the fill: nothing is counted, and the first failure ends the run.
    pub(super) filling: bool,
    pub(super) fill_failure: Option<String>,
    /// Counter of every success of the load, read by other threads.
    pub(super) successes: Option<Arc<SuccessCounter>>,
    /// Time of the last success or event in the measured part.
    pub(super) last_counted_ns: u64,
    /// Record of all operations, if requested.
    recorder: Option<Recorder>,
}

impl CallTable {
    pub(super) fn new(
        requests: RequestGenerator,
        links: usize,
        expected: Arc<ExpectedEvents>,
        recorder: Option<Recorder>,
    ) -> CallTable {
        CallTable {
            requests,
            tally: Tally::default(),
            totals: Totals::default(),
            member_of: Vec::new(),
            rejected_token: None,
            window: Window::default(),
            calls: Vec::new(),
            free: Vec::new(),
            generation: 0,
            open_count: 0,
            busy: vec![0; links],
            renewals: vec![Renewals::default(); links],
            watches: Vec::new(),
            watches_of_all: 0,
            expected,
            filling: false,
            fill_failure: None,
            successes: None,
            last_counted_ns: 0,
            recorder,
        }
    }

    /// Reserves a place for a new call, and returns its token. `valid_ns` lasts from its sending to its deadline.
    pub(super) fn open(
        &mut self,
        asked: RequestInfo,
        request: &[u8],
        link: usize,
        start_ns: u64,
        valid_ns: Range<u64>,
    ) -> u64 {
        self.generation = (self.generation + 1) & 0x3fff_ffff;
        let call = Call {
            asked,
            link,
            stream: 0,
            start_ns,
            sent_ns: valid_ns.start,
            expires_ns: valid_ns.end,
            generation: self.generation,
            open: true,
            verdict: None,
            revision: 0,
            request: match self.recorder {
                Some(_) => request.to_vec(),
                None => Vec::new(),
            },
            answer: None,
        };
        let place = match self.free.pop() {
            Some(place) => {
                self.calls[place as usize] = call;
                place
            }
            None => {
                self.calls.push(call);
                (self.calls.len() - 1) as u32
            }
        };
        self.open_count += 1;
        self.busy[link] += 1;
        u64::from(self.generation) << 32 | u64::from(place)
    }

    /// Stores the stream of a call that was sent.
    pub(super) fn sent(&mut self, token: u64, stream: u32) {
        if let Some(call) = self.call(token) {
            call.stream = stream;
        }
    }

    /// Returns the token of a connection's stream of renewals.
    pub(super) fn renewal_token(link: usize) -> u64 {
        RENEW_TOKEN | link as u64
    }

    fn call(&mut self, token: u64) -> Option<&mut Call> {
        let call = self.calls.get_mut((token & 0xffff_ffff) as usize)?;
        (call.open && u64::from(call.generation) == token >> 32).then_some(call)
    }

    /// Handles an event of a connection.
    pub(super) fn handle(&mut self, link: usize, event: Event<'_>, now_ns: u64) {
        match event {
            Event::Message(token, message) if token & WATCH_TOKEN != 0 => {
                self.watch_message(token, message, now_ns);
            }
            Event::Message(token, message) if token & RENEW_TOKEN != 0 => {
                if let Some(token) = self.renewals[link].waiting.pop_front() {
                    self.message(token, message, now_ns);
                    self.ended(token, End::Ok, now_ns);
                }
            }
            Event::Message(token, message) => self.message(token, message, now_ns),
            Event::Ended(token, end) if token & WATCH_TOKEN != 0 => {
                let place = (token & !WATCH_TOKEN) as usize;
                let watch = &mut self.watches[place];
                (watch.wanted, watch.lost) = (0, true);
                if let Some(recorder) = &mut self.recorder {
                    recorder.watch_ended(place, now_ns);
                }
                let (code, text) = failure(&end);
                self.tally.failed(watch.events(0), &code, &text);
            }
            Event::Ended(token, end) if token & RENEW_TOKEN != 0 => {
                let renewals = std::mem::take(&mut self.renewals[link]);
                // The stream may end with OK; its renewals still have no response.
                let end = match end {
                    End::Ok => End::Broken("the stream of renewals ended".into()),
                    end => end,
                };
                for token in renewals.waiting {
                    self.ended(token, end.clone(), now_ns);
                }
            }
            Event::Ended(token, end) => self.ended(token, end, now_ns),
        }
    }

    fn message(&mut self, token: u64, message: &[u8], now_ns: u64) {
        let Some(asked) = self.call(token).map(|call| call.asked) else {
            return;
        };
        let verdict = self.requests.judge(&asked, message, now_ns);
        let revision = self.requests.judged_revision();
        let recorded = self.recorder.is_some();
        if let Some(call) = self.call(token) {
            call.verdict = Some(verdict);
            call.revision = revision;
            call.answer = recorded.then(|| message.to_vec());
        }
    }

    fn ended(&mut self, token: u64, end: End, now_ns: u64) {
        let Some(call) = self.call(token) else {
            return;
        };
        let verdict = call.verdict.take();
        let (subject, revision, link) = (call.asked.subject, call.revision, call.link);
        let late = call.expires_ns <= now_ns;
        let attempt = &self.close((token & 0xffff_ffff) as usize, Some(&end), now_ns);
        let operation = attempt.operation;
        match (end, verdict) {
            // Deadlines are checked only every few milliseconds, so the call may be late.
            (End::Ok, Some(Ok(_))) if late && !self.filling => {
                self.timed_out(attempt, TIMEOUT, "the response came after the timeout");
            }
            (End::Ok, Some(Ok(effect))) => {
                self.totals.succeeded += 1;
                self.totals.last_success_ns = now_ns;
                if let Some(successes) = self.successes.as_ref().filter(|_| !self.filling) {
                    successes.add(now_ns);
                }
                let is_put = matches!(operation.kind, Kind::Put | Kind::Txn | Kind::Create);
                if is_put && effect == Effect::Done && !self.filling {
                    self.expected
                        .acknowledged(operation.load, subject, revision);
                }
                self.count_success(attempt, effect);
            }
            (End::Ok, Some(Err(why))) => self.failed(attempt, WRONG_ANSWER, &why),
            (End::Ok, None) => self.failed(attempt, WRONG_ANSWER, "an OK without a message"),
            (end, _) => {
                let (code, text) = failure(&end);
                if rejects_token(&text) {
                    self.rejected_token = Some(link);
                }
                // A server may give up before the client, or reset the stream at the client's deadline.
                let has_expired = matches!(
                    end,
                    End::Status(DEADLINE_EXCEEDED, _) | End::NoStatus(DEADLINE_EXCEEDED, _)
                );
                if late || has_expired || text.contains("request timed out") {
                    self.timed_out(attempt, &code, &text);
                } else {
                    self.failed(attempt, &code, &text);
                }
            }
        }
    }

    /// Returns whether a key is still there although its lease should have ended in the window.
    pub(super) fn awaits_ends(&self) -> bool {
        self.requests.overdue(self.window.until_ns).next().is_some()
    }

    /// Ends the calls in flight at the end of the run.
    pub(super) fn give_up(&mut self, now_ns: u64) {
        if let Some(recorder) = &mut self.recorder {
            (0..self.watches.len()).for_each(|stream| recorder.watch_ended(stream, now_ns));
        }
        for (load, end_ns) in self.requests.overdue(self.window.until_ns) {
            if self.window.holds(end_ns) && end_ns <= now_ns {
                let expiries = self.tally.of(Kind::Expiry.at(load));
                expiries.add_error(TIMEOUT, "the key is still there");
                expiries.add_timeout(now_ns.saturating_sub(end_ns));
            }
        }
        for place in 0..self.calls.len() {
            if self.calls[place].open {
                self.close(place, None, now_ns);
            }
        }
    }

    /// Frees the call at `place`, and records it with its end; `None` for a call without a response in time.
    fn close(&mut self, place: usize, end: Option<&End>, now_ns: u64) -> Attempt {
        let call = &mut self.calls[place];
        call.open = false;
        self.free.push(place as u32);
        self.open_count -= 1;
        self.busy[call.link] -= 1;
        if let Some(recorder) = &mut self.recorder {
            let (method, times) = (call.asked.method, (call.start_ns, now_ns));
            let outcome = outcome(method, end, call.answer.as_deref());
            recorder.over(call.link, method, &call.request, times, outcome);
        }
        Attempt {
            operation: call.asked.operation,
            sent: Some((call.link, call.sent_ns)),
            waited_ns: call.start_ns..now_ns,
        }
    }

    fn member(&mut self, attempt: &Attempt) -> Option<&mut OpResult> {
        self.totals
            .members
            .get_mut(*self.member_of.get(attempt.sent?.0)?)
    }

    fn count_success(&mut self, attempt: &Attempt, effect: Effect) {
        let Range { start, end } = attempt.waited_ns;
        if !self.window.holds(start) {
            return;
        }
        self.last_counted_ns = end;
        let counted = self.tally.of(attempt.operation);
        counted.latency.record_ns(end.saturating_sub(start));
        counted.misses += u64::from(effect == Effect::Miss);
        counted.conflicts += u64::from(effect == Effect::Conflict);
        if let Some(member) = self.member(attempt) {
            member.latency.record_ns(end.saturating_sub(start));
        }
        self.keep_times(attempt);
        if let (Some(parts), Some((_, sent_ns))) = (&mut self.totals.parts, attempt.sent) {
            parts.lateness.record_ns(sent_ns.saturating_sub(start));
            parts.service.record_ns(end.saturating_sub(sent_ns));
        }
    }

    fn failed(&mut self, attempt: &Attempt, code: &str, why: &str) {
        if self.filling {
            self.fill_failure
                .get_or_insert_with(|| format!("{code}: {why}"));
        } else if self.window.holds(attempt.waited_ns.start) || code == WRONG_ANSWER {
            // A wrong response counts also outside the measured part.
            self.tally.failed(attempt.operation, code, why);
            if let Some(member) = self.member(attempt) {
                member.add_error(code, why);
            }
        }
    }

    /// Keeps a request for the search for causes.
    fn keep_times(&mut self, attempt: &Attempt) {
        let (sent, waited_ns) = (attempt.sent, &attempt.waited_ns);
        if !self.totals.members.is_empty() {
            self.totals.slowest.add(Timed {
                kind: attempt.operation.kind,
                member: sent.map(|(link, _)| self.member_of[link]),
                thread: self.totals.thread,
                due_ns: waited_ns.start,
                sent_ns: sent.map_or(waited_ns.end, |(_, sent_ns)| sent_ns),
                end_ns: waited_ns.end,
            });
        }
    }

    /// Counts a failure whose time from the planned start belongs in the percentiles.
    fn timed_out(&mut self, attempt: &Attempt, code: &str, why: &str) {
        self.failed(attempt, code, why);
        let Range { start, end } = attempt.waited_ns;
        if self.window.holds(start) {
            self.keep_times(attempt);
            let waited_ns = end.saturating_sub(start);
            self.tally.of(attempt.operation).add_timeout(waited_ns);
            if let Some(member) = self.member(attempt) {
                member.add_timeout(waited_ns);
            }
        }
    }

    /// Counts an operation that was due and never sent.
    pub(super) fn never_sent(&mut self, operation: PrefixKind, waited_ns: Range<u64>) {
        let why = "the servers were too slow to accept it before the timeout";
        let attempt = Attempt {
            operation,
            sent: None,
            waited_ns,
        };
        self.timed_out(&attempt, "not sent", why);
    }

    /// Ends the expired calls, and gives their connections and streams to `cancel`.
    pub(super) fn expire(
        &mut self,
        now_ns: u64,
        timeout_ms: u128,
        cancel: &mut impl FnMut(usize, u32),
    ) {
        for place in 0..self.calls.len() {
            let call = &self.calls[place];
            if !call.open || call.expires_ns > now_ns {
                continue;
            }
            // Renewals share a stream, which stays open. Late responses are ignored.
            if call.asked.operation.kind != Kind::Renew {
                cancel(call.link, call.stream);
            }
            let attempt = self.close(place, None, now_ns);
            let why = format!("no response within {timeout_ms} ms");
            self.timed_out(&attempt, TIMEOUT, &why);
        }
    }
}

/// Returns code and text of a failed call.
fn failure(end: &End) -> (String, String) {
    match end {
        End::Ok => ("OK".into(), String::new()),
        End::Status(code, text) | End::NoStatus(code, text) => (code_name(*code), text.clone()),
        End::NotTaken(text) => (NOT_TAKEN.into(), text.clone()),
        End::Broken(text) => (BROKEN.into(), text.clone()),
    }
}

/// Returns gRPC's name of a code.
fn code_name(code: u32) -> String {
    match Code::ALL.into_iter().find(|known| *known as u32 == code) {
        Some(known) => format!("{known:?}"),
        // Kontiki never sends these two.
        None if code == 6 => "AlreadyExists".to_owned(),
        None if code == 10 => "Aborted".to_owned(),
        None => format!("code {code}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{KeyOrder, KeySpec, PrefixLoad, Revisions, ValueSpec};
    use kontiki_harness::messages as pb;
    use prost::Message as _;

    const KEYS: u64 = 2;

    fn calls() -> CallTable {
        let keys = KeySpec {
            count: KEYS,
            size_bytes: 8,
            prefix: "k/".into(),
            order: KeyOrder::Sequential,
        };
        let spec = PrefixLoad {
            watchers: 3,
            watched_keys: KEYS,
            ..PrefixLoad::new(vec![(Kind::Put, 1.0)], keys, ValueSpec::equal(16), 1)
        };
        let revisions = [Revisions::new(&spec)];
        let spec = spec.into();
        let expected = Arc::new(ExpectedEvents::new(&spec, 1));
        let mut calls = CallTable::new(
            RequestGenerator::new(&spec, 0, 1, &revisions),
            1,
            expected,
            None,
        );
        calls.window = Window {
            from_ns: 0,
            until_ns: SECOND_NS,
        };
        calls
    }

    fn acknowledgement(revision: u64) -> Vec<u8> {
        let mut response = pb::PutResponse::default();
        response.header.get_or_insert_default().revision = revision as i64;
        response.encode_to_vec()
    }

    /// A put of the next key is asked for, and acknowledged with `revision`.
    fn put(calls: &mut CallTable, revision: u64) {
        let mut request = Vec::new();
        let asked = calls.requests.next(1, &mut request);
        let token = calls.open(asked, &request, 0, 1, 1..SECOND_NS);
        let answer = acknowledgement(revision);
        calls.handle(0, Event::Message(token, &answer), 2);
        calls.handle(0, Event::Ended(token, End::Ok), 2);
    }

    fn watchers(calls: &mut CallTable) -> u64 {
        let token = calls.open_watch(0, 3);
        for watcher in 0..3 {
            calls.watch_asked(token, (0, watcher), &[]);
            let created = pb::WatchResponse {
                watch_id: watcher as i64,
                created: true,
                ..Default::default()
            }
            .encode_to_vec();
            calls.handle(0, Event::Message(token, &created), 1);
        }
        calls.begin_load();
        token
    }

    fn event(calls: &mut CallTable, token: u64, watcher: u64, revision: u64) {
        let kv = pb::KeyValue {
            key: "k/".into(),
            mod_revision: revision as i64,
            value: vec![0; 16].into(),
            ..Default::default()
        };
        let events = vec![pb::Event {
            kv: Some(kv),
            ..Default::default()
        }];
        let message = pb::WatchResponse {
            watch_id: watcher as i64,
            events,
            ..Default::default()
        }
        .encode_to_vec();
        calls.handle(0, Event::Message(token, &message), 3);
    }

    fn missing(calls: &mut CallTable) -> u64 {
        calls.miss_events(SECOND_NS);
        let sample = calls.tally.hand_over(0);
        let events = sample.kinds.iter().find(|(it, _)| it.kind == Kind::Event);
        let error = events.and_then(|(_, counted)| counted.errors.get("event missing"));
        error.map_or(0, |error| error.count)
    }

    /// Goal: the latency counts from the planned start, and is the sum of lateness and service time.
    #[test]
    fn parts_of_the_latency() {
        let (mut calls, mut request) = (calls(), Vec::new());
        calls.totals.parts = Some(Box::default());
        let asked = calls.requests.next(100, &mut request);
        let token = calls.open(asked, &request, 0, 100, 130..1_000);
        calls.handle(0, Event::Message(token, &acknowledgement(2)), 600);
        calls.handle(0, Event::Ended(token, End::Ok), 600);
        let parts = calls.totals.parts.expect("it was set");
        let all = [
            &calls.tally.of(asked.operation).latency,
            &parts.lateness,
            &parts.service,
        ];
        assert_eq!(all.map(|latency| latency.max_ns()), [500, 30, 470]);
    }

    /// Goal: an answer after the patience is no success, whether the timeout was noticed before it or not.
    #[test]
    fn late_answers() {
        let mut calls = calls();
        let mut check = |answered_ns: u64, expected: (u64, u64)| {
            let mut request = Vec::new();
            let asked = calls.requests.next(1, &mut request);
            let token = calls.open(asked, &request, 0, 1, 1..1_000);
            let answer = acknowledgement(answered_ns);
            calls.handle(0, Event::Message(token, &answer), answered_ns);
            calls.handle(0, Event::Ended(token, End::Ok), answered_ns);
            let sample = calls.tally.hand_over(0);
            let [
                (
                    PrefixKind {
                        kind: Kind::Put, ..
                    },
                    counted,
                ),
            ] = &sample.kinds[..]
            else {
                panic!("puts only: {sample:?}");
            };
            let errors = counted.errors.get(TIMEOUT).map_or(0, |error| error.count);
            assert_eq!((counted.count(), errors), expected, "{answered_ns}");
            assert_eq!(counted.latency.count(), 1);
        };
        check(999, (1, 0));
        check(1_000, (0, 1));
        check(5_000, (0, 1));
    }

    /// Goal: a load waits until each watcher has seen every acknowledged put of its key; what never comes is an error,
    /// one for each watcher and put.
    #[test]
    fn waits_for_events() {
        let mut calls = calls();
        let token = watchers(&mut calls);
        assert!(!calls.awaits_events());
        // Keys in turn: watchers 0 and 2 have the first, watcher 1 the second.
        for revision in [2, 3, 4] {
            put(&mut calls, revision);
        }
        assert!(calls.awaits_events());
        assert_eq!(missing(&mut calls), 5);
        for (watcher, revision) in [(0, 2), (0, 4), (1, 3), (2, 4)] {
            event(&mut calls, token, watcher, revision);
        }
        // One lost in the middle is missing too.
        assert_eq!(missing(&mut calls), 1);
        event(&mut calls, token, 2, 5);
        assert!(!calls.awaits_events());
        assert_eq!(missing(&mut calls), 0);
        // One more event, of a put whose response was lost, does not replace the newest.
        put(&mut calls, 6);
        event(&mut calls, token, 1, 6);
        put(&mut calls, 7);
        event(&mut calls, token, 0, 7);
        assert_eq!(missing(&mut calls), 1);
        // Watchers that are gone are an error of their own, once.
        calls.handle(0, Event::Ended(token, End::Broken("gone".into())), 4);
        assert!(!calls.awaits_events());
    }
}
