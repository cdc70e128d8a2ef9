//! Reads of an interval at one revision, in slices, with everything etcd lets a range ask for.
//!
//! A read is pinned to its revision when it is created: what commits or is compacted later does not
//! change or break it. Never sees an uncommitted version, except inside a transaction.
//!
//! Once no further key can be in the response, the rest of the interval is counted without a visit to each key
//! (`count.rs`). A response that grows too large drops its keys and continues as a cursor (`cursor.rs`).

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use super::answer::{self, Packer, Parts};
use super::count::{CountJob, Counted};
use super::cursor::{self, Cursor, Order, Selection};
use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::Versions;
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::request::{
    KeyValue, KeyspaceError, RangeRequest, RangeResponse, SortOrder, SortTarget,
};
use crate::keyspace::steps::{EMIT_STEPS, RESPONSE_KEY_STEPS, SORT_STEPS, Steps};
use crate::keyspace::value::packed::{Bases, Plain};
use crate::keyspace::value::record::{Form, Key, Record};

/// Memory of a key among those that are sorted: its rank, its place in the tree, and then in the order of a cursor.
const SORTED_KEY_BYTES: usize = 96;

/// The answer to a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeResult {
    /// The committed main revision when the read was created, for the header.
    pub revision: i64,
    /// The keys.
    pub response: RangeResponse,
}

/// A range of the committed state that is under way.
#[derive(Debug)]
pub struct RangeJob {
    revision: i64,
    scan: Scan,
    /// None for a single key, which was read at creation.
    pin: Option<Pin>,
    /// Steps in which the value of that key was expanded.
    unpaid_steps: usize,
}

impl RangeJob {
    /// Starts a read at the committed state as it is now. A single key is read at once.
    ///
    /// # Errors
    /// [`KeyspaceError::Compacted`] or [`KeyspaceError::FutureRevision`] by the request's revision.
    pub fn new(keyspace: &mut Keyspace, request: RangeRequest) -> Result<RangeJob, KeyspaceError> {
        let revision = keyspace.committed_revision();
        let at = match request.revision {
            ..=0 => revision,
            at if at > revision => return Err(KeyspaceError::FutureRevision),
            at if at < keyspace.compacted_revision() => return Err(KeyspaceError::Compacted),
            at => at,
        };
        let mut scan = Scan::new(request, at);
        let mut steps = Steps::new(1);
        let pin = if scan.span.point().is_some() {
            scan.walk(keyspace, &mut steps);
            None
        } else {
            Some(keyspace.pins.pin(at))
        };
        Ok(RangeJob {
            revision,
            scan,
            pin,
            unpaid_steps: steps.overdraft(),
        })
    }

