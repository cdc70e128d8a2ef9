//! Reads etcd's write-ahead log, and keeps the entries that its database lacks.
//!
//! ```text
//! file    SEQUENCE-INDEX.wal: | frame | frame | ... | zeros |      INDEX follows the last entry before the file
//! frame   | u64: length, and the padding in the top byte | record | padding to 8 bytes |
//! record  protobuf: type, CRC-32C of the data of all records so far, data
//! ```
//!
//! Only the end of the last file may be torn. etcd has acknowledged nothing of a torn record.

use std::collections::BTreeSet;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use kontiki_engine::base::limits::MIB;
use kontiki_engine::base::{ClusterId, MemberId};
use prost::Message;

use super::v2;
use crate::backup::records::{Field, next_field};

/// Largest file. etcd begins a new one after 64 MB, between two batches of entries.
pub const FILE_BYTES_MAX: u64 = 1_024 * MIB;
/// Memory for the entries that the database lacks.
const UNAPPLIED_BYTES_MAX: u64 = 1_024 * MIB;
/// Highest index and term, far below an overflow.
const NUMBER_MAX: u64 = 1 << 60;
/// Unit in which a disk loses the end of an interrupted write.
const SECTOR_BYTES: usize = 512;
const FRAME_HEADER_BYTES: usize = 8;

/// Kind of an entry that adds, removes, promotes or updates one member. etcd uses no other kind for that.
pub(super) const ENTRY_MEMBER_CHANGE: i32 = 1;

pub(super) const RECORD_METADATA: i64 = 1;
pub(super) const RECORD_ENTRY: i64 = 2;
pub(super) const RECORD_STATE: i64 = 3;
pub(super) const RECORD_CRC: i64 = 4;
pub(super) const RECORD_SNAPSHOT: i64 = 5;

/// The log cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    #[error("corrupt record at byte {offset}: {fault}")]
    Corrupt { offset: usize, fault: &'static str },
    #[error("the WAL lacks entry {0}")]
    Missing(u64),
    #[error("the WAL lacks its file number {0:#x}")]
    MissingFile(u64),
    #[error("the WAL names no member")]
    NoMetadata,
    #[error("the entries that the database lacks exceed {UNAPPLIED_BYTES_MAX} bytes")]
    TooLarge,
}

/// Name of a file of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileName {
    sequence: u64,
    index: u64,
}

impl FileName {
    /// Parses a name. None for the other files of the directory.
    #[must_use]
    pub fn parse(name: &str) -> Option<FileName> {
        let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
        let number = |text| u64::from_str_radix(text, 16).ok();
        Some(FileName {
            sequence: number(sequence)?,
            index: number(index)?,
        })
    }
}

/// Sorted files of a log, each with the caller's handle.
pub type Files<T> = [(FileName, T)];

/// Entry of etcd's Raft log.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// Zero for a request; otherwise a change of the members.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// Summary of a log.
#[derive(Debug, PartialEq)]
pub struct Log {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub term: u64,
    /// Entries after those of the database, without a gap.
    pub unapplied: Vec<Entry>,
    /// Members that the entries after the reader's `since` have changed, or tried to.
    pub changed_members: BTreeSet<u64>,
    /// Requests for the v2 tree after the reader's `since`, each with its index.
    pub(super) v2_requests: Vec<(u64, v2::Request)>,
}

/// Reader of the files of one log, in their order.
#[derive(Default)]
pub struct Reader {
    applied: u64,
    since: u64,
    changed_members: BTreeSet<u64>,
    v2_requests: Vec<(u64, v2::Request)>,
    /// None before the first record.
    crc: Option<u32>,
    metadata: Option<Metadata>,
    state: HardState,
    last_index: u64,
    unapplied: Vec<Entry>,
    /// Memory of `unapplied` and `v2_requests`.
    kept_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Metadata {
    #[prost(uint64, tag = "1")]
    pub(super) member: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cluster: u64,
}

#[derive(Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) commit: u64,
}

#[derive(Message)]
struct MemberChange {
    #[prost(uint64, tag = "3")]
    member: u64,
}

#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

