//! Content of a record: operations as observed by clients, and the responses of watches.
//!
//! Values of keys are kept as hashes: that is enough to judge a history, and the record of large values stays small.
//! The order of fields and variants is part of the file format: see `codec`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{key, revision};

/// Nanoseconds of the clock in the record's header.
pub type Nanos = u64;

/// XXH3 of a value. Two different values have the same hash with a probability of 2^-64, which may hide a violation,
/// but never causes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ValueHash(#[serde(with = "postcard::fixint::le")] pub u64);

impl ValueHash {
    /// Returns the hash of a value.
    pub fn of(value: &[u8]) -> ValueHash {
        ValueHash(xxh3_64(value))
    }
}

/// Version of a key in a response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Kv {
    #[serde(with = "key")]
    pub key: Bytes,
    /// Revision of its creation.
    #[serde(deserialize_with = "revision")]
    pub create_revision: i64,
    /// Revision of its last change.
    #[serde(deserialize_with = "revision")]
    pub mod_revision: i64,
    #[serde(deserialize_with = "revision")]
    pub version: i64,
    /// Lease of the key; zero for none.
    pub lease: i64,
    /// Hash of the value; `None` if only keys were requested, and then the lease is not judged either.
    pub value: Option<ValueHash>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    #[serde(with = "key")]
    pub key: Bytes,
    pub value: ValueHash,
    /// Lease for the key; zero for none.
    pub lease: i64,
    /// Whether the previous version was requested.
    pub prev_kv: bool,
}

/// Interval of keys in etcd's form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    #[serde(with = "key")]
    pub key: Bytes,
    /// First key after the interval. Empty: the interval is one key. One zero byte: it has no end.
    #[serde(with = "key")]
    pub range_end: Bytes,
}

impl Interval {
    /// Returns the interval of one key.
    pub fn one(key: impl Into<Bytes>) -> Interval {
        Interval {
            key: key.into(),
            range_end: Bytes::new(),
        }
    }

    /// Returns the interval of all keys.
    pub fn all() -> Interval {
        Interval {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
        }
    }

    /// Returns whether `key` is in the interval.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.range_end[..] {
            [] => key == self.key,
            [0] => key >= &self.key[..],
            end => key >= &self.key[..] && key < end,
        }
    }
}

/// Arguments of a range in key order without filters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    pub interval: Interval,
    /// Limit of keys; zero for none.
    pub limit: i64,
    /// Revision to read; zero for the current one.
    pub revision: i64,
    /// Whether the read is serializable, and may return an old state.
    pub serializable: bool,
    /// Whether only the number of keys was requested.
    pub count_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    pub interval: Interval,
    /// Whether the deleted versions were requested.
    pub prev_kv: bool,
}

/// Relation between the key's field and the operand of a compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// Compared field with the operand. The fields of a missing key are zero, and every compare of its value fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    Version(i64),
    Create(i64),
    Mod(i64),
    Lease(i64),
    /// The value. Only equality can be judged from a hash.
    Value(ValueHash),
}

/// Condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    #[serde(with = "key")]
    pub key: Bytes,
    pub relation: Relation,
    /// Compared field and operand.
    pub operand: Operand,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOp {
    Put(Put),
    Range(Range),
    Delete(Delete),
}

