//! The versions of a hash, handed out in batches.
//!
//! A scan travels between the shard and its caller like a cursor, and pins the floor in the same way. The core only collects
//! handles, so its work does not grow with the values. Another thread reads them.
//!
//! ```text
//! begin -> changes, in revision order -> leases -> kept versions, in key order -> done
//!                                                        ^--------- repeat -------+
//! ```
//!
//! The position in the leases is the scan's own, so it never disturbs the walk of a checkpoint.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::snapshot_scan::{SnapshotBatch, SnapshotScan};
use super::state::HISTORY_STEPS;
use crate::base::LeaseId;
use crate::base::limits::{CURSOR_LEG_STEPS, MIB};
use crate::keyspace::auth::AuthTable;
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::Versions;
use crate::keyspace::leases::StoredLease;
use crate::keyspace::read::cursor::CursorEnded;
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::request::KeyspaceError;
use crate::keyspace::revision::{FIRST_MAIN, Revision};
use crate::keyspace::steps::{RESPONSE_KEY_STEPS, Steps};
use crate::keyspace::value::packed::HeldVersion;
use crate::keyspace::value::record::{Key, Record};
use crate::keyspace::{Keyspace, v2};

/// Size of a batch's keys and values, soft by one version. The batch keeps them in memory even if the scan is ended.
const BATCH_BYTES: usize = 2 * MIB as usize;
const BATCH_LEASES: usize = 128;

/// Versions that a scan shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hashed {
    /// The changes above the floor up to this revision; zero for the newest. Also the older versions that are live there.
    /// If no key is live there, the versions that are live at the floor take their place, as in etcd.
    History(i64),
    /// All data of a checkpoint. A lease that changes during the scan may be shown in either state.
    Everything,
}

/// Facts of the committed state at the begin of a scan.
#[derive(Clone, Debug)]
pub struct ScanScope {
    pub hashed: Hashed,
    pub floor: i64,
    /// Revision of the last change that is shown.
    pub revision: i64,
    /// Upper bound of the kept versions.
    pub key_count: usize,
    pub auth: Arc<AuthTable>,
    pub v2: Option<v2::Walk>,
}

#[derive(Clone, Debug)]
pub struct VersionScan {
    pin: Pin,
    hashed: Hashed,
    /// Main revisions of the changes.
    first: i64,
    last: i64,
    /// Revision at which the kept versions are live.
    view: i64,
    has_live_key: bool,
    phase: Phase,
}

#[derive(Clone, Debug)]
enum Phase {
    /// Place of the next change.
    Changes(u64),
    /// Last lease that was shown.
    Leases(Option<LeaseId>),
    Kept(Span),
    Done,
}

/// Result of one leg.
#[derive(Clone, Debug, Default)]
pub struct ScanLeg {
    pub changes: Vec<HeldVersion>,
    pub leases: Vec<(LeaseId, StoredLease)>,
    pub kept: Vec<HeldVersion>,
    size_bytes: usize,
}

/// Request for one leg of a hash or a snapshot.
#[derive(Clone, Debug)]
pub enum ScanRequest {
    Begin(Hashed),
    Next(Box<VersionScan>),
    Snapshot(Box<SnapshotScan>),
}

#[derive(Clone, Debug)]
pub enum ScanResponse {
    Begun(ScanScope, Box<VersionScan>),
    Next(ScanLeg, Box<VersionScan>),
    Snapshot(SnapshotBatch, Box<SnapshotScan>),
}

/// One leg of a scan.
#[derive(Debug)]
pub struct ScanJob {
    /// `None` after the leg.
    scan: Option<Box<VersionScan>>,
    batch: ScanLeg,
    steps_left: Steps,
}

impl ScanLeg {
    fn hold(&mut self, key: &Key, record: &Record, versions: Versions<'_>) -> HeldVersion {
        self.size_bytes += key.bytes().len() + record.value_bytes();
        HeldVersion::of(key, record, versions)
    }

    fn is_full(&self) -> bool {
        self.size_bytes >= BATCH_BYTES
    }
}

