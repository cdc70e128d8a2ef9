//! Reading of committed changes, for watches that catch up.

use crate::keyspace::Keyspace;
use crate::keyspace::compact::Pin;
use crate::keyspace::events::{EventPage, EventReader};
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::Steps;
use crate::shard::event::{Changes, ChangesRequest};

/// Request for changes that is being served.
pub(crate) struct ChangesJob {
    reader: Box<EventReader>,
    pin: Pin,
}

impl ChangesJob {
    pub(crate) fn new(request: &ChangesRequest, keyspace: &Keyspace) -> ChangesJob {
        let from = Revision {
            main: request.from,
            sub: request.from_sub,
        };
        let (range, bytes_max) = (&request.range, request.bytes_max);
        let reader = EventReader::new(range, request.with_previous, from, bytes_max);
        let pin = keyspace.pin_events(request.from, request.pin.as_ref());
        ChangesJob {
            reader: Box::new(reader.with_pin(Some(pin.clone()))),
            pin,
        }
    }

    /// Reads for what is left of the slice. Returns the response once it is complete.
    pub(crate) fn run(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> Option<Changes> {
        let EventPage { events, next } = self.reader.run(keyspace, steps)?;
        Some(Changes {
            events,
            next: next.main,
            next_sub: next.sub,
            floor: self.reader.events_floor(keyspace),
            pin: Some(self.pin.clone()),
        })
    }
}
