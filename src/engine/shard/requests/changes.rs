//! Reading of committed changes, for watches that catch up.

use crate::base::limits::{CHANGES_BYTES_MAX, CHANGES_MAX};
use crate::keyspace::Keyspace;
use crate::keyspace::events::{Event, EventCursor, EventFilter, EventsCompacted, EventsRead};
use crate::keyspace::steps::Steps;
use crate::shard::event::{Changes, ChangesRequest};

/// Steps between two looks at the size of what was read.
const LOOK_STEPS: usize = 256;

/// Question for changes that is being answered.
pub(crate) struct ChangesJob {
    cursor: EventCursor,
    filter: EventFilter,
    events: Vec<Event>,
    bytes: usize,
}

impl ChangesJob {
    pub(crate) fn new(request: &ChangesRequest) -> ChangesJob {
        ChangesJob {
            cursor: EventCursor::at(request.from),
            filter: EventFilter::new(&request.range, request.with_previous),
            events: Vec::new(),
            bytes: 0,
        }
    }

    /// Reads on. Returns the answer once everything committed was read, or enough for one answer.
    pub(crate) fn run(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> Option<Changes> {
        let floor = keyspace.compacted_revision();
        while !steps.spent() {
            let counted = self.events.len();
            let mut slice = steps.part(LOOK_STEPS);
            let read =
                keyspace.read_events(&mut self.cursor, &self.filter, &mut slice, &mut self.events);
            steps.put_back(slice);
            self.bytes += self.events[counted..]
                .iter()
                .map(event_bytes)
                .sum::<usize>();
            let next = self.cursor.next();
            let is_enough = self.events.len() >= CHANGES_MAX || self.bytes >= CHANGES_BYTES_MAX;
            match read {
                Ok(EventsRead::More) if is_enough && next.sub == 0 => {}
                Ok(EventsRead::More) => continue,
                Ok(EventsRead::CaughtUp) => {}
                Err(EventsCompacted { .. }) => {
                    // The rest of this revision is gone, and a revision is reported whole or not at all.
                    self.events.retain(|event| event.revision.main < next.main);
                }
            }
            return Some(Changes {
                events: std::mem::take(&mut self.events),
                next: next.main,
                floor,
            });
        }
        None
    }
}

fn event_bytes(event: &Event) -> usize {
    let previous = event.prev_kv.as_ref().map_or(0, |kv| kv.value.len());
    event.kv.key.len() + event.kv.value.len() + previous
}
