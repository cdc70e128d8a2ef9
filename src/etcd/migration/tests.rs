//! Logs with faults, and entries that must not be applied. `tests/compat/go/ctl` imports the directories of real etcds.

use kontiki_engine::base::{ClusterId, MemberId};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::auth::{Access, AuthTable, Change, Permission};
use prost::Message;

use super::replay::{self, AUTH_ENABLE, HEADER, Header, PUT, USER_ADD};
use super::snap::Configuration;
use super::wal::*;
use crate::api::pb::etcdserverpb::PutRequest;
use crate::backup::import::Imported;
use crate::backup::records::{put_number, put_text};

/// Returns a file with entries of these indexes and terms, and zeros after them, and the offset of each entry.
fn file(entries: &[(u64, u64)]) -> (Vec<u8>, Vec<usize>) {
    let metadata = Metadata {
        member: 1,
        cluster: 2,
    };
    let mut records = vec![
        (RECORD_CRC, Vec::new()),
        (RECORD_METADATA, metadata.encode_to_vec()),
    ];
    records.extend(entries.iter().map(|&(index, term)| {
        let entry = Entry {
            kind: 0,
            term,
            index,
            data: vec![7; 701].into(),
        };
        (RECORD_ENTRY, entry.encode_to_vec())
    }));
    let (mut file, mut offsets, mut crc) = (Vec::new(), Vec::new(), 99);
    for (kind, data) in records {
        crc = continue_crc(crc, &data);
        let mut record = Vec::new();
        put_number(1, kind, &mut record);
        put_number(2, crc.into(), &mut record);
        put_text(3, &data, &mut record);
        let padding = (record.len().next_multiple_of(8) - record.len()) as u64;
        let top = if padding == 0 { 0 } else { 0x80 | padding };
        offsets.push(file.len());
        file.extend((record.len() as u64 | top << 56).to_le_bytes());
        file.extend(record);
        file.resize(file.len().next_multiple_of(8), 0);
    }
    file.resize(1 << 16, 0);
    (file, offsets.split_off(2))
}

fn names(names: &[&str]) -> Vec<(FileName, ())> {
    let parsed = names.iter().filter_map(|name| FileName::parse(name));
    parsed.map(|name| (name, ())).collect()
}

/// Returns the indexes and terms of the entries after `applied`.
fn read(file: &[u8], applied: u64) -> Result<Vec<(u64, u64)>, WalError> {
    let (mut reader, _) = Reader::new(applied, None, &names(&["0-0.wal"]))?;
    reader.read(file, true)?;
    let entries = reader.finish()?.unapplied.into_iter();
    Ok(entries.map(|entry| (entry.index, entry.term)).collect())
}

/// Goal: later entries replace earlier ones, and a gap or a log that ends before the database is an error.
#[test]
fn entries_follow_the_database() {
    let check = |entries: &[_], applied, expected| {
        assert_eq!(read(&file(entries).0, applied), expected, "{entries:?}");
    };
    check(&[(1, 1), (2, 1)], 2, Ok(vec![]));
    check(&[(1, 1), (2, 1), (3, 1), (2, 2)], 1, Ok(vec![(2, 2)]));
    check(&[(1, 1), (2, 1), (1, 2)], 1, Ok(vec![]));
    check(&[(1, 1), (3, 1)], 1, Err(WalError::Missing(2)));
    check(&[(1, 1)], 2, Err(WalError::Missing(2)));
}

/// Goal: reading begins with the last file that can have the next entry, and no later file may be missing.
#[test]
fn files_to_read() {
    let files = names(&["1-5.wal", "0.tmp", "3-a.wal", "4-14.wal"]);
    let count = |applied| Reader::new(applied, None, &files).map(|(_, files)| files.len());
    assert_eq!(count(19), Ok(1));
    assert_eq!(count(18), Ok(2));
    assert_eq!(count(8), Err(WalError::MissingFile(2)));
    assert_eq!(count(3), Err(WalError::Missing(4)));
}

/// Goal: a torn last record is dropped, but only in the last file. A lost sector before other records is an error.
#[test]
fn torn_end() {
    let (good, offsets) = file(&[(1, 1), (2, 1), (3, 1)]);
    let sector = (offsets[2] + 8).next_multiple_of(512);
    let mut torn = good.clone();
    torn[sector..].fill(0);
    assert_eq!(read(&torn, 1), Ok(vec![(2, 1)]));
    assert_eq!(read(&good[..sector], 1), Ok(vec![(2, 1)]));
    let (mut reader, _) = Reader::new(1, None, &names(&["0-0.wal"])).expect("a first file");
    assert!(reader.read(&torn, false).is_err());
    let mut hole = good;
    hole[offsets[1]..offsets[2]].fill(0);
    assert!(read(&hole, 1).is_err());
}

