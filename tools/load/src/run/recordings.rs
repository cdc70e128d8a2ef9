//! Reads of the stalls that a member of Kontiki has recorded. Its clock is matched by age, never by wall time.

use kontiki_stalls::{Id, Recording};

use super::calls::SECOND_NS;
use super::target::Reached;
use super::worker::Plan;

/// Time between two reads. A restart of the member loses at most this, and clocks drift little within it.
const INTERVAL_NS: u64 = 15 * SECOND_NS;

#[derive(Default)]
pub(super) struct Recordings {
    /// From old to new, each with the offset of its clock.
    pub(super) all: Vec<(Recording, i64)>,
    /// End of the time that has been read.
    pub(super) read_ns: u64,
    tried_ns: u64,
}

impl Recordings {
    /// Begins at `from_ns` of the run.
    pub(super) fn new(from_ns: u64) -> Recordings {
        Recordings {
            all: Vec::new(),
            read_ns: from_ns,
            tried_ns: from_ns,
        }
    }

    /// Reads the time since the last read, if that is due or the load has ended.
    pub(super) fn update(&mut self, plan: &Plan, member: &Reached, has_ended: bool) {
        let now_ns = plan.now_ns();
        if now_ns < self.tried_ns + INTERVAL_NS && !has_ended {
            return;
        }
        self.tried_ns = now_ns;
        let read = |path: &str| {
            let page = plan.spec.access.page(&member.endpoint, path)?;
            let received_us = (plan.now_ns() / 1_000) as i64;
            let recording: Recording = serde_json::from_str(&page).ok()?;
            let offset_us = recording.offset_us(received_us);
            (recording.id == Id(member.id())).then_some((recording, offset_us))
        };
        // The overlap covers the time of this request.
        let seconds = now_ns.saturating_sub(self.read_ns) / SECOND_NS + 3;
        if let Some(found) = Recording::fetch(seconds, read) {
            self.all.push(found);
            self.read_ns = now_ns;
        }
    }
}