struct Record<'a> {
    kind: i64,
    crc: u32,
    data: &'a [u8],
    /// Bytes of these fields in the file.
    length: usize,
}

impl Reader {
    /// Returns a reader for a database that has the entries up to `applied`, and the files to read. It notes the changes
    /// of members and of the v2 tree after the index `since`.
    ///
    /// # Errors
    /// A file is missing.
    pub fn new<T>(
        applied: u64,
        since: Option<u64>,
        files: &Files<T>,
    ) -> Result<(Reader, &Files<T>), WalError> {
        let since = since.unwrap_or(u64::MAX);
        let next = applied.min(since).saturating_add(1);
        let first = files.iter().rposition(|(name, _)| name.index <= next);
        let files = &files[first.ok_or(WalError::Missing(next))?..];
        for pair in files.windows(2) {
            let expected = pair[0].0.sequence.saturating_add(1);
            if pair[1].0.sequence != expected {
                return Err(WalError::MissingFile(expected));
            }
        }
        let reader = Reader {
            applied,
            since,
            last_index: files[0].0.index.saturating_sub(1),
            ..Reader::default()
        };
        Ok((reader, files))
    }

    /// Reads the next file.
    ///
    /// # Errors
    /// [`WalError`].
    pub fn read(&mut self, file: &[u8], is_last: bool) -> Result<(), WalError> {
        let written_bytes = without_final_zeros(file).len();
        let mut offset = 0;
        while offset < written_bytes {
            let corrupt = move |fault| WalError::Corrupt { offset, fault };
            let begin = offset + FRAME_HEADER_BYTES;
            let lengths = file.get(offset..begin).and_then(frame_lengths);
            let (length, padded) = lengths.ok_or(corrupt("invalid length"))?;
            let record = file.get(begin..begin + length);
            let Some(record) = record.and_then(|bytes| self.verify(bytes)) else {
                let lacks_end = file.len() < begin + length
                    || written_bytes.next_multiple_of(SECTOR_BYTES) < begin + length;
                // A corrupt length makes a complete record look torn.
                if is_last && offset > 0 && lacks_end && self.verify(&file[begin..]).is_none() {
                    return Ok(());
                }
                return Err(corrupt("checksum mismatch"));
            };
            if record.length != length {
                return Err(corrupt("invalid length"));
            }
            self.crc = Some(record.crc);
            self.take(&record, corrupt("invalid content"))?;
            offset = begin + padded;
        }
        // etcd syncs the first records of a file before the file gets its name.
        match offset {
            0 => Err(WalError::Corrupt {
                offset,
                fault: "the file is empty",
            }),
            _ => Ok(()),
        }
    }

    /// Returns what the files had.
    ///
    /// # Errors
    /// The log ends before an entry that was durable.
    pub fn finish(self) -> Result<Log, WalError> {
        let metadata = self.metadata.ok_or(WalError::NoMetadata)?;
        if self.last_index < self.applied.max(self.state.commit) || self.applied > NUMBER_MAX {
            return Err(WalError::Missing(self.last_index.saturating_add(1)));
        }
        let last_term = self.unapplied.last().map_or(0, |entry| entry.term);
        Ok(Log {
            cluster: ClusterId(metadata.cluster),
            member: MemberId(metadata.member),
            term: self.state.term.max(last_term).min(NUMBER_MAX),
            unapplied: self.unapplied,
            changed_members: self.changed_members,
            v2_requests: self.v2_requests,
        })
    }

