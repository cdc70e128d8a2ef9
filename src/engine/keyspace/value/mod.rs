//! Values: the stored record of a version, its packed forms, and here its form in a response or an event.
//!
//! A packed value leaves the shard as a handle with its chain. The connection's core expands it while it encodes the
//! response, so a response that waits for its client holds no expanded copy.

pub mod codec;
pub mod difference;
pub(super) mod dropped;
mod guarded;
pub mod packed;
pub(super) mod record;

use std::fmt;

use bytes::Bytes;

use self::packed::Bases;
use self::record::Record;

/// Value as a reader gets it.
#[derive(Clone)]
pub struct Value(Content);

#[derive(Clone)]
enum Content {
    Plain(Bytes),
    Packed(Record, Bases),
}

const _: () = assert!(size_of::<Value>() == size_of::<Bytes>());

impl Value {
    pub(super) fn packed(record: &Record, bases: Bases) -> Value {
        Value(Content::Packed(record.clone(), bases))
    }

    /// Returns the size of the plain value.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.0 {
            Content::Plain(bytes) => bytes.len(),
            Content::Packed(record, _) => record.value_bytes(),
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[must_use]
    pub fn is_packed(&self) -> bool {
        matches!(self.0, Content::Packed(..))
    }

    /// Returns the memory that this handle keeps allocated, even if the keyspace drops the version.
    #[inline]
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        match &self.0 {
            Content::Plain(bytes) => bytes.len(),
            Content::Packed(record, bases) => {
                let chain = bases.iter().chain([record]);
                chain.map(|link| link.stored().len()).sum()
            }
        }
    }

    /// Returns the plain value. The caller must have booked its size.
    ///
    /// # Panics
    /// On a checksum mismatch, so that no byte of the value reaches a client.
    #[inline]
    #[must_use]
    pub fn expand(self) -> Bytes {
        match self.0 {
            Content::Plain(bytes) => bytes,
            Content::Packed(record, bases) => record.plain(|| bases.iter()).share_value(),
        }
    }

    /// Works like [`Value::expand`]. If `next` is its base, takes `next_bytes` instead of expanding that chain again.
    #[must_use]
    pub fn expand_beside(self, next: &Value, next_bytes: &[u8]) -> Bytes {
        match (&self.0, &next.0) {
            (Content::Packed(record, bases), Content::Packed(next, _))
                if bases.iter().next().is_some_and(|base| base.is_same(next)) =>
            {
                record.plain_from(next_bytes).share_value()
            }
            _ => self.expand(),
        }
    }
}

impl Default for Value {
    #[inline]
    fn default() -> Value {
        Bytes::new().into()
    }
}

impl<T: Into<Bytes>> From<T> for Value {
    #[inline]
    fn from(bytes: T) -> Value {
        Value(Content::Plain(bytes.into()))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.clone().expand() == other.clone().expand()
    }
}

impl Eq for Value {}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.clone().expand().fmt(f)
    }
}