    /// Works for what is left of the slice; the answer when it is complete.
    pub fn run(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> Option<RangeResult> {
        steps.take_many(std::mem::take(&mut self.unpaid_steps));
        let response = self.scan.run(keyspace, steps)?;
        self.pin = None;
        Some(RangeResult {
            revision: self.revision,
            response,
        })
    }
}

/// The walk itself, without the questions of what is readable and for how long.
#[derive(Clone, Debug)]
pub(in crate::keyspace) struct Scan {
    /// Interval that has not been visited or counted yet.
    span: Span,
    phase: Phase,
    backward: bool,
    collector: Collector,
}

#[derive(Clone, Debug)]
enum Phase {
    /// Measures the values that a sort will hold or expand, so that the caller can book them first.
    Size(Box<Sizing>),
    /// Visits keys until none that follows can be in the response.
    Select,
    /// Counts the rest of the interval; none before the count has begun.
    Count(Option<CountJob>),
    /// Visits the rest of the interval to count it.
    Visit,
    /// Completes the response.
    Emit,
}

/// Values that a sort by value has visited so far.
#[derive(Clone, Debug)]
struct Sizing {
    rest: Span,
    candidate_count: usize,
    /// Sum and largest size: of all values, and of the packed ones.
    sizes: [(usize, usize); 2],
}

impl Scan {
    /// A walk that sees main revision `at` as the newest.
    pub(in crate::keyspace) fn new(request: RangeRequest, at: i64) -> Scan {
        let filters = Filters {
            mod_min: request.min_mod_revision,
            mod_max: request.max_mod_revision,
            create_min: request.min_create_revision,
            create_max: request.max_create_revision,
        };
        let limit = usize::try_from(request.limit)
            .ok()
            .filter(|limit| *limit > 0);
        let sorted = request.sort_target != SortTarget::Key && !request.count_only;
        // etcd's quirk: without an explicit order the limit cuts the walk in key order, with one key to
        // spare, and only what was walked is sorted.
        let quirk = sorted && request.sort_order == SortOrder::None && !filters.any();
        let collector = Collector {
            at,
            limit: limit.unwrap_or(usize::MAX),
            filters,
            count_only: request.count_only,
            settles_at_limit: !request.count_only && (!sorted || quirk),
            count_skipped: request.count_skipped,
            candidates: limit
                .filter(|_| quirk)
                .map_or(usize::MAX, |limit| limit.saturating_add(1)),
            sort: sorted.then_some(request.sort_target),
            descend: request.sort_order == SortOrder::Descend,
            parts: Parts {
                value: !request.keys_only,
                lease: !request.keys_only || request.sort_target == SortTarget::Value,
            },
            packer: Packer::default(),
            kvs: Vec::new(),
            packed_bytes: 0,
            whole_bytes_max: request
                .whole_bytes_max
                .map_or(usize::MAX, |bytes| bytes as usize),
            measured: None,
            sorted: BTreeMap::new(),
            expanded_bytes: 0,
            expanded_bytes_max: 0,
            compared_bytes_max: 0,
            limits_single_key: false,
            matched: 0,
            count: 0,
        };
        let backward = !sorted && request.sort_order == SortOrder::Descend && !request.count_only;
        let span = Span::of(&request.range);
        let phase = if request.count_only && span.point().is_none() {
            Phase::Count(None)
        } else if collector.sort == Some(SortTarget::Value)
            && request.whole_bytes_max.is_some()
            && span.point().is_none()
        {
            Phase::Size(Box::new(Sizing {
                rest: span.clone(),
                candidate_count: 0,
                sizes: Default::default(),
            }))
        } else {
            Phase::Select
        };
        Scan {
            span,
            phase,
            backward,
            collector,
        }
    }

    /// Lets even a single key become a cursor, if the request allows cursors.
    pub(in crate::keyspace) fn limit_single_key(&mut self) {
        self.collector.limits_single_key = true;
    }

    /// Works for what is left of the slice; the answer when it is complete. A key costs a step when it
    /// is visited, and more when it is sorted.
    pub(in crate::keyspace) fn run(
        &mut self,
        keyspace: &Keyspace,
        steps: &mut Steps,
    ) -> Option<RangeResponse> {
        let is_complete = self.work(keyspace, steps);
        if self.collector.is_too_large() {
            return Some(RangeResponse {
                rest: Some(Box::new(self.make_cursor(keyspace))),
                ..RangeResponse::default()
            });
        }
        if !is_complete && self.collector.whole_bytes_max == usize::MAX {
            let sorted = &keyspace.sorted_bytes;
            sorted.set(sorted.get().max(self.collector.expanded_bytes));
        }
        is_complete.then(|| self.collector.finish())
    }

    /// Continues the walk of a cursor for what is left of the slice. Returns the response without keys, and its keys, when
    /// it is complete.
    pub(in crate::keyspace) fn measure(
        &mut self,
        keyspace: &Keyspace,
        steps: &mut Steps,
    ) -> Option<(RangeResponse, Selection)> {
        self.work(keyspace, steps).then(|| {
            let selection = self.collector.measured.take();
            (
                self.collector.finish(),
                *selection.expect("it is the walk of a cursor"),
            )
        })
    }

