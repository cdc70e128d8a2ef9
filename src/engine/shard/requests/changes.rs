//! Reading of committed changes, for watches that catch up.

use crate::keyspace::Keyspace;
use crate::keyspace::events::{EventPage, EventReader};
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::Steps;
use crate::shard::event::{Changes, ChangesRequest};

/// Request for changes that is being served.
pub(crate) struct ChangesJob(Box<EventReader>);

impl ChangesJob {
    pub(crate) fn new(request: &ChangesRequest) -> ChangesJob {
        let from = Revision {
            main: request.from,
            sub: request.from_sub,
        };
        let (range, bytes_max) = (&request.range, request.bytes_max);
        let reader = EventReader::new(range, request.with_previous, from, bytes_max);
        ChangesJob(Box::new(reader))
    }

    /// Reads for what is left of the slice. Returns the response once it is complete.
    pub(crate) fn run(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> Option<Changes> {
        let EventPage { events, next } = self.0.run(keyspace, steps)?;
        Some(Changes {
            events,
            next: next.main,
            next_sub: next.sub,
            floor: keyspace.events_floor(),
        })
    }
}
