//! Live versions that a restore or a salvage collects outside a keyspace.
//!
//! Their sources are in revision order, but a [`StateBuilder`] needs its base in key order. So the caller keeps the
//! newest version of each live key in a map, and then moves the map into the builder. The values are packed as they come,
//! because a member may have held more than fits into its memory plain.

use super::state::{StateBuilder, StateError, StateVersion};
use crate::base::LeaseId;
use crate::base::limits::OFFLINE_PLAIN_BYTES_MAX;
use crate::keyspace::reclaim::pack_job::{Offloaded, PackJob};
use crate::keyspace::reclaim::packing::PackAttempts;
use crate::keyspace::reclaim::pipeline::Pipeline;
use crate::keyspace::steps::Steps;
use crate::keyspace::value::packed::PackedValue;
use crate::keyspace::value::record::{Form, Key, Record};

/// Version without its key. Its value is plain, or packed alone.
#[derive(Clone, Debug)]
pub struct LiveVersion(Record);

/// Makes and reads [`LiveVersion`]s.
#[derive(Debug, Default)]
pub struct LiveValues {
    attempts: PackAttempts,
    /// Size of all values so far that could be packed.
    seen_bytes: u64,
    /// Without a pipeline, each value is packed at once.
    jobs: Option<(Offloaded, Pipeline)>,
}

impl LiveValues {
    /// Returns values that workers pack. The caller must call [`LiveValues::settle`] after each version.
    #[must_use]
    pub fn with_pipeline(pipeline: Pipeline) -> LiveValues {
        LiveValues {
            jobs: Some((Offloaded::unlimited(), pipeline)),
            ..LiveValues::default()
        }
    }

    /// Copies a version. The first values stay plain.
    pub fn keep(&mut self, version: &StateVersion<'_>) -> LiveVersion {
        let (key, record) = (version.key, version.to_record(Form::Plain));
        let (untried_bytes, steps) = (record.untried_bytes(), &mut Steps::new(usize::MAX));
        self.seen_bytes += untried_bytes;
        if untried_bytes == 0 || self.seen_bytes <= OFFLINE_PLAIN_BYTES_MAX {
            return LiveVersion(record);
        }
        record.mark_tried();
        if let Some((offloaded, _)) = &mut self.jobs
            && !self.attempts.is_backing_off(key, false, untried_bytes)
        {
            let job = PackJob {
                key: Key::new(key),
                record: record.clone(),
                base: None,
                untried_bytes,
                tries_alone: true,
            };
            offloaded.offer(job, steps);
            return LiveVersion(record);
        }
        let packed = self.attempts.pack_alone(key, &record.newest_plain(), steps);
        LiveVersion(packed.unwrap_or(record))
    }

    /// Hands out the packed versions that are due, with their keys. At the end, it waits for all.
    pub fn settle(&mut self, is_end: bool, mut replace: impl FnMut(&[u8], LiveVersion)) {
        while let Some((offloaded, pipeline)) = &mut self.jobs
            && let Some(batch) = pipeline.next(offloaded, is_end)
        {
            for result in offloaded.results(batch) {
                let (key, is_hit) = (result.key.bytes(), result.packed.is_some());
                self.attempts.note_alone(key, result.untried_bytes, is_hit);
                if let Some(packed) = result.packed {
                    replace(key, LiveVersion(packed));
                }
            }
        }
    }

    /// Copies a version of a checkpoint. Returns `None` if its value is corrupt, or needs a base.
    pub(crate) fn keep_stored(
        &mut self,
        version: &StateVersion<'_>,
        form: Form,
    ) -> Option<LiveVersion> {
        match form {
            Form::Plain => Some(self.keep(version)),
            Form::Alone => {
                PackedValue::parse(version.value)?;
                let record = version.to_record(form);
                record.expand(&[]).map(|_| LiveVersion(record))
            }
            Form::Difference => None,
        }
    }

    /// Shows a version with its value, which may have to be expanded.
    pub fn show<T>(
        &self,
        key: &[u8],
        live: &LiveVersion,
        show: impl FnOnce(&StateVersion<'_>) -> T,
    ) -> T {
        let plain = live.0.newest_plain();
        show(&StateVersion::of(key, &plain, plain.value()))
    }
}

impl LiveVersion {
    /// Takes the result of [`LiveValues::settle`] for its key, unless that is of an older version.
    pub fn replace(&mut self, packed: LiveVersion) {
        if self.0.revision() == packed.0.revision() {
            *self = packed;
        }
    }

    /// Returns the version with an empty value, and the size of its value.
    #[must_use]
    pub fn without_value<'a>(&self, key: &'a [u8]) -> (StateVersion<'a>, usize) {
        (StateVersion::of(key, &self.0, &[]), self.0.value_bytes())
    }

    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.0.lease()
    }

    pub(crate) fn with_lease(&self, lease: LeaseId) -> LiveVersion {
        let stored = StateVersion::of(&[], &self.0, self.0.stored());
        LiveVersion(StateVersion { lease, ..stored }.to_record(self.0.form()))
    }
}

impl StateBuilder {
    /// Takes the next version, without a copy of its value.
    pub fn push_live(&mut self, key: &[u8], live: &LiveVersion) -> Result<(), StateError> {
        self.push_record(
            &StateVersion::of(key, &live.0, live.0.stored()),
            live.0.clone(),
        )
    }
}
