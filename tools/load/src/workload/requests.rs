//! Writer of one thread's requests, and check of the responses.

use std::collections::{BTreeMap, VecDeque};

use kontiki_harness::messages::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
};
use prost::Message;

use crate::wire::Method;

use super::keys::{KeyPicker, scattered, write_key};
use super::messages::{self, Answer, prefix_end};
use super::values::ValueMaker;
use super::{KeyOrder, Kind, Revisions, WorkloadSpec};

/// Number of remembered revisions, to find one that was given twice.
const REVISIONS_REMEMBERED: usize = 1 << 16;

/// Facts about a written request that its response is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestInfo {
    pub(crate) kind: Kind,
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
    /// A read or a deletion found no key.
    Miss,
    /// A compare-and-swap found another revision.
    Conflict,
}

/// Generator of one thread.
#[derive(Debug)]
pub(crate) struct RequestGenerator {
    spec: WorkloadSpec,
    random: fastrand::Rng,
    keys: KeyPicker,
    values: ValueMaker,
    key: Vec<u8>,
    key_end: Vec<u8>,
    weight_sum: u32,
    modified: Revisions,
    /// Rank of the next key of a load that only deletes.
    next_deleted: u64,
    /// Number of leases that the preparation has yet to grant.
    leases_to_grant: usize,
    /// Leases, oldest first, and their limit.
    leases: VecDeque<i64>,
    leases_max: usize,
    next_lease: usize,
    /// Leases without a key, and their ends.
    unkeyed: VecDeque<(i64, u64)>,
    /// Keys with a lease, and their ends.
    ending: BTreeMap<Vec<u8>, u64>,
    next_ending: u64,
    /// Highest revision in a linearizable response.
    floor: i64,
    /// Revision in the last checked response.
    judged: i64,
    /// Revisions of writes, each at its own index modulo the length.
    writes: Vec<i64>,
    /// Next key of the fill, and the step.
    fill: u64,
    worker_count: u64,
    /// Whether every key exists: filled by this run, and never deleted.
    all_there: bool,
}

impl RequestGenerator {
    /// Creates the state of one of `worker_count` threads.
    pub(crate) fn new(
        spec: &WorkloadSpec,
        worker: u64,
        worker_count: u64,
        modified: Revisions,
    ) -> RequestGenerator {
        let random =
            fastrand::Rng::with_seed(spec.seed.wrapping_mul(worker_count).wrapping_add(worker));
        let leases_max = spec
            .leases
            .saturating_sub(worker)
            .div_ceil(worker_count)
            .max(1) as usize;
        RequestGenerator {
            keys: KeyPicker::new(&spec.keys, worker, worker_count),
            values: ValueMaker::new(spec.values, spec.seed, worker),
            key: Vec::new(),
            key_end: Vec::new(),
            weight_sum: spec.mix.iter().map(|(_, weight)| weight).sum(),
            modified,
            next_deleted: worker,
            leases_to_grant: if spec.does(Kind::Renew) {
                leases_max
            } else {
                0
            },
            leases: VecDeque::new(),
            leases_max,
            next_lease: 0,
            unkeyed: VecDeque::new(),
            ending: BTreeMap::new(),
            next_ending: worker,
            floor: 0,
            judged: 0,
            writes: vec![0; REVISIONS_REMEMBERED],
            fill: worker,
            worker_count,
            all_there: spec.fill && !spec.does(Kind::Delete),
            spec: spec.clone(),
            random,
        }
    }

    /// Writes the next request of the preparation; `None` at the end. Leases come last, because they expire.
    pub(crate) fn fill(&mut self, out: &mut Vec<u8>) -> Option<RequestInfo> {
        out.clear();
        if !self.spec.fill || self.fill >= self.spec.keys.count {
            self.leases_to_grant = self.leases_to_grant.checked_sub(1)?;
            return Some(self.new_lease(out));
        }
        let key = self.fill;
        self.fill += self.worker_count;
        Some(self.put(key, 0, 0, out))
    }