    /// Returns the memory of the keys that are sorted so far, if the read has filters.
    pub(super) fn filtered_sort_bytes(&self) -> Option<usize> {
        let collector = &self.collector;
        (collector.filters.any()).then_some(collector.sorted.len() * SORTED_KEY_BYTES)
    }

    /// Returns the most memory that the sort takes for expanded values.
    pub(super) fn expanded_bytes_max(&self) -> usize {
        self.collector.expanded_bytes_max
    }

    /// Returns the part of that which is certain. Values may have been packed since they were measured.
    pub(super) fn expanded_bytes_min(&self) -> usize {
        let collector = &self.collector;
        match collector.limit {
            usize::MAX => collector.expanded_bytes.max(collector.expanded_bytes_max),
            _ => collector.expanded_bytes,
        }
    }

    /// Drops the packed keys, and returns the cursor that will find them again.
    #[cold]
    fn make_cursor(&mut self, keyspace: &Keyspace) -> Cursor {
        let collector = &mut self.collector;
        let kvs = std::mem::take(&mut collector.kvs);
        let (order, sorted_count) = if collector.sort.is_some() {
            let unvisited = match self.phase {
                Phase::Select => keyspace.keys.count(&self.span).held,
                _ => 0,
            };
            let count = kvs.len() + collector.sorted.len() + unvisited;
            (Order::default(), count.min(collector.limit))
        } else {
            let order = Order::ByKey {
                span: cursor::span_from(&kvs[0].key, &self.span, self.backward),
                backward: self.backward,
                filters: collector.filters,
            };
            (order, 0)
        };
        collector.measured = Some(Box::new(Selection::new(order, collector.parts, &kvs)));
        collector.packer = Packer::default();
        for ((_, key), ranked) in &mut collector.sorted {
            if let Ranked::Version(record, _) = ranked {
                *ranked = Ranked::Measured(answer::wire_size(key.bytes(), record, collector.parts));
            }
        }
        let at = collector.at;
        Cursor::new(keyspace, self.clone(), at, sorted_count * SORTED_KEY_BYTES)
    }

