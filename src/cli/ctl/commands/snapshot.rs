//! `snapshot`. A saved file gets its name only when it is complete, checked and durable.

use std::fs::{self, TryLockError};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use kontiki_client::{Client, NEVER, now};
use kontiki_datadir::directory::rename_durably;
use kontiki_datadir::private;
use kontiki_engine::base::Instant;
use kontiki_etcd::api::maintenance::SnapshotRequest;

use super::snapshot_file;
use crate::backup::download::{download, file_error, require_single_endpoint};
use crate::backup::restore;
use crate::connect::flags::Flags;
use crate::terminal::failure::{EXIT_INTERRUPTED, Failure, Outcome};
use crate::terminal::{print, print_line};

#[derive(Subcommand)]
pub(crate) enum Snapshot {
    /// Save the state of one member in a file
    Save { file: PathBuf },
    /// Print hash, revision, number of keys and size of a file
    Status { file: PathBuf },
    /// Create the data directory of a new Kontiki member from a file
    Restore(Restore),
}

#[derive(Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    arguments: restore::Arguments,
    #[arg(long, hide = true)]
    initial_memory_map_size: Option<u64>,
}

impl Snapshot {
    pub(super) fn run(self, flags: &Flags) -> Outcome {
        match self {
            Snapshot::Save { file } => {
                let client = flags.patient_client()?;
                let due = flags.command_timeout.map_or(NEVER, |time| now() + time);
                save(client, &file, due).map_err(|failure| Failure::new(EXIT_INTERRUPTED, failure))
            }
            Snapshot::Status { file } => snapshot_file::status(&file, flags.printer()),
            Snapshot::Restore(restore) => restore.run(),
        }
    }
}

impl Restore {
    pub(super) fn run(self) -> Outcome {
        if self.initial_memory_map_size.is_some() {
            eprintln!("Warning: --initial-memory-map-size has no effect: no database is mapped");
        }
        let command = self.arguments.check().map_err(Failure::arguments)?;
        print(restore::restore(&command).map_err(Failure::error)?)
    }
}

fn save(mut client: Client, path: &Path, due: Instant) -> Outcome {
    require_single_endpoint(&mut client)?;
    let part = path.with_added_extension("part");
    let file = private::open(&part).map_err(file_error(&part))?;
    // Other errors come from a file system without locks.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(Failure::error(format!(
            "{}: another process is saving a snapshot there: wait for it, or choose another name",
            part.display()
        )));
    }
    let saved =
        download(&mut client, SnapshotRequest::default(), &file, &part, due).and_then(|last| {
            rename_durably(&part, path).map_err(file_error(path))?;
            Ok(last.version)
        });
    // Ignore errors: the first one is reported.
    let version = saved.inspect_err(|_| drop(fs::remove_file(&part)))?;
    print_line(format!("Snapshot saved at {}", path.display()))?;
    if !version.is_empty() {
        print_line(format!("Server version {version}"))?;
    }
    Ok(())
}