/// Goal: no flipped bit loses or changes an entry silently.
#[test]
fn flipped_bits() {
    let (mut good, offsets) = file(&[(1, 1), (2, 1)]);
    good.truncate(4_096);
    let expected = read(&good, 0);
    for bit in 0..8 * (offsets[1] + 800) {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        let found = read(&bad, 0);
        assert!(found.is_err() || found == expected, "bit {bit}: {found:?}");
    }
}

/// Goal: only a record that neither the configuration nor a later entry names is stale.
#[test]
fn stale_member_records() {
    let check = |configured: Option<&[u64]>, changed: &[u64], expected| {
        let log = Log {
            cluster: ClusterId(9),
            member: MemberId(1),
            term: 1,
            unapplied: Vec::new(),
            v2_requests: Vec::new(),
            changed_members: changed.iter().copied().collect(),
        };
        let configuration = configured.map(|members| Configuration {
            index: 1,
            members: members.to_vec(),
        });
        let found = super::only_member(&[1, 2].map(MemberId), &log, configuration.as_ref());
        assert_eq!(found.is_ok(), expected, "{configured:?} {changed:?}");
    };
    check(None, &[], false);
    check(Some(&[1]), &[], true);
    check(Some(&[1, 2]), &[], false);
    check(Some(&[1]), &[2], false);
    // Member 3 was restored, and has not started yet.
    check(Some(&[3]), &[], true);
    // Member 3 was removed.
    check(Some(&[1, 3]), &[3], true);
}

/// Goal: a write is applied only if etcd certainly permits it, and only harmless entries are skipped.
#[test]
fn entries_with_an_uncertain_outcome() {
    let mut auth = AuthTable::default();
    for user in ["root", "guest"].map(str::to_owned) {
        let password = None;
        auth.apply(&Change::AddUser { user, password });
    }
    let (user, role) = ("root".to_owned(), "root".to_owned());
    auth.apply(&Change::GrantRole { user, role });
    let (user, role) = ("guest".to_owned(), "app".to_owned());
    auth.apply(&Change::AddRole { role: role.clone() });
    let permission = Permission {
        access: Access::Write,
        key: b"k".to_vec(),
        range_end: Vec::new(),
    };
    auth.apply(&Change::Grant {
        role: role.clone(),
        permission,
    });
    auth.apply(&Change::GrantRole { user, role });
    auth.apply(&Change::Enable);
    let current = auth.revision();
    let revision_after = |field, message: &[u8], user: &str, auth_revision, has_alarm| {
        let header = Header {
            user: user.to_owned(),
            auth_revision,
        };
        let mut data = Vec::new();
        put_text(field, message, &mut data);
        put_text(HEADER, &header.encode_to_vec(), &mut data);
        let entry = Entry {
            data: data.into(),
            ..Entry::default()
        };
        let mut state = Imported {
            keyspace: Keyspace::default(),
            revision: 1,
            auth: auth.clone(),
        };
        let applied = replay::apply(&mut state, &entry, has_alarm);
        applied.ok().map(|()| state.keyspace.committed_revision())
    };
    let put = PutRequest {
        key: "k".into(),
        ..PutRequest::default()
    };
    let put = put.encode_to_vec();
    assert_eq!(revision_after(PUT, &put, "root", current, false), Some(2));
    assert_eq!(revision_after(PUT, &put, "root", current, true), None);
    assert_eq!(revision_after(PUT, &put, "root", current - 1, false), None);
    assert_eq!(revision_after(PUT, &put, "guest", current, false), None);
    let (denied, deletion) = (b"\x0a\x01x", 5);
    assert_eq!(
        revision_after(PUT, denied, "guest", current, false),
        Some(1)
    );
    assert_eq!(
        revision_after(deletion, &put, "guest", current, false),
        Some(1)
    );
    assert_eq!(
        revision_after(AUTH_ENABLE, b"\x78\x01", "", 0, false),
        Some(1)
    );
    let of_root = |field, message| revision_after(field, message, "root", current, false);
    let (list_alarms, raise_alarm) = (b"\x10\x01", b"\x08\x01");
    assert_eq!(of_root(10, list_alarms), Some(1));
    assert_eq!(of_root(10, raise_alarm), None);
    let (login, unknown) = (1012, 77);
    assert_eq!(of_root(login, &put), Some(1));
    assert_eq!(of_root(USER_ADD, &put), None);
    assert_eq!(of_root(USER_ADD, b"\x0a\x05guest"), Some(1));
    assert_eq!(of_root(unknown, &put), None);
}
