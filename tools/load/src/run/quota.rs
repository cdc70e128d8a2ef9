//! Keeps the writes of a load below the cluster's quota, because a full cluster rejects the writes of all its clients.
//!
//! The load may start as many writes as surely fit. A thread renews that allowance from the members' sizes. It reads
//! them seldom, so that it does not disturb the measurement.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TryRecvError};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kontiki_client::in_parallel;
use kontiki_client::metrics::label;
use kontiki_harness::messages::StatusResponse;
use kontiki_harness::messages::pb::kontiki::Shard;

use super::{Reached, RunError, RunSpec, Survey};
use crate::report::Unit;
use crate::wire::{Access, Method, Metrics, metrics};
use crate::workload::{Kind, WorkloadSpec};

/// Begin of the reason why a load has ended for the quota.
const STOPPED: &str = "stopped before the quota";
/// Part of the quota that a load may fill. The rest is for other clients.
const USABLE_SHARE: f64 = 0.95;
/// Default quota of etcd, which versions before 3.6 report only in their metrics.
const QUOTA_BYTES_DEFAULT: f64 = 2_147_483_648.0;
/// Bytes of a stored version beside its key and value, with the room for its deletion.
const VERSION_BYTES: u64 = 160;
/// Bytes of a deletion beside its key.
const DELETION_BYTES: u64 = 80;
/// The allowance is renewed after this part of it is used, and after this time, because other clients write too.
const RENEWAL_DIVISOR: u64 = 8;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(15);
/// Time until a member's size includes an acknowledged write. etcd updates it every 100 ms.
const SIZE_DELAY: Duration = Duration::from_millis(200);
/// Short, because the load may have to wait for the reading of a hung member.
const CALL_TIME_MAX: Duration = Duration::from_secs(5);

/// Returns an upper bound for the space of one put. Kontiki's allocator rounds up by a quarter, and etcd's pages may be half
/// empty.
pub(crate) fn put_bytes(program: &str, size_bytes: u64) -> u64 {
    let quarters = if program == "kontiki" { 5 } else { 8 };
    size_bytes * quarters / 4 + VERSION_BYTES
}

/// Reason why no write may start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "{STOPPED}: {name} uses {size} of {quota}, and the rest is for other clients and for deleting the keys; \
         compact and defragment the cluster, raise its quota or its memory budget, or write less"
    )]
    Full {
        name: String,
        size: String,
        quota: String,
    },
    #[error("{STOPPED}: no member reports its size; check the cluster")]
    Unknown,
}

/// Reader of the space that is left for a workload.
#[derive(Debug)]
pub(crate) struct Gauge {
    survey: Survey,
    access: Access,
    workload: WorkloadSpec,
    /// Label of the metrics of the keys' shard. Those of the root shard have none.
    shard: Option<String>,
    /// For each member that is up, whether it has ever served its metrics.
    has_metrics: Vec<AtomicBool>,
}

/// Space of the keys' shard at one member.
struct Space {
    program: &'static str,
    quota_bytes: f64,
    size_bytes: f64,
    key_count: Option<f64>,
}

impl Gauge {
    pub(crate) fn new(survey: &Survey, access: &Access, workload: WorkloadSpec) -> Gauge {
        let shard = survey.up[0].prefix_shard(access, &workload.prefix, CALL_TIME_MAX);
        Gauge {
            survey: survey.clone(),
            access: access.clone(),
            workload,
            shard: shard.ok().flatten().map(|shard| shard.id.to_string()),
            has_metrics: survey.up.iter().map(|_| false.into()).collect(),
        }
    }

    /// Returns the number of writes that fit at every member that responds. Fails unless `writes_min` do.
    pub(crate) fn writes_left(&self, writes_min: u64) -> Result<u64, Refusal> {
        let read = |(member, has_metrics)| Some((self.space(member, has_metrics)?, member));
        let members = self.survey.up.iter().zip(&self.has_metrics);
        let spaces = in_parallel(members, read).into_iter().flatten();
        let fullest = spaces.min_by_key(|(space, _)| space.writes(&self.workload));
        let (space, member) = fullest.ok_or(Refusal::Unknown)?;
        let writes = space.writes(&self.workload);
        if writes >= writes_min {
            return Ok(writes);
        }
        let [size, quota] = [space.size_bytes, space.quota_bytes].map(|it| Unit::Bytes.format(it));
        let name = member.name.clone();
        Err(Refusal::Full { name, size, quota })
    }

    /// Prefers the metrics, which count the keys. The status comes last: it has neither the memory budget nor single shards.
    fn space(&self, member: &Reached, has_metrics: &AtomicBool) -> Option<Space> {
        let page = self.access.metrics(&member.endpoint);
        let page = page.filter(|_| self.survey.relay().is_none());
        let space = page.and_then(|page| Space::of_metrics(&page, self.shard.as_deref()));
        if has_metrics.fetch_or(space.is_some(), SeqCst) || space.is_some() {
            return space;
        }
        if self.survey.relay().is_none() {
            let shards = member.shards(&self.access, CALL_TIME_MAX).ok()?;
            if let Some(space) = Space::of_shards(&shards, &self.workload.prefix) {
                return Some(space);
            }
        }
        let status = (self.access).call(&member.endpoint, Method::Status, &(), CALL_TIME_MAX);
        Some(Space::of_status(&status.ok()?))
    }
}

