//! The mark in the directory of certificates that the cluster has been started.
//!
//! Reinstalled hosts with unmounted disks look like new hosts. Only this mark keeps a run from bootstrapping on them.

use std::fs::{self, File};
use std::path::Path;

use kontiki_datadir::directory::exists;

use super::authority::store;
use super::error::Error;

const FILE: &str = "founded";
const TEXT: &str =
    "This cluster has been started, so kontiki deploy does not bootstrap it again.\n";

pub(super) fn is_recorded(directory: &Path) -> Result<bool, Error> {
    Ok(exists(&directory.join(FILE))?)
}

pub(super) fn record(directory: &Path) -> Result<(), Error> {
    store(&directory.join(FILE), TEXT)
}

pub(super) fn forget(directory: &Path) -> Result<(), Error> {
    let path = directory.join(FILE);
    fs::remove_file(&path)
        .and_then(|()| File::open(directory)?.sync_all())
        .map_err(Error::file(&path))
}
