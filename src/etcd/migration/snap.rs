//! Reads a file `member/snap/*.snap`: the Raft snapshot that etcd starts from.
//!
//! Up to 3.5.25, a restore leaves the records of the old cluster's members in the database. It also writes such a file,
//! which names only the new ones.
//!
//! ```text
//! file   protobuf: CRC-32C of the data, data
//! data   protobuf: the v2 store, metadata (configuration, index, term)
//! ```

use bytes::Bytes;
use prost::Message;

use super::wal::continue_crc;

/// Members of etcd's Raft group at one index.
#[derive(Debug, PartialEq, Eq)]
pub struct Configuration {
    pub index: u64,
    /// Voters and learners.
    pub(super) members: Vec<u64>,
}

#[derive(Message)]
struct File {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    data: Bytes,
}

#[derive(Message)]
struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    v2_store: Bytes,
    #[prost(message, optional, tag = "2")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(message, optional, tag = "1")]
    state: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    index: u64,
}

#[derive(Message)]
struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    learners: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    outgoing_voters: Vec<u64>,
}

impl Configuration {
    /// Parses a file. None if it is damaged.
    #[must_use]
    pub fn parse(file: Bytes) -> Option<Configuration> {
        let Metadata { state, index } = open(file)?.metadata?;
        let state = state.filter(|state| !state.voters.is_empty())?;
        let members = [state.voters, state.learners, state.outgoing_voters].concat();
        Some(Configuration { index, members })
    }
}

/// Returns the index of a file, and its v2 store in JSON. None if it is damaged.
pub(super) fn v2_store(file: Bytes) -> Option<(u64, Bytes)> {
    let snapshot = open(file)?;
    Some((snapshot.metadata?.index, snapshot.v2_store))
}

fn open(file: Bytes) -> Option<Snapshot> {
    let file = File::decode(file).ok();
    let file = file.filter(|file| continue_crc(0, &file.data) == file.crc)?;
    Snapshot::decode(file.data).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: voters and learners are members, and a damaged file names none.
    #[test]
    fn members_of_a_file() {
        let data =
            Bytes::from_static(b"\x0a\x02{}\x12\x0a\x0a\x04\x08\x07\x10\x08\x10\x05\x18\x01");
        let crc = continue_crc(0, &data);
        let mut file = File { crc, data }.encode_to_vec();
        let expected = Configuration {
            index: 5,
            members: vec![7, 8],
        };
        assert_eq!(Configuration::parse(file.clone().into()), Some(expected));
        *file.last_mut().expect("not empty") ^= 2;
        assert_eq!(Configuration::parse(file.into()), None);
    }
}
