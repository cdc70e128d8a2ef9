//! Requests of one thread to the keys and leases of one prefix, and the check of what their responses contain.

use std::collections::{BTreeMap, VecDeque};

use kontiki_harness::messages::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
};
use prost::Message;

use crate::wire::Method;

use super::keys::{KeyPicker, scattered, write_key};
use super::messages::{self, Answer, prefix_end};
use super::values::ValueMaker;
use super::{Effect, KeyOrder, Kind, PrefixLoad, RequestInfo, Revisions};

/// Limit of created keys that wait for their deletion. Further ones stay.
const CREATED_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct LoadRequests {
    /// Index of the load in the workload.
    load: usize,
    pub(super) spec: PrefixLoad,
    random: fastrand::Rng,
    keys: KeyPicker,
    values: ValueMaker,
    key: Vec<u8>,
    key_end: Vec<u8>,
    modified: Revisions,
    /// Rank of the next key of a load that only deletes.
    next_deleted: u64,
    /// Keys that this thread has created and not deleted, oldest first, and the next one.
    created: VecDeque<u64>,
    next_created: u64,
    /// Number of leases that the preparation has yet to grant.
    leases_to_grant: usize,
    /// Leases, oldest first, and their limit.
    leases: VecDeque<i64>,
    leases_max: usize,
    next_lease: usize,
    /// Leases without a key, and their ends.
    pub(super) unkeyed: VecDeque<(i64, u64)>,
    /// Keys with a lease, and their ends.
    pub(super) ending: BTreeMap<Vec<u8>, u64>,
    next_ending: u64,
    /// Next key of the fill, and the step.
    fill: u64,
    worker_count: u64,
    /// Whether exactly the filled keys exist.
    all_there: bool,
}

impl LoadRequests {
    /// Creates the state of one of `worker_count` threads.
    pub(super) fn new(
        load: usize,
        spec: &PrefixLoad,
        worker: u64,
        worker_count: u64,
        modified: Revisions,
    ) -> LoadRequests {
        let random =
            fastrand::Rng::with_seed(spec.seed.wrapping_mul(worker_count).wrapping_add(worker));
        let leases_max = spec
            .leases
            .saturating_sub(worker)
            .div_ceil(worker_count)
            .max(1) as usize;
        LoadRequests {
            keys: KeyPicker::new(&spec.keys, worker, worker_count),
            values: ValueMaker::new(spec.values, spec.seed, worker),
            key: Vec::new(),
            key_end: Vec::new(),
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
            fill: worker,
            worker_count,
            all_there: spec.fill && !spec.does(Kind::Delete) && !spec.does(Kind::Create),
            created: VecDeque::new(),
            next_created: spec.keys.count + worker,
            load,
            spec: spec.clone(),
            random,
        }
    }

    /// Writes the next put of the preparation; `None` at the end.
    pub(super) fn fill_key(&mut self, out: &mut Vec<u8>) -> Option<RequestInfo> {
        let key = Some(self.fill).filter(|key| self.spec.fill && *key < self.spec.keys.count)?;
        self.fill += self.worker_count;
        if !self.spec.is_filled {
            return Some(self.put(key, 0, 0, out));
        }
        // A swap with revision zero writes only a deleted key, and learns the revision of any other.
        let is_needed = self.spec.does(Kind::Txn) || self.spec.does(Kind::Delete);
        is_needed.then(|| self.swap(key, 0, 0, out))
    }

    /// Writes the next grant of the preparation; `None` at the end.
    pub(super) fn fill_lease(&mut self, out: &mut Vec<u8>) -> Option<RequestInfo> {
        self.leases_to_grant = self.leases_to_grant.checked_sub(1)?;
        Some(self.new_lease(out))
    }

    /// Writes the next request, planned for `start_ns`.
    pub(super) fn next(&mut self, kind: Kind, start_ns: u64, out: &mut Vec<u8>) -> RequestInfo {
        match kind {
            Kind::Grant => return self.grant(out),
            Kind::Renew | Kind::Revoke => return self.use_lease(kind, out),
            Kind::Expiry => return self.hang_on_lease(start_ns, out),
            Kind::Delete if self.spec.only_deletes() => return self.delete_next(out),
            Kind::Delete if let Some(key) = self.created.pop_front() => {
                return self.delete(key, out);
            }
            Kind::Create => return self.create(start_ns, out),
            _ => {}
        }
        let key = self.keys.next(&mut self.random);
        match kind {
            Kind::Get => self.read(key, out),
            Kind::Range => self.range(key, out),
            Kind::Txn => self.swap(key, self.modified.of(key), start_ns, out),
            Kind::Delete => self.delete(key, out),
            _ => self.put(key, start_ns, 0, out),
        }
    }

