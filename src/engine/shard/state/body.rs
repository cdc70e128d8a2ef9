//! Body of an entry that is applied, perhaps in many slices.
//!
//! Each access to an archive checks all of it. From the second slice on only single effects are accessed, so that the
//! apply of a large entry stays linear.

use bytes::Bytes;

use super::entry::{ArchivedEntryBody, EntryBody};
use crate::frame;
use crate::keyspace::Keyspace;
use crate::keyspace::steps::Steps;
use crate::keyspace::write::apply::{Applied, ApplyJob};
use crate::keyspace::write::effects::{ArchivedEffect, Effect};

const CHECKED: &str = "the entry was checked when it came in";

/// Archive of an entry that this process has encoded or checked. Empty for an entry that changes no key.
pub(crate) struct Body {
    bytes: Bytes,
    /// Position of the first effect and the number of effects, once a slice has ended in this entry.
    effects: Option<(usize, usize)>,
}

impl Body {
    pub(crate) fn new(bytes: Bytes) -> Body {
        Body {
            bytes,
            effects: None,
        }
    }

    pub(crate) fn effects(&self) -> &[ArchivedEffect] {
        if self.bytes.is_empty() {
            &[]
        } else {
            archived_effects(&self.bytes)
        }
    }

    /// Applies the effects for the rest of the slice. Returns the result when it is complete.
    pub(crate) fn run(
        &mut self,
        apply: &mut ApplyJob,
        keyspace: &mut Keyspace,
        steps: &mut Steps,
    ) -> Option<Applied> {
        if let Some((first, count)) = self.effects {
            let effect = |place| {
                let position = first + place * size_of::<ArchivedEffect>();
                frame::access_at::<Effect>(&self.bytes, position).expect(CHECKED)
            };
            return apply.run_with(keyspace, count, &effect, steps);
        }
        let effects = self.effects();
        let applied = apply.run(keyspace, effects, steps);
        if applied.is_none() && !effects.is_empty() {
            let first = effects.as_ptr().addr() - self.bytes.as_ptr().addr();
            self.effects = Some((first, effects.len()));
        }
        applied
    }
}

/// Returns the effects of an entry that this process has encoded or checked.
pub(crate) fn archived_effects(body: &[u8]) -> &[ArchivedEffect] {
    match frame::access::<EntryBody>(body).expect(CHECKED) {
        ArchivedEntryBody::Effects(effects) => effects,
        ArchivedEntryBody::Forwarded(forwarded) => &forwarded.effects,
        ArchivedEntryBody::Noop | ArchivedEntryBody::Cluster(_) => &[],
    }
}