impl VersionScan {
    /// Begins at the committed state.
    ///
    /// # Errors
    /// The revision is compacted, or in the future.
    pub fn begin(
        keyspace: &Keyspace,
        hashed: Hashed,
        auth: Arc<AuthTable>,
    ) -> Result<(ScanScope, Box<VersionScan>), KeyspaceError> {
        let (floor, newest) = (keyspace.compacted_revision(), keyspace.committed_revision());
        let (first, last, view) = match hashed {
            Hashed::Everything => (floor, newest, floor),
            Hashed::History(0) => (floor + 1, newest, newest),
            Hashed::History(last) if last > 0 && last < floor => {
                return Err(KeyspaceError::Compacted);
            }
            Hashed::History(last) if last > newest => return Err(KeyspaceError::FutureRevision),
            Hashed::History(last) => (floor + 1, last, last),
        };
        let scope = ScanScope {
            hashed,
            floor,
            revision: last,
            key_count: keyspace.keys.held_count(),
            auth,
            v2: keyspace.v2.rows().filter(|_| hashed == Hashed::Everything),
        };
        let scan = VersionScan {
            pin: keyspace.cursors.borrow_mut().pin(floor),
            hashed,
            first,
            last,
            view,
            has_live_key: false,
            phase: Phase::Changes(keyspace.history.seek(Revision {
                main: first,
                sub: 0,
            })),
        };
        Ok((scope, Box::new(scan)))
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    /// Restarts at the first kept version. A caller that cannot sort all of them in memory needs several passes.
    pub fn repeat_kept(&mut self) {
        self.phase = Phase::Kept(Span::ALL);
    }

    /// Works on the present phase for what is left of the slice.
    fn advance(&mut self, keyspace: &Keyspace, batch: &mut ScanLeg, steps: &mut Steps) {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Changes(place) => self.take_changes(place, keyspace, batch, steps),
            Phase::Leases(last) => {
                steps.take_many(BATCH_LEASES);
                let index = keyspace.committed_index();
                let (leases, last) = keyspace.leases.committed_stored(index, last, BATCH_LEASES);
                batch.leases.extend(leases);
                last.map_or(Phase::Kept(Span::ALL), |last| Phase::Leases(Some(last)))
            }
            Phase::Kept(_) if self.first.min(self.last + 1) <= FIRST_MAIN + 1 => Phase::Done,
            Phase::Kept(rest) => self.take_kept(rest, keyspace, batch, steps),
            Phase::Done => Phase::Done,
        };
    }

    fn take_changes(
        &self,
        mut place: u64,
        keyspace: &Keyspace,
        batch: &mut ScanLeg,
        steps: &mut Steps,
    ) -> Phase {
        while let Some((revision, key)) = keyspace.history.change(place)
            && revision.main <= self.last
        {
            if batch.is_full() || !steps.take_many(HISTORY_STEPS) {
                return Phase::Changes(place);
            }
            keyspace.prefetch_written(place);
            let (versions, record) = keyspace.written_at(key.bytes(), revision);
            let held = batch.hold(key, record, versions);
            batch.changes.push(held);
            place += 1;
        }
        match self.hashed {
            Hashed::Everything => Phase::Leases(None),
            Hashed::History(_) => Phase::Kept(Span::ALL),
        }
    }

    fn take_kept(
        &mut self,
        mut rest: Span,
        keyspace: &Keyspace,
        batch: &mut ScanLeg,
        steps: &mut Steps,
    ) -> Phase {
        let mut next = None;
        keyspace.keys.scan_prefetching(&rest, |key, versions| {
            if batch.is_full() || !steps.take_many(RESPONSE_KEY_STEPS) {
                next = Some(Bytes::copy_from_slice(key.bytes()));
                return ControlFlow::Break(());
            }
            let live = versions.live_at(self.view);
            self.has_live_key |= live.is_some();
            if let Some(record) = live.filter(|record| record.main() < self.first) {
                let held = batch.hold(key, record, versions);
                batch.kept.push(held);
            }
            ControlFlow::Continue(())
        });
        match next {
            Some(next) => rest.start = Bound::Included(next),
            None if self.has_live_key || self.view <= self.pin.revision() => return Phase::Done,
            None => (self.view, rest) = (self.pin.revision(), Span::ALL),
        }
        Phase::Kept(rest)
    }
}

impl ScanJob {
    #[must_use]
    pub fn new(scan: Box<VersionScan>) -> ScanJob {
        ScanJob {
            scan: Some(scan),
            batch: ScanLeg::default(),
            steps_left: Steps::new(CURSOR_LEG_STEPS),
        }
    }

    /// Works for what is left of the slice. Returns the batch at the end of the leg.
    ///
    /// # Panics
    /// If the leg has ended before.
    pub fn run(
        &mut self,
        keyspace: &Keyspace,
        steps: &mut Steps,
    ) -> Option<Result<(ScanLeg, Box<VersionScan>), CursorEnded>> {
        let scan = self.scan.as_mut().expect("a leg ends once");
        if let Err(ended) = keyspace.check_cursor(&scan.pin) {
            return Some(Err(ended));
        }
        while !scan.is_done() && !self.batch.is_full() && !self.steps_left.spent() {
            let before = steps.left();
            if before == 0 {
                return None;
            }
            scan.advance(keyspace, &mut self.batch, steps);
            self.steps_left.take_many(before - steps.left());
        }
        Some(Ok((std::mem::take(&mut self.batch), self.scan.take()?)))
    }
}
