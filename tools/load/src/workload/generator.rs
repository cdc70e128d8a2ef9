//! Choice of one thread's operations among all prefixes, and the check of the revisions in their responses.

use super::messages::{self, Answer};
use super::requests::LoadRequests;
use super::{Kind, PrefixKind, Revisions, WorkloadSpec};
use crate::wire::Method;

/// Number of remembered revisions, to find one that was given twice.
const REVISIONS_REMEMBERED: usize = 1 << 16;

/// Facts about a written request that its response is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestInfo {
    pub(crate) operation: PrefixKind,
    pub(crate) method: Method,
    /// Number of the key, or the lease.
    pub(crate) subject: i64,
    /// Highest revision that was acknowledged before the request.
    pub(crate) floor: i64,
}

/// Effect of an operation with a correct response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Done,
    /// A read or a deletion found no key, or the lease of a renewal was already revoked.
    Miss,
    /// A compare-and-swap found another revision.
    Conflict,
}

/// Generator of one thread.
#[derive(Debug)]
pub(crate) struct RequestGenerator {
    loads: Vec<LoadRequests>,
    /// Each operation, with the sum of the weights up to and including its own.
    choices: Vec<(PrefixKind, f64)>,
    random: fastrand::Rng,
    /// Highest revision in a linearizable response.
    floor: i64,
    /// Revision in the last checked response.
    judged: i64,
    /// Revisions of writes, each at its own index modulo the length.
    writes: Vec<i64>,
}

impl RequestGenerator {
    /// Creates the state of one of `worker_count` threads. `modified` has an element for each load.
    pub(crate) fn new(
        spec: &WorkloadSpec,
        worker: u64,
        worker_count: u64,
        modified: &[Revisions],
    ) -> RequestGenerator {
        let loads =
            (spec.loads.iter().zip(modified).enumerate()).map(|(index, (load, modified))| {
                LoadRequests::new(index, load, worker, worker_count, modified.clone())
            });
        let choices = spec.mix().scan(0.0, |sum, (operation, weight)| {
            *sum += weight;
            Some((operation, *sum))
        });
        RequestGenerator {
            loads: loads.collect(),
            choices: choices.collect(),
            random: fastrand::Rng::with_seed(!spec.loads[0].seed ^ worker << 48),
            floor: 0,
            judged: 0,
            writes: vec![0; REVISIONS_REMEMBERED],
        }
    }

    /// Writes the next request of the preparation; `None` at the end. Leases come last, because they expire.
    pub(crate) fn fill(&mut self, out: &mut Vec<u8>) -> Option<RequestInfo> {
        out.clear();
        let put = self.loads.iter_mut().find_map(|load| load.fill_key(out));
        let asked = put.or_else(|| self.loads.iter_mut().find_map(|load| load.fill_lease(out)))?;
        Some(RequestInfo {
            floor: self.floor,
            ..asked
        })
    }

    /// Writes the next request, planned for `start_ns`.
    pub(crate) fn next(&mut self, start_ns: u64, out: &mut Vec<u8>) -> RequestInfo {
        out.clear();
        let PrefixKind { load, kind } = self.choose();
        let asked = self.loads[load].next(kind, start_ns, out);
        RequestInfo {
            floor: self.floor,
            ..asked
        }
    }

    /// Skips a request that cannot be sent in time, and returns its operation.
    pub(crate) fn unsent(&mut self) -> PrefixKind {
        let PrefixKind { load, kind } = self.choose();
        match kind {
            Kind::Expiry if self.loads[load].unkeyed.is_empty() => Kind::Grant.at(load),
            Kind::Expiry => Kind::Put.at(load),
            kind => kind.at(load),
        }
    }

    /// Writes the request for a watcher of a load.
    pub(crate) fn watch(&mut self, (load, watcher): (usize, u64), out: &mut Vec<u8>) {
        self.loads[load].watch(watcher, out);
    }

    fn choose(&mut self) -> PrefixKind {
        let (last, earlier) = self
            .choices
            .split_last()
            .expect("a workload has an operation");
        let place = self.random.f64() * last.1;
        self.choices[earlier.partition_point(|(_, sum)| *sum <= place)].0
    }

    /// Handles a deletion, and returns the promised end if the key had a lease of this thread.
    pub(crate) fn ended(&mut self, load: usize, key: &[u8]) -> Option<u64> {
        self.loads[load].ending.remove(key)
    }

    /// Returns the ends before `until_ns` that were not observed, each with its load.
    pub(crate) fn overdue(&self, until_ns: u64) -> impl Iterator<Item = (usize, u64)> {
        let loads = self.loads.iter().enumerate();
        loads
            .flat_map(|(index, load)| load.ending.values().map(move |end_ns| (index, *end_ns)))
            .filter(move |(_, end_ns)| *end_ns < until_ns)
    }

    /// Returns the revision in the last checked response; zero if it was malformed.
    pub(crate) fn judged_revision(&self) -> i64 {
        self.judged
    }

    /// Checks a response that arrived at `at_ns`. The error is the reason of a wrong response.
    pub(crate) fn judge(
        &mut self,
        asked: &RequestInfo,
        message: &[u8],
        at_ns: u64,
    ) -> Result<Effect, String> {
        let answer = messages::answer(message, asked.operation.kind).ok_or("malformed response")?;
        self.judged = answer.revision;
        self.judge_revision(asked, &answer)?;
        self.loads[asked.operation.load].judge(asked, &answer, at_ns)
    }

    fn judge_revision(&mut self, asked: &RequestInfo, answer: &Answer) -> Result<(), String> {
        let (kind, revision) = (asked.operation.kind, answer.revision);
        let (wrote, is_linearizable) = (
            answer.has_written(kind),
            self.is_linearizable(asked.operation),
        );
        if wrote {
            if revision <= asked.floor {
                return Err(format!(
                    "a {kind} got revision {revision}, although {} was acknowledged before it began",
                    asked.floor
                ));
            }
            let place = &mut self.writes[revision as usize % REVISIONS_REMEMBERED];
            if *place == revision {
                return Err(format!("two writes got revision {revision}"));
            }
            *place = revision;
        } else if is_linearizable && revision < asked.floor {
            return Err(format!(
                "a linearizable {kind} was answered at revision {revision}, although {} was acknowledged before it began",
                asked.floor
            ));
        }
        if wrote || is_linearizable {
            self.floor = self.floor.max(revision);
        }
        Ok(())
    }

    fn is_linearizable(&self, operation: PrefixKind) -> bool {
        match operation.kind {
            Kind::Get | Kind::Range => !self.loads[operation.load].spec.serializable,
            Kind::Txn | Kind::Delete | Kind::Put | Kind::Create => true,
            // etcd promises nothing about the revision of a lease response.
            _ => false,
        }
    }
}