    /// Writes the next request, planned for `start_ns`.
    pub(crate) fn next(&mut self, start_ns: u64, out: &mut Vec<u8>) -> RequestInfo {
        out.clear();
        let kind = self.kind();
        match kind {
            Kind::Grant => return self.grant(out),
            Kind::Renew | Kind::Revoke => return self.use_lease(kind, out),
            Kind::Expiry => return self.hang_on_lease(start_ns, out),
            Kind::Delete if self.spec.only_deletes() => return self.delete_next(out),
            _ => {}
        }
        let key = self.keys.next(&mut self.random);
        match kind {
            Kind::Get => self.read(key, out),
            Kind::Range => self.range(key, out),
            Kind::Txn => self.swap(key, start_ns, out),
            Kind::Delete => self.delete(key, out),
            _ => self.put(key, start_ns, 0, out),
        }
    }

    /// Skips a request that cannot be sent in time, and returns its kind.
    pub(crate) fn unsent(&mut self) -> Kind {
        match self.kind() {
            Kind::Event => Kind::Put,
            Kind::Expiry if self.unkeyed.is_empty() => Kind::Grant,
            Kind::Expiry => Kind::Put,
            kind => kind,
        }
    }

    /// Writes the request for a watcher, numbered over all threads.
    pub(crate) fn watch(&mut self, watcher: u64, out: &mut Vec<u8>) {
        let prefix = &self.spec.keys.prefix;
        let request = match self.spec.watched_keys {
            0 => messages::watch(prefix.as_bytes(), &prefix_end(prefix)),
            keys => {
                write_key(&mut self.key, &self.spec.keys, watcher % keys);
                messages::watch(&self.key, &[])
            }
        };
        write(out, &request);
    }

    fn kind(&mut self) -> Kind {
        let [(only, _)] = self.spec.mix[..] else {
            let mut place = self.random.u32(0..self.weight_sum);
            for (kind, weight) in &self.spec.mix {
                if place < *weight {
                    return *kind;
                }
                place -= weight;
            }
            return self.spec.mix[0].0;
        };
        only
    }

    fn asked(&self, kind: Kind, method: Method, subject: i64) -> RequestInfo {
        RequestInfo {
            kind,
            method,
            subject,
            floor: self.floor,
        }
    }

    fn put(&mut self, key: u64, start_ns: u64, lease: i64, out: &mut Vec<u8>) -> RequestInfo {
        write_key(&mut self.key, &self.spec.keys, key);
        let value = self.values.next(Some(key), start_ns, &mut self.random);
        write(out, &messages::put(&self.key, value, lease));
        self.asked(Kind::Put, Method::Put, key as i64)
    }

    fn read(&mut self, key: u64, out: &mut Vec<u8>) -> RequestInfo {
        write_key(&mut self.key, &self.spec.keys, key);
        write(
            out,
            &messages::range(&self.key, &[], self.spec.serializable),
        );
        self.asked(Kind::Get, Method::Range, key as i64)
    }

    /// Deletes a key that this run has not deleted yet, as long as there is one.
    fn delete_next(&mut self, out: &mut Vec<u8>) -> RequestInfo {
        let (rank, keys) = (self.next_deleted, &self.spec.keys);
        self.next_deleted += self.worker_count;
        let key = match keys.order {
            KeyOrder::Sequential => rank % keys.count,
            _ => scattered(rank, keys.count),
        };
        self.delete(key, out)
    }

    fn delete(&mut self, key: u64, out: &mut Vec<u8>) -> RequestInfo {
        write_key(&mut self.key, &self.spec.keys, key);
        let request = DeleteRangeRequest {
            key: self.key.clone().into(),
            ..DeleteRangeRequest::default()
        };
        write(out, &request);
        self.asked(Kind::Delete, Method::DeleteRange, key as i64)
    }

