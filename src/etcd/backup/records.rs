//! Records of etcd's buckets: a version of a key under its revision, and a lease under its id.
//!
//! The values are protobuf messages. Written as etcd writes them, byte for byte, because its hashes cover them.

use kontiki_engine::base::LeaseId;
use kontiki_engine::keyspace::leases::{Grant, StoredLease};
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::walk::state::StateVersion;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};
use smallvec::SmallVec;

/// Bytes of a revision: the main revision, an underscore and the sub revision. Numbers are big-endian.
const REVISION_BYTES: usize = 17;
/// Follows the revision of a deletion.
const TOMBSTONE: u8 = b't';

/// Key of a record in the bucket `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordKey {
    /// Revision of the change.
    pub revision: Revision,
    /// Whether the change is a deletion.
    pub is_tombstone: bool,
}

impl RecordKey {
    /// Returns the key of a version.
    #[must_use]
    pub fn of(version: &StateVersion<'_>) -> RecordKey {
        RecordKey {
            revision: version.revision,
            is_tombstone: version.create == 0,
        }
    }

    /// Returns the key of a put that begins the revision `main`. etcd also stores a compacted revision in this form.
    #[must_use]
    pub fn first_of(main: i64) -> RecordKey {
        RecordKey {
            revision: Revision { main, sub: 0 },
            is_tombstone: false,
        }
    }

    /// Returns the bytes of the key.
    #[must_use]
    pub fn to_bytes(self) -> SmallVec<u8, { REVISION_BYTES + 1 }> {
        let Revision { main, sub } = self.revision;
        let mut bytes = SmallVec::new();
        bytes.extend(&main.to_be_bytes());
        bytes.push(b'_');
        bytes.extend(&u64::from(sub).to_be_bytes());
        if self.is_tombstone {
            bytes.push(TOMBSTONE);
        }
        bytes
    }

    /// Parses a key. None if etcd would not write it.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<RecordKey> {
        let (main, rest) = bytes.split_first_chunk()?;
        let (b'_', rest) = rest.split_first()? else {
            return None;
        };
        let (sub, mark) = rest.split_first_chunk()?;
        let revision = Revision {
            main: i64::from_be_bytes(*main),
            sub: u32::try_from(u64::from_be_bytes(*sub)).ok()?,
        };
        let is_tombstone = mark == [TOMBSTONE];
        (revision.main >= 0 && (is_tombstone || mark.is_empty())).then_some(RecordKey {
            revision,
            is_tombstone,
        })
    }
}

/// Record of the bucket `key`: etcd's `KeyValue`. That of a deletion has only the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Record<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Main revision of the creation.
    pub create: i64,
    /// Main revision of the change.
    pub modified: i64,
    /// Puts since the creation.
    pub version: i64,
    /// The value.
    pub value: &'a [u8],
    /// The lease, zero for none.
    pub lease: LeaseId,
}

impl<'a> Record<'a> {
    /// Returns the record of a version. That of a bump marker is empty.
    #[must_use]
    pub fn of(version: &StateVersion<'a>) -> Record<'a> {
        if version.key.is_empty() {
            return Record::default();
        }
        let is_tombstone = version.create == 0;
        Record {
            key: version.key,
            create: version.create,
            modified: if is_tombstone {
                0
            } else {
                version.revision.main
            },
            version: version.version,
            value: version.value,
            lease: version.lease,
        }
    }

    /// Returns the version that this record is under `key`.
    #[must_use]
    pub fn to_version(&self, key: RecordKey) -> StateVersion<'a> {
        if key.is_tombstone {
            return StateVersion::tombstone(self.key, key.revision);
        }
        StateVersion {
            key: self.key,
            revision: key.revision,
            create: self.create,
            version: self.version,
            lease: self.lease,
            value: self.value,
        }
    }