impl Space {
    fn of_metrics(page: &Metrics, shard: Option<&str>) -> Option<Space> {
        let value = |name| {
            let mut series = page.series(name);
            Some(series.find(|it| label(it.0, "shard") == shard)?.1)
        };
        let size_bytes = value("etcd_mvcc_db_total_size_in_bytes")?;
        // Kontiki's limit expects further values to pack, and those of a load may be random.
        let memory = value("kontiki_memory_budget_bytes").zip(value("kontiki_memory_used_bytes"));
        // The reserve is a share of the budget, because the size of packed values may be many times that.
        let fitting_bytes = memory.map_or(f64::INFINITY, |(budget, used)| {
            size_bytes + (budget * USABLE_SHARE - used).max(0.0)
        });
        Some(Space {
            program: metrics::program(page)?.0,
            quota_bytes: value("etcd_server_quota_backend_bytes")?
                .min(fitting_bytes / USABLE_SHARE),
            size_bytes,
            key_count: value("etcd_debugging_mvcc_keys_total"),
        })
    }

    fn of_shards(shards: &[Shard], prefix: &str) -> Option<Space> {
        // The root shard comes first, and has the empty prefix.
        let shard = shards.iter().rfind(|it| prefix.starts_with(&it.prefix))?;
        (shard.db_size_max > 0).then_some(Space {
            program: "kontiki",
            quota_bytes: shard.db_size_max as f64,
            size_bytes: shard.db_size as f64,
            key_count: None,
        })
    }

    fn of_status(status: &StatusResponse) -> Space {
        let size_bytes = status.db_size as f64;
        Space {
            program: "",
            quota_bytes: match status.db_size_quota {
                0 if size_bytes < QUOTA_BYTES_DEFAULT => QUOTA_BYTES_DEFAULT,
                quota => quota as f64,
            },
            size_bytes,
            key_count: None,
        }
    }

    /// Returns the number of writes that leave room to delete all keys of the workload.
    fn writes(&self, workload: &WorkloadSpec) -> u64 {
        // The quota is off, or unknown and above the default.
        if self.quota_bytes <= 0.0 {
            return u64::MAX;
        }
        let (mut deletions, mut size_max) = (0.0, 0);
        for load in &workload.loads {
            let (key_bytes, values) = (load.keys.key_bytes() as u64, load.values);
            let stored = (self.key_count)
                .unwrap_or(self.size_bytes / (key_bytes + values.size_min as u64) as f64);
            let own = if load.does(Kind::Create) {
                stored
            } else {
                stored.min(load.keys.count as f64)
            };
            deletions += own * (key_bytes + DELETION_BYTES) as f64;
            size_max = size_max.max(key_bytes + values.size_max as u64);
        }
        // etcd copies the pages of a write, also of a deletion, and these hold the neighbouring values too.
        let copies = if self.program == "kontiki" {
            0
        } else {
            4 * size_max
        };
        let free_bytes =
            self.quota_bytes * USABLE_SHARE - self.size_bytes - deletions - copies as f64;
        free_bytes as u64 / put_bytes(self.program, size_max)
    }
}

/// Writes that a run may start. Each thread has a clone, and dropping the last one ends the renewals.
#[derive(Clone, Debug)]
pub(super) struct Allowance {
    counts: Arc<Counts>,
    renewals: SyncSender<()>,
    /// Writes of this thread.
    started: u64,
    ended: u64,
    /// Set when this thread had to wait for a renewal.
    pub(super) has_waited: bool,
}

#[derive(Debug, Default)]
struct Counts {
    started: AtomicU64,
    ended: AtomicU64,
    /// Values of `started` at which the next renewal is due, and at which the writes wait for it.
    renewal_at: AtomicU64,
    limit: AtomicU64,
    refusal: OnceLock<Refusal>,
}

impl Allowance {
    /// Fails if no write fits.
    pub(super) fn start(spec: &RunSpec, found: &Survey) -> Result<Allowance, RunError> {
        let generators = spec.place.1 as u64;
        let mut workload = spec.workload.clone();
        for load in &mut workload.loads {
            load.keys.count = load.keys.count.saturating_mul(generators);
        }
        let gauge = Gauge::new(found, &spec.access, workload);
        // Each other generator may still have the share of an earlier, larger reading.
        let parts = 2 * generators - 1;
        // Each other thread may pass the limit by one write.
        let spare = spec.threads as u64 - 1;
        let share = move || Ok(gauge.writes_left(parts * (spare + 1))? / parts - spare);
        let counts = Arc::<Counts>::default();
        let writes = share().map_err(|why: Refusal| RunError::Preparation(why.to_string()))?;
        counts.grant(0, writes);
        let (renewals, due) = mpsc::sync_channel(1);
        let shared = Arc::clone(&counts);
        std::thread::Builder::new().spawn(move || shared.renew(share, &due))?;
        Ok(Allowance {
            counts,
            renewals,
            started: 0,
            ended: 0,
            has_waited: false,
        })
    }

