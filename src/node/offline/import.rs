//! `--import-etcd-data`: converts the data of a stopped single-member etcd, in its own directory.
//!
//! Must never write to etcd's files. Runs before the cores start, and blocks. An interrupted import begins again:
//!
//! ```text
//! lock -> read and convert in memory -> mark "unfinished" -> checkpoint, identity -> mark with the hash of etcd's database
//! ```

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use kontiki_datadir::checkpoint::PacedFile;
use kontiki_datadir::directory::{
    DataDirectory, DirectoryError, exists, files_in, lock_file, remove_directory,
};
use kontiki_datadir::imported::{self, ETCD_DATABASE, ETCD_FILES, ETCD_WAL, EtcdData};
use kontiki_datadir::marks::Mark;
use kontiki_engine::base::ShardId;
use kontiki_engine::shard::Prefixes;
use kontiki_etcd::migration::snap::Configuration;
use kontiki_etcd::migration::v2::V2Tree;
use kontiki_etcd::migration::wal::{self, FileName, Log, Reader, WalError};
use kontiki_etcd::migration::{Database, MigrationError};
use kontiki_host::permission;
use kontiki_runtime::io::heap;
use rustix::fs::FlockOperation;

use super::restore::{NewMember, RestoreError, pipeline};
use crate::config::{Config, Founding};

/// etcd's data was not imported. Its files are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(
        "{}: there is no data of etcd to import. Set --data-dir to the directory that has `member`, and check that its \
         disk is mounted. To start an empty cluster, remove the flag",
        .0.display()
    )]
    NoData(PathBuf),
    #[error(
        "etcd may have v2 keys, which cannot be imported, such as {0:?}. Start once without --enable-v2, which imports the \
         v3 data. Then copy the v2 keys with `kontiki ctl copy-v2`, from an etcd that runs on a copy of its directory"
    )]
    V2Keys(String),
    #[error(
        "{}: this Raft snapshot is damaged, so etcd's v2 keys are unknown. Start once without --enable-v2, which imports \
         the v3 data",
        .0.display()
    )]
    V2Unknown(PathBuf),
    #[error("{}: etcd is running on this directory: stop it first", .0.display())]
    Running(PathBuf),
    #[error("{}: {source}", path.display())]
    Data {
        path: PathBuf,
        source: MigrationError,
    },
    #[error(
        "{}: {source}. Start etcd once and stop it with SIGTERM. If etcd does not start, restore a snapshot into a new \
         directory with `kontiki restore`",
        path.display()
    )]
    Wal { path: PathBuf, source: WalError },
    #[error("{}: etcd's WAL is missing. If etcd had a --wal-dir, pass the same flag", .0.display())]
    NoWal(PathBuf),
    #[error("--wal-dir lies among etcd's files in {}: remove the flag", .0.display())]
    LogAmongEtcdFiles(PathBuf),
    #[error("{}: this is the log of a Kontiki member: move it away, or choose another --wal-dir", .0.display())]
    OtherLog(PathBuf),
    #[error(
        "--shard-prefixes cannot be set for imported data: remove the flag, or copy the keys to a new cluster"
    )]
    Shards,
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Write(#[from] RestoreError),
}

/// Converts etcd's data in the data directory of `config`, unless there is none to convert.
pub(crate) fn import_etcd_data(config: &Config) -> Result<(), ImportError> {
    let home = config.data_dir.as_path();
    let directory = DataDirectory::open_with_etcd_data(home)?;
    let found = imported::examine(home)?;
    if matches!(found, EtcdData::Settled | EtcdData::Conflicting) {
        return Ok(());
    }
    check_flags(config)?;
    let path = home.join(ETCD_DATABASE);
    let file = PacedFile(File::open(&path).map_err(failed(&path))?);
    // etcd holds this lock exclusively. The shared lock keeps it from starting until the mark is written.
    match lock_file(&file.0, FlockOperation::NonBlockingLockShared, home, &path) {
        Err(DirectoryError::Locked { path }) => return Err(ImportError::Running(path)),
        locked => locked?,
    }
    let size_bytes = file.0.metadata().map_err(failed(&path))?.len();
    tracing::info!(size_bytes, "importing etcd's data");
    let invalid = |source| ImportError::Data {
        path: path.clone(),
        source,
    };
    let database = Database::open(&file, size_bytes).map_err(invalid)?;
    let snapshots = path.with_file_name(".");
    if config.flags.is_on("enable-v2") && database.may_have_v2_keys {
        reject_v2_keys(config, &snapshots, database.applied)?;
    }
    let (mut log, mut configuration) = (read_wal(config, database.applied, None)?, None);
    if !database.lists_only(log.member) {
        let newest = read_newest_snapshot(&snapshots)?;
        configuration = newest.and_then(|(_, bytes)| Configuration::parse(bytes.into()));
    }
    if let Some(configuration) = &configuration {
        log = read_wal(config, database.applied, Some(configuration.index))?;
    }
    // The buffers of the WAL files.
    heap::release_free_pages();
    let state = heap::releasing_pages(|| database.convert(&log, configuration.as_ref(), pipeline))
        .map_err(invalid)?;
    let revision = state.keyspace.committed_revision();

    let directory = directory.with_wal_dir(config.wal_dir.as_deref())?;
    remove_unfinished(&directory, found)?;
    imported::begin(home)?;
    NewMember {
        name: &config.name,
        founding: Founding::alone(log.cluster, log.member, config),
        prefixes: Prefixes::default(),
    }
    .make(&directory, vec![state])?;
    Mark::RESTORED.remove(home)?;
    imported::finish(home)?;
    tracing::warn!(
        revision,
        entries_from_wal = log.unapplied.len(),
        "imported etcd's data. Its files in {} are unchanged: going back to them loses all later writes",
        home.join(ETCD_FILES).display()
    );
    Ok(())
}