/// A transaction without transactions inside it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// Conditions, all of which must hold.
    pub compares: Vec<Compare>,
    /// Operations if all conditions hold.
    pub success: Vec<TxnOp>,
    /// Operations if a condition fails.
    pub failure: Vec<TxnOp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Put(Put),
    Range(Range),
    Delete(Delete),
    Txn(Txn),
    Compact(i64),
    LeaseGrant {
        /// Requested id; zero to let the server choose.
        id: i64,
        /// Requested time to live in seconds.
        ttl: i64,
    },
    LeaseRevoke(i64),
    LeaseKeepAlive(i64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutAnswer {
    /// Previous version, if requested and present.
    pub prev: Option<Kv>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeAnswer {
    pub kvs: Vec<Kv>,
    /// Whether the interval has more keys than the limit.
    pub more: bool,
    /// Number of keys in the interval, regardless of the limit.
    pub count: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteAnswer {
    pub deleted: i64,
    /// Deleted versions in key order, if requested.
    pub prev_kvs: Vec<Kv>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOpAnswer {
    Put(PutAnswer),
    Range(RangeAnswer),
    Delete(DeleteAnswer),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnAnswer {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// Responses of the executed operations.
    pub answers: Vec<TxnOpAnswer>,
}

/// Response of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Put(PutAnswer),
    Range(RangeAnswer),
    Delete(DeleteAnswer),
    Txn(TxnAnswer),
    Compact,
    LeaseGrant {
        id: i64,
        /// The granted time to live in seconds.
        ttl: i64,
    },
    LeaseRevoke,
    /// To a renewal: the time to live in seconds; zero if the lease does not exist.
    LeaseKeepAlive(i64),
}

/// Reason of a request without any effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Compacted revision.
    Compacted,
    /// Future revision.
    Future,
    /// Any other reason, as a gRPC status code.
    Code(u32),
}

/// Outcome of an operation, as known to its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With a response.
    Ok {
        revision: i64,
        /// Rest of the response.
        answer: Answer,
    },
    /// Refused, without any effect, now or later.
    Refused(Refusal),
    /// Without a conclusive response. The operation may have taken effect, or may still do so.
    Unknown,
}

impl Outcome {
    /// Interprets a gRPC status other than OK. Only statuses that etcd gives before a request enters its log, or as the
    /// log's deterministic verdict, are refusals. Every other status may follow an effect.
    pub fn of_status(code: u32, message: &str) -> Outcome {
        const UNKNOWN: u32 = 2;
        const OUT_OF_RANGE: u32 = 11;
        match code {
            // This refusal has no code of its own.
            UNKNOWN if message == "etcdserver: too many requests" => {
                Outcome::Refused(Refusal::Code(code))
            }
            OUT_OF_RANGE if message.ends_with("required revision has been compacted") => {
                Outcome::Refused(Refusal::Compacted)
            }
            OUT_OF_RANGE if message.ends_with("required revision is a future revision") => {
                Outcome::Refused(Refusal::Future)
            }
            // InvalidArgument, NotFound, AlreadyExists, PermissionDenied, ResourceExhausted,
            // FailedPrecondition, OutOfRange, Unimplemented, Unauthenticated.
            3 | 5 | 6 | 7 | 8 | 9 | OUT_OF_RANGE | 12 | 16 => Outcome::Refused(Refusal::Code(code)),
            _ => Outcome::Unknown,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub client: u32,
    /// Time before the request was sent.
    pub invoked: Nanos,
    /// Time after the response or the failure.
    pub returned: Nanos,
    /// Request of the client.
    pub request: Request,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Whether it is a put, and not a deletion.
    pub put: bool,
    /// New version; for a deletion only key and modification revision.
    pub kv: Kv,
    /// Previous version, if requested and present.
    pub prev: Option<Kv>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    pub interval: Interval,
    /// First revision; zero for the one after the current revision. A resumed watch continues after the last revision
    /// that it received.
    pub start_revision: i64,
    /// Whether previous versions were requested.
    pub prev_kv: bool,
    /// Whether puts are left out.
    pub no_put: bool,
    /// Whether deletions are left out.
    pub no_delete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchNotice {
    Created {
        #[serde(deserialize_with = "revision")]
        revision: i64,
        /// Request of the watch.
        request: WatchRequest,
    },
    Events {
        #[serde(deserialize_with = "revision")]
        revision: i64,
        /// Whether further parts of the same response follow.
        fragment: bool,
        events: Vec<Event>,
    },
    /// All events up to this revision were sent to this watch, or with the id [`WATCH_ALL`] to every watch of the
    /// stream.
    Progress {
        #[serde(deserialize_with = "revision")]
        revision: i64,
    },
    /// Ended by the server. With the id [`WATCH_ALL`]: the server refused to create a watch.
    Cancelled {
        /// First readable revision, if a compaction is the reason; else zero.
        #[serde(deserialize_with = "revision")]
        compact_revision: i64,
    },
    /// Ended by the client or with the stream. No further event is expected.
    Ended,
}

/// Id for a progress notice to all watches of a stream, and for a refusal to create a watch.
pub const WATCH_ALL: i64 = -1;

/// Response on a watch stream. Those of one stream are recorded in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEntry {
    pub stream: u32,
    /// Id of the watch. A later watch may use it again.
    pub watch: i64,
    /// Time after the response.
    pub at: Nanos,
    pub notice: WatchNotice,
}

/// State before the first operation of a record, or a part of it. Of several records judged together, the lowest state
/// is the base of all. The others must agree with the writes since then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// Revision of the state.
    #[serde(deserialize_with = "revision")]
    pub revision: i64,
    /// Keys of the state. Several entries of one revision add up.
    pub kvs: Vec<Kv>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// State before the first operation.
    Base(Base),
    Operation(Operation),
    Watch(WatchEntry),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: only what says that nothing was begun is a refusal.
    #[test]
    fn statuses() {
        let check = |code: u32, message: &str, refused: bool| {
            let outcome = Outcome::of_status(code, message);
            let expected = match refused {
                true => Outcome::Refused(Refusal::Code(code)),
                false => Outcome::Unknown,
            };
            assert_eq!(outcome, expected, "{code} {message}");
        };
        check(3, "etcdserver: key is not provided", true);
        check(8, "etcdserver: mvcc: database space exceeded", true);
        check(2, "etcdserver: too many requests", true);
        check(2, "EOF", false);
        check(4, "context deadline exceeded", false);
        check(14, "etcdserver: request timed out", false);
    }
}