    /// Returns the fields that a keyspace has for the bump marker at a revision.
    pub(super) fn bump_marker(revision: Revision) -> Record<'static> {
        let marker = StateVersion::bump_marker(revision);
        Record {
            create: marker.create,
            modified: revision.main,
            version: marker.version,
            ..Record::default()
        }
    }

    /// Returns the number of bytes that [`Record::write`] adds.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.size_bytes_with(self.value.len())
    }

    /// Returns that number for a value of another size.
    #[must_use]
    pub fn size_bytes_with(&self, value_bytes: usize) -> usize {
        let numbers = [self.create, self.modified, self.version, self.lease.0];
        let numbers: usize = numbers.into_iter().map(number_bytes).sum();
        text_bytes(self.key.len()) + numbers + text_bytes(value_bytes)
    }

    /// Appends the message.
    pub fn write(&self, into: &mut Vec<u8>) {
        put_text(1, self.key, into);
        put_number(2, self.create, into);
        put_number(3, self.modified, into);
        put_number(4, self.version, into);
        put_text(5, self.value, into);
        put_number(6, self.lease.0, into);
    }

    /// Parses a message. None if it is damaged. Ignores unknown fields.
    #[must_use]
    pub fn parse(message: &'a [u8]) -> Option<Record<'a>> {
        let mut record = Record::default();
        let mut rest = message;
        while !rest.is_empty() {
            match next_field(&mut rest)? {
                (1, Field::Text(key)) => record.key = key,
                (2, Field::Number(create)) => record.create = create,
                (3, Field::Number(modified)) => record.modified = modified,
                (4, Field::Number(version)) => record.version = version,
                (5, Field::Text(value)) => record.value = value,
                (6, Field::Number(lease)) => record.lease = LeaseId(lease),
                (1..=6, _) => return None,
                _ => {}
            }
        }
        Some(record)
    }
}

/// Returns the key of a lease in the bucket `lease`.
#[must_use]
pub fn lease_key(id: LeaseId) -> [u8; 8] {
    id.0.to_be_bytes()
}

/// Returns the record of a lease.
#[must_use]
pub fn lease_record(id: LeaseId, lease: StoredLease) -> Vec<u8> {
    let mut record = Vec::new();
    put_number(1, id.0, &mut record);
    put_number(2, lease.grant.ttl_seconds, &mut record);
    put_number(3, lease.remaining_seconds.max(0), &mut record);
    record
}

/// Parses the record of a lease. None if it is damaged.
#[must_use]
pub fn parse_lease(message: &[u8]) -> Option<(LeaseId, StoredLease)> {
    let mut id = LeaseId(0);
    let mut lease = StoredLease::from(Grant::without_generation(0));
    let mut rest = message;
    while !rest.is_empty() {
        match next_field(&mut rest)? {
            (1, Field::Number(number)) => id = LeaseId(number),
            (2, Field::Number(seconds)) => lease.grant.ttl_seconds = seconds,
            (3, Field::Number(seconds)) => lease.remaining_seconds = seconds.max(0),
            (1..=3, _) => return None,
            _ => {}
        }
    }
    Some((id, lease))
}

// Protobuf, as far as these messages need it. Fields that are zero or empty are left out.

const WIRE_NUMBER: u64 = 0;
const WIRE_EIGHT_BYTES: u64 = 1;
const WIRE_TEXT: u64 = 2;
const WIRE_FOUR_BYTES: u64 = 5;

pub(crate) enum Field<'a> {
    Number(i64),
    Text(&'a [u8]),
    /// A number of fixed length, which none of these messages has.
    Fixed,
}

fn number_bytes(number: i64) -> usize {
    match number {
        0 => 0,
        _ => 1 + encoded_len_varint(number.cast_unsigned()),
    }
}

fn text_bytes(length: usize) -> usize {
    match length {
        0 => 0,
        length => 1 + encoded_len_varint(length as u64) + length,
    }
}

pub(crate) fn put_number(field: u64, number: i64, into: &mut Vec<u8>) {
    if number != 0 {
        encode_varint(field << 3 | WIRE_NUMBER, into);
        encode_varint(number.cast_unsigned(), into);
    }
}

