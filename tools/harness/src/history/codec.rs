//! Encoding of entries, in the wire format of postcard.
//!
//! The order of fields and variants in `operation` is therefore part of the file format. This module has the
//! exceptions: times are differences to the previous entry of the block, and some flags share a byte. A put with a key
//! of 16 bytes takes about 40 bytes. Must never panic on bytes from a file.

use std::convert::Infallible;

use postcard::{DeserializerError, UnexpectedEnd};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::operation::{
    Entry, Nanos, Operation, Outcome, Range, Refusal, WatchEntry, WatchRequest,
};

/// Limit of revisions in a record, so that they can be added and subtracted without overflow.
const REVISION_MAX: u64 = 1 << 60;

const ENTRY_BASE: u8 = 1;
const ENTRY_OPERATION: u8 = 2;
const ENTRY_WATCH: u8 = 3;

type Decoded<T> = Result<T, DeserializerError<UnexpectedEnd, Infallible>>;

/// Stored form of an [`Outcome`].
#[derive(Serialize, Deserialize)]
enum Ending<A> {
    Ok(#[serde(deserialize_with = "revision")] i64, A),
    Compacted,
    Future,
    Code(u32),
    Unknown,
}

/// Appends an entry. `clock` is the time of the previous entry, and becomes that of this one.
pub(super) fn encode(into: &mut Vec<u8>, clock: &mut Nanos, entry: &Entry) {
    match entry {
        Entry::Base(base) => append(into, &(ENTRY_BASE, base)),
        Entry::Operation(operation) => encode_operation(into, clock, operation),
        Entry::Watch(entry) => {
            let head = (ENTRY_WATCH, entry.stream, entry.watch);
            append(into, &(head, step(clock, entry.at), &entry.notice));
        }
    }
}

/// Appends an operation, without an owned [`Entry`].
pub(super) fn encode_operation(into: &mut Vec<u8>, clock: &mut Nanos, operation: &Operation) {
    let ending = match &operation.outcome {
        Outcome::Ok { revision, answer } => Ending::Ok(*revision, answer),
        Outcome::Refused(Refusal::Compacted) => Ending::Compacted,
        Outcome::Refused(Refusal::Future) => Ending::Future,
        Outcome::Refused(Refusal::Code(code)) => Ending::Code(*code),
        Outcome::Unknown => Ending::Unknown,
    };
    let invoked = step(clock, operation.invoked);
    let took = operation.returned.wrapping_sub(*clock).cast_signed();
    let head = (ENTRY_OPERATION, operation.client, invoked, took);
    append(into, &(head, &operation.request, ending));
}

/// Decodes the entry at the front of `bytes`, and removes it from them.
pub(super) fn decode(bytes: &mut &[u8], clock: &mut Nanos) -> Decoded<Entry> {
    Ok(match take(bytes)? {
        ENTRY_BASE => Entry::Base(take(bytes)?),
        ENTRY_OPERATION => {
            let (client, step, took, request, ending) = take(bytes)?;
            *clock = clock.wrapping_add_signed(step);
            Entry::Operation(Operation {
                client,
                invoked: *clock,
                returned: clock.wrapping_add_signed(took),
                request,
                outcome: match ending {
                    Ending::Ok(revision, answer) => Outcome::Ok { revision, answer },
                    Ending::Compacted => Outcome::Refused(Refusal::Compacted),
                    Ending::Future => Outcome::Refused(Refusal::Future),
                    Ending::Code(code) => Outcome::Refused(Refusal::Code(code)),
                    Ending::Unknown => Outcome::Unknown,
                },
            })
        }
        ENTRY_WATCH => {
            let (stream, watch, step, notice) = take(bytes)?;
            *clock = clock.wrapping_add_signed(step);
            Entry::Watch(WatchEntry {
                stream,
                watch,
                at: *clock,
                notice,
            })
        }
        _ => return Err(DeserializerError::custom("unknown kind of entry")),
    })
}

fn append(into: &mut Vec<u8>, value: &impl Serialize) {
    postcard::to_extend(value, into).expect("every list has a length, and a vector grows");
}

fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Decoded<T> {
    let (value, rest) = postcard::take_from_bytes(bytes)?;
    *bytes = rest;
    Ok(value)
}

/// Sets the clock, and returns the difference to its previous time.
fn step(clock: &mut Nanos, to: Nanos) -> i64 {
    to.wrapping_sub(std::mem::replace(clock, to)).cast_signed()
}

/// Decodes a revision or a version, and rejects one above [`REVISION_MAX`].
pub(super) fn revision<'a, D: Deserializer<'a>>(from: D) -> Result<i64, D::Error> {
    let number = i64::deserialize(from)?;
    if number.unsigned_abs() > REVISION_MAX {
        return Err(D::Error::custom("revision out of range"));
    }
    Ok(number)
}

/// Keys as byte strings. The serde feature of `bytes` would make tests compile the server's crates a second time.
pub(super) mod key {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(key: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(key)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(from).map(Bytes::copy_from_slice)
    }
}

impl Serialize for Range {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let flags = u8::from(self.serializable) | u8::from(self.count_only) << 1;
        (&self.interval, self.limit, self.revision, flags).serialize(to)
    }
}

impl<'a> Deserialize<'a> for Range {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Range, D::Error> {
        let (interval, limit, revision, flags) = <(_, _, _, u8)>::deserialize(from)?;
        Ok(Range {
            interval,
            limit,
            revision,
            serializable: flags & 1 != 0,
            count_only: flags & 2 != 0,
        })
    }
}

impl Serialize for WatchRequest {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let filters = u8::from(self.no_put) << 1 | u8::from(self.no_delete) << 2;
        let flags = u8::from(self.prev_kv) | filters;
        (&self.interval, self.start_revision, flags).serialize(to)
    }
}

impl<'a> Deserialize<'a> for WatchRequest {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<WatchRequest, D::Error> {
        let (interval, start_revision, flags) = <(_, _, u8)>::deserialize(from)?;
        Ok(WatchRequest {
            interval,
            start_revision,
            prev_kv: flags & 1 != 0,
            no_put: flags & 2 != 0,
            no_delete: flags & 4 != 0,
        })
    }
}
