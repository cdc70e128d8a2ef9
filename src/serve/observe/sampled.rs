//! Critical paths of one core's reads and writes: a real call for each range of latencies, and the number of its like.
//!
//! A call is chosen when its latency is known, so rare slow calls are kept too. The core never waits for the lock.

use std::sync::{Mutex, PoisonError};

use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::event::{Answer, Response};
use kontiki_etcd::api::method::Method;
use kontiki_replica::driver::milestones::Milestones;
use kontiki_runtime::io::stalls::micros;
use kontiki_stalls::{BUCKETS, Class, Id, SampledCall, bucket};

use super::latencies::CLASSES;

/// Buckets that share a sample.
const RANGE_BUCKETS: usize = 2;

/// Keys of a range from which reading them outweighs the wait for a peer.
const TURN_KEYS_MAX: i64 = 1_000;

type Table = [[Option<SampledCall>; BUCKETS / RANGE_BUCKETS]; CLASSES.len()];

/// Allocated for the first call.
#[derive(Debug, Default)]
pub(crate) struct SampledCalls(Mutex<Option<Box<Table>>>);

/// Call whose response has reached its connection.
pub(crate) struct Answered<'a> {
    pub(crate) method: Method,
    pub(crate) shard: ShardId,
    pub(crate) began: Instant,
    pub(crate) answer: &'a Answer,
    pub(crate) now: Instant,
}

impl SampledCalls {
    /// Counts a call. If it returns true, the caller is to follow with [`SampledCalls::note_sent`].
    #[inline]
    pub(crate) fn observe(&self, call: &Answered<'_>, milestones: &Milestones) -> bool {
        let class = CLASSES.iter().position(|it| it.contains(&call.method));
        let (Some(class), Ok(mut table)) = (class, self.0.try_lock()) else {
            return false;
        };
        let took_us = call.now.0.saturating_sub(call.began.0) / 1_000;
        let range = bucket(took_us.try_into().unwrap_or(u32::MAX)) / RANGE_BUCKETS;
        let kept = &mut table.get_or_insert_with(empty)[class][range];
        let count = kept.as_ref().map_or(1, |it| it.count.saturating_add(1));
        // The first calls after a reading follow the wake of its thread, and so are not typical.
        let is_chosen = matches!(count, 1 | 16 | 256);
        match kept {
            Some(kept) if !is_chosen => kept.count = count,
            _ => *kept = Some(call.sample(count, milestones)),
        }
        is_chosen
    }

    /// Notes that the responses of the connection's turn at `began` were sent by `now`.
    #[cold]
    pub(crate) fn note_sent(&self, began: Instant, now: Instant) {
        let Ok(mut table) = self.0.try_lock() else {
            return;
        };
        let calls = table.iter_mut().flat_map(|it| it.as_flattened_mut());
        for call in calls.flatten().filter(|it| it.end_us == micros(began)) {
            let [.., send_us] = &mut call.stages_us;
            *send_us = length_us(began, now);
        }
    }

    /// Returns the calls since the last time. Must not run on a core.
    pub(super) fn take(&self) -> Vec<SampledCall> {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let calls = table.iter_mut().flat_map(|it| it.as_flattened_mut());
        calls.filter_map(Option::take).collect()
    }
}

impl Answered<'_> {
    #[cold]
    fn sample(&self, count: u32, milestones: &Milestones) -> SampledCall {
        let begun = self.answer.begun.clamp(self.began, self.now);
        let ended = self.answer.ended.clamp(begun, self.now);
        let queue = length_us(self.began, begun);
        let class = match self.method {
            Method::Range => Class::Read,
            _ => Class::Write,
        };
        let revision = self.answer.header.revision;
        let path = (class == Class::Write)
            .then(|| milestones.write_path(self.shard, revision, (begun, ended)));
        let stages_us = match path.flatten() {
            Some(path) => {
                let peer = length_us(begun, path.arrived)
                    .saturating_add(length_us(path.synced, path.committed));
                let evaluation = length_us(path.arrived, path.evaluated);
                let sync = length_us(path.evaluated, path.synced);
                [
                    queue,
                    evaluation,
                    sync,
                    peer,
                    length_us(path.committed, self.now),
                    0,
                ]
            }
            // Without an entry, a request needs further turns for the confirmation of the leader, or for many keys.
            None => {
                let is_long = matches!(&self.answer.result, Ok(Response::Range(range)) if range.count > TURN_KEYS_MAX);
                let waits = milestones.has_peers(self.shard) && !is_long;
                let confirmed = if waits { ended } else { begun };
                [
                    queue,
                    length_us(confirmed, self.now),
                    0,
                    length_us(begun, confirmed),
                    0,
                    0,
                ]
            }
        };
        SampledCall {
            class,
            end_us: micros(self.now),
            count,
            peer: path.flatten().and_then(|path| Some(Id(path.peer?.0))),
            stages_us,
        }
    }
}

#[cold]
fn empty() -> Box<Table> {
    Box::new([[None; _]; _])
}

/// Rounds both times, so that consecutive lengths add up.
fn length_us(begin: Instant, end: Instant) -> u32 {
    u32::try_from((micros(end) - micros(begin)).max(0)).unwrap_or(u32::MAX)
}
