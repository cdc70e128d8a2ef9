//! etcd's write-ahead log, read and applied to an empty database.
//!
//! The input is read twice: as the bytes of a file, and as requests, each behind one byte of length. The requests get
//! valid frames and checksums, so that they reach the keyspace.

use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::backup::bbolt::Writer;
use kontiki_etcd::migration::Database;
use kontiki_etcd::migration::wal::{Entry, FileName, Reader, continue_crc};
use prost::Message;
use prost::encoding::{bytes, uint64};

pub(crate) fn check(data: &[u8]) {
    import(data);
    import(&file_of(data));
}

/// Returns the revision after the import.
fn import(file: &[u8]) -> Option<i64> {
    let names = [(FileName::parse("0-0.wal")?, ())];
    let (mut reader, _) = Reader::new(0, Some(0), &names).ok()?;
    reader.read(file, true).ok()?;
    let log = reader.finish().ok()?;
    let bytes = empty_database();
    let database = Database::open(&bytes[..], bytes.len() as u64).expect("a valid database");
    let state = database.convert(&log, None, Default::default).ok()?;
    Some(state.keyspace.committed_revision())
}

fn empty_database() -> Vec<u8> {
    let fill = |writer: &mut Writer| {
        writer.bucket("key");
        writer.bucket("members");
        writer.add(b"1", 0, |_| {});
        writer.bucket("meta");
        writer.finish()
    };
    let mut writer = Writer::write(fill(&mut Writer::measure()));
    fill(&mut writer);
    std::mem::take(writer.output())
}

fn file_of(mut requests: &[u8]) -> Vec<u8> {
    let (mut file, mut crc) = (Vec::new(), 0);
    let mut add = |kind: u64, data: Vec<u8>| {
        crc = continue_crc(crc, &data);
        let mut record = Vec::new();
        uint64::encode(1, &kind, &mut record);
        uint64::encode(2, &crc.into(), &mut record);
        if !data.is_empty() {
            bytes::encode(3, &data, &mut record);
        }
        let padding = (record.len().next_multiple_of(8) - record.len()) as u64;
        let top = if padding == 0 { 0 } else { 0x80 | padding };
        file.extend((record.len() as u64 | top << 56).to_le_bytes());
        file.extend(record);
        file.resize(file.len().next_multiple_of(8), 0);
    };
    // The first checksum, and member 1 of cluster 2.
    add(4, Vec::new());
    add(1, b"\x08\x01\x10\x02".to_vec());
    let mut entry = Entry::default();
    while let Some((&length, rest)) = requests.split_first() {
        let request;
        (request, requests) = rest.split_at(rest.len().min(length.into()));
        entry.index += 1;
        entry.data = request.to_vec().into();
        add(2, entry.encode_to_vec());
    }
    file
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let put = pb::PutRequest {
        key: "k".into(),
        lease: 5,
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "k".into(),
            ..Default::default()
        }],
        failure: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put.clone())),
        }],
        ..Default::default()
    };
    let mut requests = Vec::new();
    for (field, message) in [
        (8, pb::LeaseGrantRequest { ttl: 9, id: 5 }.encode_to_vec()),
        (4, put.encode_to_vec()),
        (6, txn.encode_to_vec()),
        // A checkpoint of the lease, a compaction, a deletion, and the end of the lease.
        (11, b"\x0a\x04\x08\x05\x10\x03".to_vec()),
        (7, b"\x08\x02".to_vec()),
        (5, b"\x0a\x01a\x12\x01z".to_vec()),
        (9, b"\x08\x05".to_vec()),
    ] {
        let mut request = Vec::new();
        bytes::encode(field, &message, &mut request);
        requests.push(request.len() as u8);
        requests.extend(request);
    }
    let file = file_of(&requests);
    assert_eq!(import(&file), Some(4));
    vec![requests, file]
}