fn check_flags(config: &Config) -> Result<(), ImportError> {
    if !config.placement.prefixes.is_empty() {
        return Err(ImportError::Shards);
    }
    // Operators remove etcd's files later, and would remove this member's log with them.
    let etcd_files = config.data_dir.join(ETCD_FILES);
    let real = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path));
    if let Some(wal_dir) = &config.wal_dir
        && let (Ok(wal_dir), Ok(inside)) = (real(wal_dir), real(&etcd_files))
        && wal_dir.starts_with(inside)
    {
        return Err(ImportError::LogAmongEtcdFiles(etcd_files));
    }
    Ok(())
}

/// Fails unless etcd's v2 tree is empty. That tree is in the newest Raft snapshot, and in the WAL after it.
fn reject_v2_keys(config: &Config, snapshots: &Path, applied: u64) -> Result<(), ImportError> {
    let mut tree = V2Tree::default();
    if let Some((path, bytes)) = read_newest_snapshot(snapshots)? {
        tree = V2Tree::parse(bytes.into()).ok_or(ImportError::V2Unknown(path))?;
    }
    let log = read_wal(config, applied, Some(tree.index))?;
    match tree.first_path_after(&log) {
        Some(path) => Err(ImportError::V2Keys(path)),
        None => Ok(()),
    }
}

/// Returns the path and the content of etcd's newest Raft snapshot.
fn read_newest_snapshot(directory: &Path) -> Result<Option<(PathBuf, Vec<u8>)>, ImportError> {
    let mut files = files_in(directory)?.into_iter();
    let newest = files.rfind(|path| path.extension().is_some_and(|end| end == "snap"));
    let bytes = newest.as_deref().map(read_file).transpose()?;
    Ok(newest.zip(bytes))
}

fn read_file(path: &Path) -> Result<Vec<u8>, ImportError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| {
            bytes.reserve_exact(file.metadata()?.len().min(wal::FILE_BYTES_MAX) as usize);
            file.take(wal::FILE_BYTES_MAX + 1).read_to_end(&mut bytes)
        })
        .map_err(failed(path))?;
    if bytes.len() as u64 > wal::FILE_BYTES_MAX {
        return Err(failed(path)(io::ErrorKind::FileTooLarge.into()));
    }
    Ok(bytes)
}

/// Reads etcd's log from `--wal-dir`, or else from its default place.
fn read_wal(config: &Config, applied: u64, since: Option<u64>) -> Result<Log, ImportError> {
    let default = config.data_dir.join(ETCD_WAL);
    let places = config.wal_dir.iter().chain([&default]);
    for directory in places {
        if !exists(directory)? {
            continue;
        }
        let named = |path: PathBuf| Some((FileName::parse(path.file_name()?.to_str()?)?, path));
        let mut files = Vec::from_iter(files_in(directory)?.into_iter().filter_map(named));
        if !files.is_empty() {
            files.sort();
            return read_files(directory, &files, applied, since);
        }
    }
    Err(ImportError::NoWal(default))
}

fn read_files(
    directory: &Path,
    files: &wal::Files<PathBuf>,
    applied: u64,
    since: Option<u64>,
) -> Result<Log, ImportError> {
    let corrupt = |path: &Path| {
        let path = path.to_owned();
        |source| ImportError::Wal { path, source }
    };
    let (mut reader, files) = Reader::new(applied, since, files).map_err(corrupt(directory))?;
    for (at, (_, path)) in files.iter().enumerate() {
        let bytes = read_file(path)?;
        let is_last = at + 1 == files.len();
        reader.read(&bytes, is_last).map_err(corrupt(path))?;
    }
    reader.finish().map_err(corrupt(directory))
}

/// Removes the checkpoint of an interrupted import. The next one replaces its other files.
fn remove_unfinished(directory: &DataDirectory, found: EtcdData) -> Result<(), ImportError> {
    let log = directory.log_path(ShardId::ROOT);
    if Mark::BEGUN.is_set(&log)? || found != EtcdData::Unfinished && exists(&log)? {
        return Err(ImportError::OtherLog(log));
    }
    if found == EtcdData::Unfinished {
        remove_directory(&directory.checkpoint_path(ShardId::ROOT))?;
    }
    Ok(())
}

fn failed(path: &Path) -> impl Fn(io::Error) -> ImportError {
    |source| ImportError::Io {
        path: path.to_owned(),
        source: permission::explain(path, source),
    }
}
