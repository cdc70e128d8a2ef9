//! `snapshot status` and `hashkv`: figures of a file in etcd's format. Keeps the keys in memory, but no values, and never
//! writes to the file.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use clap::Args;
use kontiki_datadir::checkpoint::PacedFile;
use kontiki_engine::base::checksum::Crc32c;
use kontiki_etcd::backup::bbolt::FileError;
use kontiki_etcd::backup::import::{ImportError, compacted};
use kontiki_etcd::backup::part::Part;
use kontiki_etcd::backup::records::{Record, RecordKey};
use kontiki_node::server::check_saved_digest;

use crate::backup::download::file_error;
use crate::changes::snapshot::{Database, open_database};
use crate::ctl::output::{Printer, Table, fields, json, size};
use crate::terminal::failure::{Failure, Outcome};

#[derive(Args)]
pub(crate) struct HashKv {
    file: PathBuf,
    /// Last revision in the hash; 0 for the newest
    #[arg(long, default_value_t)]
    rev: i64,
}

/// State of a file at one revision.
struct Index {
    /// Newest version of each key that exists.
    live: BTreeMap<Vec<u8>, RecordKey>,
    /// Revision of the last change in the whole file.
    last_revision: i64,
    /// Revision of the last compaction; -1 if there was none.
    compacted: i64,
    storage_version: String,
}

pub(super) fn status(path: &Path, out: Printer) -> Outcome {
    let file = open(path)?;
    let database = open_database(&file)?;
    let Index {
        live,
        last_revision,
        storage_version,
        ..
    } = Index::read(&database, i64::MAX)?;
    let hash = hash_buckets(&database)?;
    if let Some(part) = Part::of(&database)? {
        eprintln!("Warning: {part}");
    }
    let size_bytes = (database.page_count * database.page_bytes).cast_signed();
    let [number, revision, keys, bytes] =
        [hash.into(), last_revision, live.len() as i64, size_bytes]
            .map(|figure| figure.to_string());
    let row = vec![
        format!("{hash:x}"),
        revision.clone(),
        keys.clone(),
        size(size_bytes),
        storage_version.clone(),
    ];
    let lines = [
        ("Hash", &number),
        ("Revision", &revision),
        ("Keys", &keys),
        ("Size", &bytes),
        ("Version", &storage_version),
    ];
    out.show_report(
        &Table::new("hash, revision, total keys, total size, version", [row]),
        &lines
            .map(|(label, value)| fields::line(label, value))
            .concat(),
        &json::object([
            ("hash", number),
            ("revision", revision),
            ("totalKey", keys),
            ("totalSize", bytes),
            ("version", json::string(&storage_version)),
        ]),
    )
}

impl HashKv {
    pub(super) fn run(self, out: Printer) -> Outcome {
        let file = open(&self.file)?;
        let database = open_database(&file)?;
        let wanted = Some(self.rev).filter(|revision| *revision > 0);
        let index = Index::read(&database, wanted.unwrap_or(i64::MAX))?;
        let newest = index.last_revision.max(index.compacted).max(1);
        let revision = wanted.unwrap_or(newest);
        if revision < index.compacted {
            return Err(Failure::error("mvcc: required revision has been compacted"));
        }
        if revision > newest {
            return Err(Failure::error(
                "mvcc: required revision is a future revision",
            ));
        }
        let row = [
            index.hash_history(&database, revision)?.into(),
            revision,
            index.compacted,
        ]
        .map(|figure| figure.to_string());
        let lines = ["Hash", "Hash revision", "Compact revision"]
            .into_iter()
            .zip(&row);
        out.show_report(
            &Table::new("hash, hash revision, compact revision", [row.to_vec()]),
            &lines
                .map(|(label, value)| fields::line(label, value))
                .collect::<String>(),
            &json::object(
                ["hash", "hashRevision", "compactRevision"]
                    .into_iter()
                    .zip(row),
            ),
        )
    }
}

impl Index {
    fn read(database: &Database<'_>, revision: i64) -> Outcome<Index> {
        let mut index = Index {
            live: BTreeMap::new(),
            last_revision: 0,
            compacted: compacted(database).map_err(Failure::error)?,
            storage_version: String::new(),
        };
        database.bucket("meta", &mut |key, value| -> Outcome {
            if key == b"storageVersion" {
                index.storage_version = String::from_utf8_lossy(value).into();
            }
            Ok(())
        })?;
        let has_keys = database.bucket("key", &mut |key, value| -> Outcome {
            let (place, record) = RecordKey::parse(key)
                .zip(Record::parse(value))
                .ok_or_else(damaged)?;
            index.last_revision = place.revision.main;
            if place.revision.main > revision {
                return Ok(());
            }
            if place.is_tombstone {
                index.live.remove(record.key);
            } else {
                index.live.insert(record.key.to_vec(), place);
            }
            Ok(())
        })?;
        has_keys
            .then_some(index)
            .ok_or_else(|| Failure::error(ImportError::NoBucket("key")))
    }

    /// Hashes the versions up to the revision of this index, by the rules in [`kontiki_etcd::backup::hash`].
    fn hash_history(&self, database: &Database<'_>, revision: i64) -> Outcome<u32> {
        let mut crc = Crc32c::new();
        crc.update(b"key");
        database.bucket("key", &mut |key, value| -> Outcome {
            let (place, record) = RecordKey::parse(key)
                .zip(Record::parse(value))
                .ok_or_else(damaged)?;
            let counts = if place.revision.main > self.compacted {
                place.revision.main <= revision
            } else {
                !place.is_tombstone
                    && (self.live.is_empty() || self.live.get(record.key) == Some(&place))
            };
            if counts {
                crc.update(key);
                crc.update(value);
            }
            Ok(())
        })?;
        Ok(crc.finish())
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Failure {
        Failure::error(error)
    }
}

fn hash_buckets(database: &Database<'_>) -> Outcome<u32> {
    let mut crc = Crc32c::new();
    for name in database.bucket_names()? {
        crc.update(name.as_bytes());
        database.bucket(&name, &mut |key, value| -> Outcome {
            crc.update(key);
            crc.update(value);
            Ok(())
        })?;
    }
    Ok(crc.finish())
}

/// Opens a file, and verifies its digest.
fn open(path: &Path) -> Outcome<PacedFile> {
    let file = PacedFile(File::open(path).map_err(file_error(path))?);
    // A foreign or truncated file has a clearer error than a mismatch.
    open_database(&file)?;
    check_saved_digest(&file, path).map_err(Failure::error)?;
    Ok(file)
}

fn damaged() -> Failure {
    Failure::error("a record in the file is damaged")
}