pub(crate) fn put_text(field: u64, text: &[u8], into: &mut Vec<u8>) {
    if !text.is_empty() {
        encode_varint(field << 3 | WIRE_TEXT, into);
        encode_varint(text.len() as u64, into);
        into.extend_from_slice(text);
    }
}

pub(crate) fn next_field<'a>(rest: &mut &'a [u8]) -> Option<(u64, Field<'a>)> {
    let tag = decode_varint(rest).ok()?;
    let field = match tag & 7 {
        WIRE_NUMBER => Field::Number(decode_varint(rest).ok()?.cast_signed()),
        WIRE_EIGHT_BYTES => rest.split_off(..8).map(|_| Field::Fixed)?,
        WIRE_FOUR_BYTES => rest.split_off(..4).map(|_| Field::Fixed)?,
        WIRE_TEXT => {
            let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
            Field::Text(rest.split_off(..length)?)
        }
        _ => return None,
    };
    Some((tag >> 3, field))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put() -> StateVersion<'static> {
        StateVersion {
            key: b"foo",
            revision: Revision { main: 300, sub: 1 },
            create: 2,
            version: 7,
            lease: LeaseId(-1),
            value: b"bar",
        }
    }

    /// Goal: keys and records are etcd's bytes, and are read back.
    #[test]
    fn golden_bytes() {
        let version = put();
        let key = RecordKey::of(&version);
        let bytes = key.to_bytes();
        assert_eq!(&bytes[..], b"\0\0\0\0\0\0\x01\x2c_\0\0\0\0\0\0\0\x01");
        assert_eq!(RecordKey::parse(&bytes), Some(key));
        let record = Record::of(&version);
        let mut message = Vec::new();
        record.write(&mut message);
        let expected = b"\x0a\x03foo\x10\x02\x18\xac\x02\x20\x07\x2a\x03bar\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        assert_eq!(message, expected);
        assert_eq!(record.size_bytes(), message.len());
        assert_eq!(Record::parse(&message), Some(record));

        let deletion = StateVersion {
            create: 0,
            version: 0,
            lease: LeaseId(0),
            value: b"",
            ..version
        };
        assert_eq!(RecordKey::of(&deletion).to_bytes().last(), Some(&b't'));
        message.clear();
        Record::of(&deletion).write(&mut message);
        assert_eq!(message, b"\x0a\x03foo");

        let mut lease = StoredLease::from(Grant::without_generation(60));
        assert_eq!(lease_record(LeaseId(5), lease), b"\x08\x05\x10\x3c");
        assert_eq!(parse_lease(b"\x08\x05\x10\x3c"), Some((LeaseId(5), lease)));
        lease.remaining_seconds = -7;
        assert_eq!(lease_record(LeaseId(5), lease), b"\x08\x05\x10\x3c");
        lease.remaining_seconds = 7;
        let record = lease_record(LeaseId(5), lease);
        assert_eq!(record, b"\x08\x05\x10\x3c\x18\x07");
        assert_eq!(parse_lease(&record), Some((LeaseId(5), lease)));
    }

    /// Goal: damaged keys and messages are refused, unknown fields are ignored.
    #[test]
    fn damaged() {
        for key in [
            &b""[..],
            b"\0\0\0\0\0\0\0\x02-\0\0\0\0\0\0\0\0",
            b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0x",
            b"\xff\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0",
            b"\0\0\0\0\0\0\0\x02_\0\0\0\x01\0\0\0\0",
        ] {
            assert_eq!(RecordKey::parse(key), None, "{key:?}");
        }
        let mut message = Vec::new();
        Record::of(&put()).write(&mut message);
        for cut in [1, 3, 6, message.len() - 1] {
            assert_eq!(Record::parse(&message[..cut]), None, "cut at {cut}");
        }
        message.extend_from_slice(b"\x3a\x01x\x40\x01\x4d1234\x5112345678");
        assert_eq!(Record::parse(&message), Some(Record::of(&put())));
        assert_eq!(Record::parse(b"\x08\x01"), None);
        assert_eq!(Record::parse(&[0xff; 12]), None);
    }
}