    /// Works for what is left of the slice; whether the walk is complete.
    fn work(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> bool {
        loop {
            let goes_on = match &self.phase {
                Phase::Size(_) => self.size(keyspace, steps),
                Phase::Select | Phase::Visit => self.walk(keyspace, steps),
                Phase::Count(_) => self.count(keyspace, steps),
                Phase::Emit => return self.collector.emit(steps),
            };
            if !goes_on {
                return false;
            }
        }
    }

    /// Measures values for what is left of the slice. Returns whether the sort may begin.
    #[cold]
    fn size(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> bool {
        let (Phase::Size(sizing), collector) = (&mut self.phase, &mut self.collector) else {
            return true;
        };
        let mut is_complete = true;
        keyspace.keys.walk(&mut sizing.rest, false, |_, versions| {
            let is_needed = sizing.candidate_count < collector.candidates;
            if !(is_needed && steps.take()) {
                is_complete = !is_needed;
                return ControlFlow::Break(Bound::Included(()));
            }
            let record = versions.live_at(collector.at);
            if let Some(record) = record.filter(|record| collector.filters.pass(record)) {
                sizing.candidate_count += 1;
                let sizes = [record.value_bytes(), expanded_bytes(record)];
                for ((sum, largest), size) in sizing.sizes.iter_mut().zip(sizes) {
                    (*sum, *largest) = (*sum + size, size.max(*largest));
                }
            }
            ControlFlow::Continue(())
        });
        if is_complete {
            let count = collector.limit.saturating_add(1);
            [collector.compared_bytes_max, collector.expanded_bytes_max] = sizing
                .sizes
                .map(|(sum, largest)| sum.min(largest.saturating_mul(count)));
            self.phase = Phase::Select;
        }
        is_complete && !collector.is_too_large()
    }

    /// Counts the rest of the interval for what is left of the slice; whether this phase is complete.
    fn count(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> bool {
        if steps.spent() {
            return false;
        }
        let job = match std::mem::replace(&mut self.phase, Phase::Visit) {
            Phase::Count(Some(job)) => Some(job),
            _ => CountJob::new(keyspace, &self.span, self.collector.at, steps),
        };
        let Some(mut job) = job else {
            return true;
        };
        match job.run(keyspace, &self.span, steps) {
            Counted::Pending => {
                self.phase = Phase::Count(Some(job));
                return false;
            }
            Counted::Keys(count) => {
                self.collector.count += count;
                self.phase = Phase::Emit;
            }
            Counted::TooLong => {}
        }
        true
    }

    /// Visits keys for what is left of the slice; whether this phase is complete.
    fn walk(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> bool {
        let keys = &keyspace.keys;
        let Scan {
            span, collector, ..
        } = self;
        if let Some(key) = span.point() {
            if !steps.take() {
                return false;
            }
            if let Some(versions) = keys.find(key)
                && let Some(record) = versions.live_at(collector.at)
            {
                match collector.admit(record) {
                    Admission::Direct => {
                        collector.pay_expansion(record, steps);
                        let kv = answer::single(key.clone(), record, collector.parts, || {
                            versions.after(record)
                        });
                        collector.kvs.push(kv);
                    }
                    Admission::Ranked => {
                        collector.rank(&Key::new(key), versions, record, steps);
                    }
                    Admission::Refused => {}
                }
            }
            self.phase = Phase::Emit;
            return true;
        }
        let selects = matches!(self.phase, Phase::Select);
        let mut settled = false;
        let stopped = keys.walk(span, self.backward, |key, versions| {
            if !steps.take() {
                return ControlFlow::Break(Bound::Included(()));
            }
            collector.visit(key, versions, steps);
            settled = selects && collector.is_settled();
            match settled {
                true => ControlFlow::Break(Bound::Excluded(())),
                false => ControlFlow::Continue(()),
            }
        });
        if !stopped {
            self.phase = Phase::Emit;
            return true;
        }
        if settled {
            self.phase = if collector.count_skipped {
                Phase::Emit
            } else {
                Phase::Count(None)
            };
        }
        settled
    }
}

/// Bounds of revisions, each in force when not zero.
#[derive(Clone, Copy, Debug)]
pub(in crate::keyspace) struct Filters {
    mod_min: i64,
    mod_max: i64,
    create_min: i64,
    create_max: i64,
}

impl Filters {
    fn any(self) -> bool {
        self.mod_min != 0 || self.mod_max != 0 || self.create_min != 0 || self.create_max != 0
    }

    pub(in crate::keyspace) fn pass(self, record: &Record) -> bool {
        let within = |value, min, max| (min == 0 || value >= min) && (max == 0 || value <= max);
        within(record.main(), self.mod_min, self.mod_max)
            && within(record.create(), self.create_min, self.create_max)
    }
}

/// Treatment of a live key of the interval.
enum Admission {
    /// Next key of the response.
    Direct,
    /// Takes part in sorting.
    Ranked,
    /// Is only counted.
    Refused,
}

/// Takes the visited versions and makes the answer of them.
#[derive(Clone, Debug)]
struct Collector {
    at: i64,
    limit: usize,
    filters: Filters,
    count_only: bool,
    /// With more keys than the limit, those that follow cannot be in the response.
    settles_at_limit: bool,
    /// Keys that cannot be in the response need not be counted.
    count_skipped: bool,
    /// Number of keys, in key order, that take part in sorting.
    candidates: usize,
    sort: Option<SortTarget>,
    descend: bool,
    parts: Parts,
    packer: Packer,
    kvs: Vec<KeyValue>,
    /// Memory of `kvs`.
    packed_bytes: usize,
    whole_bytes_max: usize,
    /// Keys of the response in place of `kvs`, once it has become a cursor.
    measured: Option<Box<Selection>>,
    /// The best `limit` candidates so far, best first, equal ones in key order. Kept in order all the
    /// time: sorting a million keys at the end could not be cut into slices.
    sorted: BTreeMap<(Rank, Key), Ranked>,
    /// Size of the values in `sorted` that are expanded.
    expanded_bytes: usize,
    /// Peak of `expanded_bytes`, as measured before the sort.
    expanded_bytes_max: usize,
    /// Peak size of the compared values, with the plain ones that the keyspace shares.
    compared_bytes_max: usize,
    /// Whether a single key may be too large.
    limits_single_key: bool,
    /// Keys that passed the filters.
    matched: usize,
    count: i64,
}

impl Collector {
    fn visit(&mut self, key: &Key, versions: Versions<'_>, steps: &mut Steps) {
        if let Some(record) = versions.live_at(self.at) {
            match self.admit(record) {
                Admission::Direct => {
                    if self.measured.is_none() {
                        steps.take_many(RESPONSE_KEY_STEPS + Steps::of_bytes(record.value_bytes()));
                    }
                    self.pay_expansion(record, steps);
                    self.add(key, record, || versions.after(record));
                }
                Admission::Ranked => {
                    steps.take_many(SORT_STEPS);
                    self.rank(key, versions, record, steps);
                }
                Admission::Refused => {}
            }
        }
    }

    /// Pays for the connection's core, which expands all values of a whole response in one turn.
    #[inline]
    fn pay_expansion(&self, record: &Record, steps: &mut Steps) {
        if record.form() != Form::Plain && self.parts.value && self.measured.is_none() {
            steps.take_many(record.expand_steps());
        }
    }

    /// Adds the next key of the response. `newer` gives the versions that follow it.
    fn add<'a, I: Iterator<Item = &'a Record>>(
        &mut self,
        key: &Key,
        record: &Record,
        newer: impl FnOnce() -> I,
    ) {
        if let Some(selection) = &mut self.measured {
            return selection.add(key, answer::wire_size(key.bytes(), record, self.parts));
        }
        let kv = self.packer.pack(key.bytes(), record, self.parts, newer);
        self.packed_bytes += kv.held_bytes();
        self.kvs.push(kv);
    }

    /// Whether the response is to become a cursor. A single key is as small as a request.
    fn is_too_large(&self) -> bool {
        let size_bytes = match self.kvs.len() + self.sorted.len() {
            0 => 0,
            1 if !self.limits_single_key => 0,
            // The response to a request for one key does not count in `packed_bytes`.
            1 if let [single] = &self.kvs[..] => single.held_bytes(),
            _ => self.packed_bytes + self.expanded_bytes + self.sorted.len() * SORTED_KEY_BYTES,
        };
        size_bytes.max(self.compared_bytes_max) > self.whole_bytes_max
    }

    /// Whether no key that follows can be in the response.
    fn is_settled(&self) -> bool {
        self.settles_at_limit && self.matched > self.limit
    }

    /// Counts a live key, and tells what becomes of it.
    fn admit(&mut self, record: &Record) -> Admission {
        self.count += 1;
        if self.count_only || !self.filters.pass(record) {
            return Admission::Refused;
        }
        self.matched += 1;
        match self.sort {
            Some(_) if self.matched <= self.candidates => Admission::Ranked,
            None if self.matched <= self.limit => Admission::Direct,
            _ => Admission::Refused,
        }
    }

    fn rank(&mut self, key: &Key, versions: Versions<'_>, record: &Record, steps: &mut Steps) {
        let target = match self.sort {
            Some(SortTarget::Version) => Target::Number(record.version()),
            Some(SortTarget::Create) => Target::Number(record.create()),
            Some(SortTarget::Mod) => Target::Number(record.main()),
            Some(SortTarget::Value) => {
                steps.take_many(record.expand_steps());
                self.expanded_bytes += expanded_bytes(record);
                Target::Value(
                    versions.plain(record).into_owned(),
                    record.form() != Form::Plain,
                )
            }
            Some(SortTarget::Key) | None => return,
        };
        let rank = if self.descend {
            Rank::Descending(Reverse(target))
        } else {
            Rank::Ascending(target)
        };
        let ranked = match self.measured {
            Some(_) => Ranked::Measured(answer::wire_size(key.bytes(), record, self.parts)),
            None => Ranked::Version(
                record.clone(),
                Bases::new(record, || versions.after(record)),
            ),
        };
        self.sorted.insert((rank, key.clone()), ranked);
        // The worst can never be in the answer.
        if self.sorted.len() > self.limit
            && let Some(((worst, _), _)) = self.sorted.pop_last()
        {
            self.expanded_bytes -= worst.expanded_bytes();
        }
    }

    /// Moves sorted versions into the answer; whether all are there.
    fn emit(&mut self, steps: &mut Steps) -> bool {
        if self.kvs.capacity() == 0 && self.measured.is_none() {
            // Growing would move all of a large answer at once.
            self.kvs.reserve_exact(self.sorted.len());
        }
        while !self.sorted.is_empty() {
            if !steps.take_many(EMIT_STEPS) {
                return false;
            }
            let ((rank, key), ranked) = self.sorted.pop_first().expect("it is not empty");
            self.expanded_bytes -= rank.expanded_bytes();
            match ranked {
                Ranked::Version(record, bases) => {
                    self.pay_expansion(&record, steps);
                    self.add(&key, &record, || bases.iter());
                }
                Ranked::Measured(size_bytes) => {
                    let selection = self.measured.as_mut().expect("only a cursor measures");
                    selection.add(&key, size_bytes);
                }
            }
        }
        true
    }

    fn finish(&mut self) -> RangeResponse {
        RangeResponse {
            kvs: std::mem::take(&mut self.kvs),
            more: !self.count_only && self.matched > self.limit,
            count: self.count,
            rest: None,
        }
    }
}

/// The place of a key in a sorted answer; all of one answer are of one kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ascending(Target),
    Descending(Reverse<Target>),
}

impl Rank {
    fn expanded_bytes(&self) -> usize {
        match self {
            Rank::Ascending(Target::Value(plain, true))
            | Rank::Descending(Reverse(Target::Value(plain, true))) => plain.value_bytes(),
            _ => 0,
        }
    }
}

/// Version that a sort has ranked.
#[derive(Clone, Debug)]
enum Ranked {
    Version(Record, Bases),
    /// Size of the version in the response. A cursor may wait for long, so it must not keep values alive that it has not booked.
    Measured(usize),
}

/// Returns the memory that a plain copy of a version adds.
fn expanded_bytes(record: &Record) -> usize {
    usize::from(record.form() != Form::Plain) * record.value_bytes()
}

/// Sort key of a response that is not sorted by key.
#[derive(Clone, Debug)]
enum Target {
    Number(i64),
    /// With whether it is an expanded copy.
    Value(Plain<'static>, bool),
}

impl Ord for Target {
    fn cmp(&self, other: &Target) -> Ordering {
        match (self, other) {
            (Target::Number(one), Target::Number(other)) => one.cmp(other),
            (Target::Value(one, _), Target::Value(other, _)) => one.value().cmp(other.value()),
            (Target::Number(_), Target::Value(..)) => Ordering::Less,
            (Target::Value(..), Target::Number(_)) => Ordering::Greater,
        }
    }
}

impl PartialOrd for Target {
    fn partial_cmp(&self, other: &Target) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Target {
    fn eq(&self, other: &Target) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Target {}