    /// Writes the request for a watcher, numbered over all threads.
    pub(super) fn watch(&mut self, watcher: u64, out: &mut Vec<u8>) {
        let (prefix, prev_kv) = (&self.spec.keys.prefix, self.spec.previous_values);
        let request = match self.spec.watched_keys {
            0 => messages::watch(prefix.as_bytes(), &prefix_end(prefix), prev_kv),
            keys => {
                write_key(&mut self.key, &self.spec.keys, watcher % keys);
                messages::watch(&self.key, &[], prev_kv)
            }
        };
        write(out, &request);
    }

    fn asked(&self, kind: Kind, method: Method, subject: i64) -> RequestInfo {
        RequestInfo {
            operation: kind.at(self.load),
            method,
            subject,
            floor: 0,
        }
    }

    fn put(&mut self, key: u64, start_ns: u64, lease: i64, out: &mut Vec<u8>) -> RequestInfo {
        write_key(&mut self.key, &self.spec.keys, key);
        let value = self.values.next(Some(key), start_ns, &mut self.random);
        write(out, &messages::put(&self.key, value, lease));
        self.asked(Kind::Put, Method::Put, key as i64)
    }

    /// Puts a key beyond the key space. An earlier run may have left it, but with another document.
    fn create(&mut self, start_ns: u64, out: &mut Vec<u8>) -> RequestInfo {
        let key = self.next_created;
        self.next_created += self.worker_count;
        write_key(&mut self.key, &self.spec.keys, key);
        let value = self.values.next(None, start_ns, &mut self.random);
        write(out, &messages::put(&self.key, value, 0));
        self.asked(Kind::Create, Method::Put, key as i64)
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

    fn swap(&mut self, key: u64, revision: i64, start_ns: u64, out: &mut Vec<u8>) -> RequestInfo {
        write_key(&mut self.key, &self.spec.keys, key);
        let value = self.values.next(Some(key), start_ns, &mut self.random);
        write(out, &messages::swap(&self.key, value, revision));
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

    /// Checks the content of a response that arrived at `at_ns`, and learns from it.
    pub(super) fn judge(
        &mut self,
        asked: &RequestInfo,
        answer: &Answer,
        at_ns: u64,
    ) -> Result<Effect, String> {
        let (kind, key) = (asked.operation.kind, asked.subject as u64);
        self.judge_content(asked, answer)?;
        match kind {
            Kind::Put | Kind::Txn if answer.has_written(kind) => {
                self.modified.update(key, answer.revision)
            }
            Kind::Txn | Kind::Delete => self.modified.update(key, answer.modified),
            Kind::Create if self.created.len() < CREATED_MAX => self.created.push_back(key),
            Kind::Grant if self.spec.does(Kind::Expiry) => {
                let ttl_ns = answer.ttl_seconds.max(0) as u64 * 1_000_000_000;
                self.unkeyed.push_back((answer.lease, at_ns + ttl_ns));
            }
            Kind::Grant => self.leases.push_back(answer.lease),
            _ => {}
        }
        Ok(match kind {
            Kind::Get | Kind::Range | Kind::Delete if answer.count == 0 => Effect::Miss,
            Kind::Renew if answer.ttl_seconds == 0 => Effect::Miss,
            Kind::Txn if !answer.succeeded => Effect::Conflict,
            _ => Effect::Done,
        })
    }

    fn judge_content(&mut self, asked: &RequestInfo, answer: &Answer) -> Result<(), String> {
        match asked.operation.kind {
            // A lagging member may not have the fill yet.
            Kind::Get if self.all_there && !self.spec.serializable && answer.count != 1 => Err(
                format!("a key that was put is missing ({} found)", answer.count),
            ),
            Kind::Range if self.all_there && !self.spec.serializable => {
                let expected = self.spec.range_keys.min(self.spec.keys.count);
                match answer.count {
                    count if count == expected => Ok(()),
                    count => Err(format!(
                        "a range of {expected} keys found {count}; if earlier loads have left keys, run `kontiki-load clean`"
                    )),
                }
            }
            Kind::Renew if answer.lease != asked.subject => Err(format!(
                "the renewal of lease {} was answered for {}",
                asked.subject, answer.lease
            )),
            // A revocation may have overtaken the renewal.
            Kind::Renew
                if answer.ttl_seconds == 0
                    && (!self.spec.does(Kind::Grant) || self.leases.contains(&asked.subject)) =>
            {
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