    /// Writes a read of the keys from `key` on. Near the end of the key space it begins earlier, so that all ranges
    /// have the same length.
    fn range(&mut self, key: u64, out: &mut Vec<u8>) -> RequestInfo {
        let length = self.spec.range_keys.min(self.spec.keys.count);
        let first = key.min(self.spec.keys.count - length);
        if first + length < self.spec.keys.count {
            write_key(&mut self.key_end, &self.spec.keys, first + length);
        } else {
            // An earlier load may have left further keys with this prefix.
            write_key(&mut self.key_end, &self.spec.keys, first + length - 1);
            self.key_end.push(0);
        }
        write_key(&mut self.key, &self.spec.keys, first);
        write(
            out,
            &messages::range(&self.key, &self.key_end, self.spec.serializable),
        );
        self.asked(Kind::Range, Method::Range, first as i64)
    }

    fn swap(&mut self, key: u64, start_ns: u64, out: &mut Vec<u8>) -> RequestInfo {
        write_key(&mut self.key, &self.spec.keys, key);
        let value = self.values.next(Some(key), start_ns, &mut self.random);
        write(
            out,
            &messages::swap(&self.key, value, self.modified.of(key)),
        );
        self.asked(Kind::Txn, Method::Txn, key as i64)
    }

    /// Grants a lease, or revokes the oldest one at the limit.
    fn grant(&mut self, out: &mut Vec<u8>) -> RequestInfo {
        if self.leases.len() >= self.leases_max && self.spec.does(Kind::Grant) {
            return self.use_lease(Kind::Revoke, out);
        }
        self.new_lease(out)
    }

    /// Grants a lease; the server chooses the id.
    fn new_lease(&self, out: &mut Vec<u8>) -> RequestInfo {
        let ttl = self.spec.lease_ttl_seconds;
        write(out, &LeaseGrantRequest { ttl, id: 0 });
        self.asked(Kind::Grant, Method::LeaseGrant, 0)
    }

    /// Renews or revokes a lease, or grants one if there is none.
    fn use_lease(&mut self, kind: Kind, out: &mut Vec<u8>) -> RequestInfo {
        if kind == Kind::Renew
            && self.leases.len() < self.leases_max
            && !self.spec.does(Kind::Grant)
        {
            return self.grant(out);
        }
        let lease = if kind == Kind::Revoke {
            self.leases.pop_front()
        } else {
            self.next_lease = self.next_lease.wrapping_add(1);
            self.leases
                .get(self.next_lease % self.leases.len().max(1))
                .copied()
        };
        let Some(lease) = lease else {
            return self.new_lease(out);
        };
        if kind == Kind::Revoke {
            write(out, &LeaseRevokeRequest { id: lease });
            return self.asked(kind, Method::LeaseRevoke, lease);
        }
        write(out, &LeaseKeepAliveRequest { id: lease });
        self.asked(kind, Method::LeaseKeepAlive, lease)
    }

    /// Puts a key with a lease, or grants the lease for the next such key.
    fn hang_on_lease(&mut self, start_ns: u64, out: &mut Vec<u8>) -> RequestInfo {
        let Some((lease, end_ns)) = self.unkeyed.pop_front() else {
            return self.new_lease(out);
        };
        let key = self.next_ending;
        self.next_ending += self.worker_count;
        let asked = self.put(key, start_ns, lease, out);
        self.ending.insert(self.key.clone(), end_ns);
        asked
    }

    /// Handles a deletion, and returns the promised end if the key had a lease of this thread.
    pub(crate) fn ended(&mut self, key: &[u8]) -> Option<u64> {
        self.ending.remove(key)
    }

    /// Returns the revision in the last checked response; zero if it was malformed.
    pub(crate) fn judged_revision(&self) -> i64 {
        self.judged
    }

    /// Returns the ends before `until_ns` that were not observed.
    pub(crate) fn overdue(&self, until_ns: u64) -> impl Iterator<Item = u64> {
        self.ending
            .values()
            .copied()
            .filter(move |end_ns| *end_ns < until_ns)
    }

