//! Guarantees of watches: ordered, unique, reliable, atomic, resumable, and no progress ahead of changes.
//!
//! Each response names the revision up to which its client has everything. So its events must be exactly the committed
//! changes between the last response and that revision, on whatever stream they come. One comparison shows changes that
//! are missing, repeated, out of order or parts of a revision.

use kontiki_engine::keyspace::read::events::Event;
use kontiki_engine::keyspace::request::{KeyRange, KeyValue};

use super::model::{Change, Model};
use super::{Promise, Verdict, broken};

/// Watch as its client sees it, across all streams.
#[derive(Clone, Debug)]
pub struct Watched {
    range: KeyRange,
    with_previous: bool,
    /// First revision whose changes the client lacks. `None` until the first response tells where the watch begins.
    next: Option<i64>,
}

impl Watched {
    /// Returns a watch that begins with revision `start`, or after the current one if that is zero.
    #[must_use]
    pub fn new(range: KeyRange, with_previous: bool, start: i64) -> Watched {
        Watched {
            range,
            with_previous,
            next: (start > 0).then_some(start),
        }
    }

    /// Returns the keys of the watch.
    #[must_use]
    pub fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Returns whether events have the keys before them.
    #[must_use]
    pub fn with_previous(&self) -> bool {
        self.with_previous
    }

    /// Returns the revision with which the next stream begins; zero if no response has told one.
    #[must_use]
    pub fn resumes_at(&self) -> i64 {
        self.next.unwrap_or(0)
    }

    /// Returns whether the watch wants changes of a key.
    #[must_use]
    pub fn wants(&self, key: &[u8]) -> bool {
        let KeyRange {
            key: from,
            range_end: to,
        } = &self.range;
        match to.as_ref() {
            [] => *key == **from,
            [0] => *key >= **from,
            to => *key >= **from && *key < *to,
        }
    }

    /// Takes the first response of a stream.
    ///
    /// # Errors
    /// The response names a revision that is not committed.
    pub fn begins(&mut self, revision: i64, model: &Model) -> Verdict {
        committed(revision, model)?;
        self.next.get_or_insert(revision + 1);
        Ok(())
    }

    /// Takes a later response, without events if it only reports progress. `floor` is the oldest revision that its member
    /// can read.
    ///
    /// # Errors
    /// The client lacks a change up to `revision`, or got one that it should not have got.
    pub fn shows(&mut self, revision: i64, events: &[Event], floor: i64, model: &Model) -> Verdict {
        let Some(next) = self.next else {
            return Err(broken(
                Promise::WatchOrdered,
                format_args!("a response for revision {revision} comes before the watch begins"),
            ));
        };
        committed(revision, model)?;
        let mut expected = self.changes(next, revision, model);
        for event in events {
            let main = event.revision.main;
            match expected.next() {
                Some((at, change)) if at == main && change.key == event.kv.key => {
                    self.same(event, change, floor, model)?;
                }
                Some((at, change)) if at <= main => {
                    return Err(broken(
                        Promise::WatchComplete,
                        format_args!(
                            "the change of {:?} in revision {at} is missing before {event:?}",
                            change.key
                        ),
                    ));
                }
                _ => {
                    return Err(broken(
                        Promise::WatchOrdered,
                        format_args!(
                            "the client has everything below revision {next}, and gets {event:?}"
                        ),
                    ));
                }
            }
        }
        if let Some((at, change)) = expected.next() {
            let promise = match events.last() {
                Some(last) if last.revision.main == at => Promise::WatchComplete,
                _ => Promise::WatchProgress,
            };
            return Err(broken(
                promise,
                format_args!(
                    "a response tells revision {revision} before the change of {:?} in revision {at}",
                    change.key
                ),
            ));
        }
        drop(expected);
        self.next = Some(next.max(revision + 1));
        Ok(())
    }

    /// Takes the end of a watch whose next changes are compacted up to `floor`. The member's own floor is `reached`.
    ///
    /// # Errors
    /// The client lacks nothing below `floor`, or nothing was compacted there.
    pub fn ends_compacted(&self, floor: i64, reached: i64) -> Verdict {
        if self.next.is_some_and(|next| next < floor) && floor <= reached {
            return Ok(());
        }
        Err(broken(
            Promise::WatchComplete,
            format_args!(
                "a watch that lacks revision {:?} ends as compacted up to {floor}; the floor is {reached}",
                self.next
            ),
        ))
    }

    /// Ends the run.
    ///
    /// # Errors
    /// The client still lacks a change up to revision `last`.
    pub fn finish(&self, last: i64, model: &Model) -> Verdict {
        let next = self.next.unwrap_or(0);
        match self.changes(next, last, model).next() {
            None if self.next.is_some() => Ok(()),
            missing => Err(broken(
                Promise::Liveness,
                format_args!("a watch from revision {next} on never got {missing:?}"),
            )),
        }
    }

    /// Returns the committed changes that the client wants, from one revision to another, with their revisions.
    fn changes<'a>(
        &'a self,
        from: i64,
        to: i64,
        model: &'a Model,
    ) -> impl Iterator<Item = (i64, &'a Change)> {
        let of = move |main| model.changes(main).unwrap_or_default().iter();
        (from..=to)
            .flat_map(move |main| of(main).map(move |change| (main, change)))
            .filter(move |(_, change)| self.wants(&change.key))
    }

    fn same(&self, event: &Event, change: &Change, floor: i64, model: &Model) -> Verdict {
        let main = event.revision.main;
        let kv = match &change.value {
            Some(_) => model.key_at(&change.key, main),
            None => Some(KeyValue {
                key: change.key.clone(),
                mod_revision: main,
                ..KeyValue::default()
            }),
        };
        let before = main - 1;
        let previous = self
            .with_previous
            .then(|| model.key_at(&change.key, before))
            .flatten();
        let is_unreadable = event.prev_kv.is_none() && before < floor;
        if event.deleted == change.value.is_none()
            && kv.as_ref() == Some(&event.kv)
            && (event.prev_kv == previous || is_unreadable)
        {
            return Ok(());
        }
        Err(broken(
            Promise::WatchComplete,
            format_args!("a watch shows {event:?}, expected {kv:?} after {previous:?}"),
        ))
    }
}

fn committed(revision: i64, model: &Model) -> Verdict {
    if revision <= model.revision() {
        return Ok(());
    }
    Err(broken(
        Promise::NothingUncommitted,
        format_args!(
            "a watch tells revision {revision}, committed is {}",
            model.revision()
        ),
    ))
}