    /// Returns whether a write may start now. Otherwise the caller tries again until there is a [`Self::refusal`].
    pub(super) fn permits(&mut self) -> bool {
        let counts = &self.counts;
        let started = counts.started.load(SeqCst);
        if started >= counts.renewal_at.load(SeqCst) {
            counts.renewal_at.store(u64::MAX, SeqCst);
            let _is_due_already = self.renewals.try_send(());
        }
        let is_within = started < counts.limit.load(SeqCst);
        self.has_waited |= !is_within;
        is_within
    }

    pub(super) fn add_started(&mut self) {
        self.started += 1;
        self.counts.started.fetch_add(1, SeqCst);
    }

    /// Counts all writes of this thread as ended, except as many as it has calls in flight.
    pub(super) fn settle(&mut self, in_flight: usize) {
        let count = (self.started - self.ended).saturating_sub(in_flight as u64);
        self.ended += count;
        self.counts.ended.fetch_add(count, SeqCst);
    }

    /// Returns the reason why a waiting thread must give up.
    pub(super) fn refusal(&self) -> Option<String> {
        let refusal = self.counts.refusal.get().filter(|_| self.has_waited);
        refusal.map(Refusal::to_string)
    }
}

impl Counts {
    /// Allows `writes` beyond those that had `ended` before the reading.
    fn grant(&self, ended: u64, writes: u64) {
        self.limit.store(ended.saturating_add(writes), SeqCst);
        let renewal_at = ended + writes.div_ceil(RENEWAL_DIVISOR);
        self.renewal_at.store(renewal_at, SeqCst);
    }

    fn renew(&self, share: impl Fn() -> Result<u64, Refusal>, due: &Receiver<()>) {
        while due.recv_timeout(RENEWAL_INTERVAL) != Err(RecvTimeoutError::Disconnected) {
            let ended = self.ended.load(SeqCst);
            std::thread::sleep(SIZE_DELAY);
            if due.try_recv() == Err(TryRecvError::Disconnected) {
                return;
            }
            match share() {
                Ok(writes) => self.grant(ended, writes),
                // The rest of the allowance may outlast an outage.
                Err(Refusal::Unknown) if self.started.load(SeqCst) < self.limit.load(SeqCst) => {
                    self.renewal_at.store(0, SeqCst);
                }
                Err(why) => {
                    self.limit.store(0, SeqCst);
                    self.refusal.get_or_init(|| why);
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::PrefixLoad;

    /// Goal: only the shard of the keys counts, and their deletion has room.
    #[test]
    fn writes_by_metrics() {
        let page = Metrics(
            "kontiki_version{version=\"1\"} 1\n\
             etcd_server_quota_backend_bytes 100000\netcd_server_quota_backend_bytes{shard=\"1\"} 100000\n\
             etcd_mvcc_db_total_size_in_bytes 96000\netcd_mvcc_db_total_size_in_bytes{shard=\"1\"} 5000\n\
             etcd_debugging_mvcc_keys_total{shard=\"1\"} 100\n"
                .into(),
        );
        let writes = |shard, keys| {
            let space = Space::of_metrics(&page, shard).expect("all series");
            space.writes(&PrefixLoad::puts("k", keys, 648, 1).into())
        };
        assert_eq!(writes(None, 1), 0);
        assert_eq!((writes(Some("1"), 1), writes(Some("1"), 1_000)), (89, 79));
    }

    /// Goal: a load may fill the same share of the memory budget, however well the stored values are packed.
    #[test]
    fn writes_by_budget() {
        let writes = |size_bytes: u64, used_bytes: u64| {
            let page = Metrics(format!(
                "kontiki_version{{version=\"1\"}} 1\netcd_server_quota_backend_bytes 1000000\n\
                 etcd_mvcc_db_total_size_in_bytes {size_bytes}\n\
                 kontiki_memory_budget_bytes 100000\nkontiki_memory_used_bytes {used_bytes}\n"
            ));
            let space = Space::of_metrics(&page, None).expect("all series");
            space.writes(&PrefixLoad::puts("k", 1, 648, 1).into())
        };
        assert_eq!([writes(80_000, 80_000), writes(400_000, 80_000)], [14; 2]);
        assert_eq!(writes(400_000, 96_000), 0);
    }

    /// Goal: a status without a quota means etcd's default, unless the size disproves that.
    #[test]
    fn writes_by_status() {
        let writes = |db_size, db_size_quota| {
            let status = StatusResponse {
                db_size,
                db_size_quota,
                ..StatusResponse::default()
            };
            Space::of_status(&status).writes(&PrefixLoad::puts("k", 1, 396, 1).into())
        };
        assert_eq!((writes(5_000, 100_000), writes(2_100_000_000, 0)), (88, 0));
        assert_eq!([writes(3 << 30, 0), writes(1, -1)], [u64::MAX; 2]);
    }
}