    /// Parses the record at the start of `bytes`. None unless its checksum continues those of the earlier records.
    fn verify<'a>(&self, bytes: &'a [u8]) -> Option<Record<'a>> {
        let mut rest = bytes;
        let (1, Field::Number(kind)) = next_field(&mut rest)? else {
            return None;
        };
        let (2, Field::Number(crc)) = next_field(&mut rest)? else {
            return None;
        };
        let crc = u32::try_from(crc).ok()?;
        let mut after_data = rest;
        let mut data = &[][..];
        if let Some((3, Field::Text(text))) = next_field(&mut after_data) {
            (data, rest) = (text, after_data);
        }
        // The first record that is read has the checksum of the files before.
        let before = self.crc.or((kind == RECORD_CRC).then_some(crc))?;
        (continue_crc(before, data) == crc).then_some(Record {
            kind,
            crc,
            data,
            length: bytes.len() - rest.len(),
        })
    }

    fn take(&mut self, record: &Record<'_>, invalid: WalError) -> Result<(), WalError> {
        match record.kind {
            RECORD_CRC if record.data.is_empty() => {}
            RECORD_METADATA => match Metadata::decode(record.data) {
                Ok(found) if *self.metadata.get_or_insert(found) == found => {}
                _ => return Err(invalid),
            },
            RECORD_STATE => self.state = HardState::decode(record.data).or(Err(invalid))?,
            RECORD_ENTRY => {
                let entry = Entry::decode(record.data).ok();
                let entry = entry.filter(|entry| self.note_member_change(entry));
                self.append(entry.ok_or(invalid)?)?;
            }
            RECORD_SNAPSHOT => {
                // A snapshot from a leader replaces entries that never were in this log.
                let index = Snapshot::decode(record.data).or(Err(invalid))?.index;
                if index > self.last_index.max(self.applied) {
                    return Err(WalError::Missing(self.next_index()));
                }
                self.last_index = self.last_index.max(index);
            }
            _ => return Err(invalid),
        }
        Ok(())
    }

    /// Notes the member that an entry changes. Returns false for a change that cannot be read.
    fn note_member_change(&mut self, entry: &Entry) -> bool {
        if entry.kind == 0 || entry.index <= self.since {
            return true;
        }
        match MemberChange::decode(&entry.data[..]) {
            Ok(change) if entry.kind == ENTRY_MEMBER_CHANGE => {
                self.changed_members.insert(change.member);
                true
            }
            _ => false,
        }
    }

    /// Appends an entry, which replaces all entries from its index on.
    fn append(&mut self, entry: Entry) -> Result<(), WalError> {
        if entry.index > self.next_index() {
            return Err(WalError::Missing(self.next_index()));
        }
        self.last_index = entry.index;
        let kept = self
            .unapplied
            .partition_point(|old| old.index < entry.index);
        self.unapplied.truncate(kept);
        let kept = self
            .v2_requests
            .partition_point(|(index, _)| *index < entry.index);
        self.v2_requests.truncate(kept);
        if entry.index > self.since
            && let Some(request) = v2::Request::of(&entry)
        {
            self.kept_bytes += (size_of::<(u64, v2::Request)>() + request.encoded_len()) as u64;
            self.v2_requests.push((entry.index, request));
        }
        if entry.index > self.applied {
            self.kept_bytes += (size_of::<Entry>() + entry.data.len()) as u64;
            self.unapplied.push(entry);
        }
        if self.kept_bytes > UNAPPLIED_BYTES_MAX {
            return Err(WalError::TooLarge);
        }
        Ok(())
    }

    fn next_index(&self) -> u64 {
        self.applied.saturating_add(self.unapplied.len() as u64 + 1)
    }
}

/// Returns the CRC-32C of some bytes, whose own is `crc`, followed by `data`.
#[must_use]
pub fn continue_crc(crc: u32, data: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(data);
    digest.finalize() as u32
}

fn without_final_zeros(mut bytes: &[u8]) -> &[u8] {
    for zeros in [&[0; SECTOR_BYTES][..], &[0]] {
        while let Some(shorter) = bytes.strip_suffix(zeros) {
            bytes = shorter;
        }
    }
    bytes
}

/// Returns the length of a record without and with its padding. None if etcd would not write this header.
fn frame_lengths(header: &[u8]) -> Option<(usize, usize)> {
    let header = u64::from_le_bytes(header.try_into().ok()?);
    let (top, length) = (header >> 56, header & (u64::MAX >> 8));
    let padded = length.next_multiple_of(8);
    let expected = match padded - length {
        0 => 0,
        padding => 0x80 | padding,
    };
    let is_valid = top == expected && (1..=FILE_BYTES_MAX).contains(&length);
    is_valid.then_some((length as usize, padded as usize))
}
