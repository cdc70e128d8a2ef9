//! Builds the keys and values of an answer, sharing memory where that is cheaper than copying.
//!
//! A large or packed value is shared: the answer holds a reference, and no byte is copied. A small value and every
//! key are copied into blocks that the whole answer shares: a reference of its own would cost each of them
//! an allocation, freed on another core, which takes longer than copying a few hundred bytes.

use bytes::{Bytes, BytesMut};

use crate::base::LeaseId;
use crate::base::limits::ANSWER_VALUE_SHARED_BYTES_MIN;
use crate::keyspace::request::KeyValue;
use crate::keyspace::value::Value;
use crate::keyspace::value::packed::Bases;
use crate::keyspace::value::record::{Form, Record};

/// The first block of an answer; each further one is twice as large, up to the maximum.
const BLOCK_BYTES_FIRST: usize = 1_024;
const BLOCK_BYTES_MAX: usize = 65_536;

/// Parts of a version that a response shows.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keyspace) struct Parts {
    pub(in crate::keyspace) value: bool,
    pub(in crate::keyspace) lease: bool,
}

impl Parts {
    pub(in crate::keyspace) const ALL: Parts = Parts {
        value: true,
        lease: true,
    };
}

/// Makes the keys and values of one answer.
#[derive(Clone, Debug, Default)]
pub(in crate::keyspace) struct Packer {
    block: BytesMut,
    blocks: u32,
}

impl Packer {
    /// Returns a version of a key, as one of many in an answer. `newer` gives the versions that follow it.
    pub(in crate::keyspace) fn pack<'a, I: Iterator<Item = &'a Record>>(
        &mut self,
        key: &[u8],
        record: &Record,
        parts: Parts,
        newer: impl FnOnce() -> I,
    ) -> KeyValue {
        let value = match parts.value {
            true => shared(record, newer).unwrap_or_else(|| self.copy(record.stored()).into()),
            false => Value::default(),
        };
        key_value(self.copy(key), value, record, parts)
    }

    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.block.capacity() < bytes.len() {
            let size = (BLOCK_BYTES_FIRST << self.blocks.min(16)).min(BLOCK_BYTES_MAX);
            self.blocks += 1;
            self.block = BytesMut::with_capacity(size.max(bytes.len()));
        }
        self.block.extend_from_slice(bytes);
        self.block.split().freeze()
    }
}

/// Returns the only version of an answer.
#[inline]
pub(in crate::keyspace) fn single<'a, I: Iterator<Item = &'a Record>>(
    key: Bytes,
    record: &Record,
    parts: Parts,
    newer: impl FnOnce() -> I,
) -> KeyValue {
    let value = parts.value.then(|| value(record, newer));
    key_value(key, value.unwrap_or_default(), record, parts)
}

/// Returns a value on its own.
#[inline]
pub(in crate::keyspace) fn value<'a, I: Iterator<Item = &'a Record>>(
    record: &Record,
    newer: impl FnOnce() -> I,
) -> Value {
    shared(record, newer).unwrap_or_else(|| Bytes::copy_from_slice(record.stored()).into())
}

/// Returns a handle of a value, unless it is small and plain.
#[inline]
fn shared<'a, I: Iterator<Item = &'a Record>>(
    record: &Record,
    newer: impl FnOnce() -> I,
) -> Option<Value> {
    match record.form() {
        Form::Plain if record.stored().len() < ANSWER_VALUE_SHARED_BYTES_MIN => None,
        Form::Plain => Some(record.newest_plain().share_value().into()),
        Form::Alone | Form::Difference => Some(Value::packed(record, Bases::new(record, newer))),
    }
}

fn key_value(key: Bytes, value: Value, record: &Record, parts: Parts) -> KeyValue {
    KeyValue {
        key,
        create_revision: record.create(),
        mod_revision: record.main(),
        version: record.version(),
        value,
        lease: if parts.lease {
            record.lease()
        } else {
            LeaseId(0)
        },
    }
}

impl KeyValue {
    /// Returns its size as a protobuf message.
    #[must_use]
    pub fn wire_size(&self) -> usize {
        let numbers = [
            self.create_revision,
            self.mod_revision,
            self.version,
            self.lease.0,
        ];
        message_size([self.key.len(), self.value.len()], numbers)
    }

    /// Returns the memory that it keeps allocated, or that it takes with its value expanded if that is more.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        size_of::<KeyValue>() + self.key.len() + self.value.len().max(self.value.kept_bytes())
    }
}

/// Returns the [`KeyValue::wire_size`] of a version, without packing it.
pub(super) fn wire_size(key: &[u8], record: &Record, parts: Parts) -> usize {
    let value = if parts.value { record.value_bytes() } else { 0 };
    let lease = if parts.lease { record.lease().0 } else { 0 };
    message_size(
        [key.len(), value],
        [record.create(), record.main(), record.version(), lease],
    )
}

/// Each field has a tag of one byte, and zeros are not written.
fn message_size(text_sizes: [usize; 2], numbers: [i64; 4]) -> usize {
    let texts = text_sizes.into_iter().filter(|size| *size > 0);
    let numbers = numbers.into_iter().filter(|number| *number != 0);
    let texts = texts.map(field_size);
    let numbers = numbers.map(|number| 1 + varint_size(number.cast_unsigned()));
    texts.chain(numbers).sum()
}

/// Returns the size of a protobuf field with `size_bytes` of content.
pub(super) fn field_size(size_bytes: usize) -> usize {
    1 + varint_size(size_bytes as u64) + size_bytes
}

fn varint_size(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}