    /// Checks a response that arrived at `at_ns`. The error is the reason of a wrong response.
    pub(crate) fn judge(
        &mut self,
        asked: &RequestInfo,
        message: &[u8],
        at_ns: u64,
    ) -> Result<Effect, String> {
        let answer = messages::answer(message, asked.kind).ok_or("malformed response")?;
        self.judged = answer.revision;
        let wrote = match asked.kind {
            Kind::Put => true,
            Kind::Txn => answer.succeeded,
            Kind::Delete => answer.count > 0,
            _ => false,
        };
        self.judge_revision(asked, &answer, wrote)?;
        self.judge_content(asked, &answer, at_ns)?;
        let key = asked.subject as u64;
        match asked.kind {
            Kind::Put | Kind::Txn if wrote => self.modified.update(key, answer.revision),
            Kind::Txn | Kind::Delete => self.modified.update(key, answer.modified),
            _ => {}
        }
        Ok(match asked.kind {
            Kind::Get | Kind::Range | Kind::Delete if answer.count == 0 => Effect::Miss,
            Kind::Txn if !wrote => Effect::Conflict,
            _ => Effect::Done,
        })
    }

    fn judge_revision(
        &mut self,
        asked: &RequestInfo,
        answer: &Answer,
        wrote: bool,
    ) -> Result<(), String> {
        let revision = answer.revision;
        if wrote {
            if revision <= asked.floor {
                return Err(format!(
                    "a {} got revision {revision}, although {} was acknowledged before it began",
                    asked.kind, asked.floor
                ));
            }
            let place = &mut self.writes[revision as usize % REVISIONS_REMEMBERED];
            if *place == revision {
                return Err(format!("two writes got revision {revision}"));
            }
            *place = revision;
        } else if self.is_linearizable(asked.kind) && revision < asked.floor {
            return Err(format!(
                "a linearizable {} was answered at revision {revision}, although {} was acknowledged before it began",
                asked.kind, asked.floor
            ));
        }
        if wrote || self.is_linearizable(asked.kind) {
            self.floor = self.floor.max(revision);
        }
        Ok(())
    }

    fn is_linearizable(&self, kind: Kind) -> bool {
        match kind {
            Kind::Get | Kind::Range => !self.spec.serializable,
            Kind::Txn | Kind::Delete | Kind::Put => true,
            // etcd promises nothing about the revision of a lease response.
            _ => false,
        }
    }

    fn judge_content(
        &mut self,
        asked: &RequestInfo,
        answer: &Answer,
        at_ns: u64,
    ) -> Result<(), String> {
        match asked.kind {
            // A lagging member may not have the fill yet.
            Kind::Get if self.all_there && !self.spec.serializable && answer.count != 1 => Err(
                format!("a key that was put is missing ({} found)", answer.count),
            ),
            Kind::Range if self.all_there && !self.spec.serializable => {
                let expected = self.spec.range_keys.min(self.spec.keys.count);
                match answer.count {
                    count if count == expected => Ok(()),
                    count => Err(format!("a range of {expected} keys found {count}")),
                }
            }
            Kind::Grant if self.spec.does(Kind::Expiry) => {
                let ttl_ns = answer.ttl_seconds.max(0) as u64 * 1_000_000_000;
                self.unkeyed.push_back((answer.lease, at_ns + ttl_ns));
                Ok(())
            }
            Kind::Grant => {
                self.leases.push_back(answer.lease);
                Ok(())
            }
            Kind::Renew if answer.lease != asked.subject => Err(format!(
                "the renewal of lease {} was answered for {}",
                asked.subject, answer.lease
            )),
            Kind::Renew if answer.ttl_seconds == 0 => {
                self.leases.retain(|lease| *lease != asked.subject);
                Err(format!("lease {} expired too early", asked.subject))
            }
            _ => Ok(()),
        }
    }
}

fn write(out: &mut Vec<u8>, request: &impl Message) {
    request.encode(out).expect("a vector grows");
}
