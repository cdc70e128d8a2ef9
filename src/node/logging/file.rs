//! The log files of the process, so that SIGHUP can reopen them all.

use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::rotation::RotatingFile;
use crate::config::LogRotation;

const NO_ROTATION: LogRotation = LogRotation {
    size_bytes_max: u64::MAX,
    age_max: None,
    files_max: None,
    compresses: false,
};

/// One entry for each file of `--log-outputs` and `--audit-log`.
static FILES: Mutex<Vec<Weak<Mutex<RotatingFile>>>> = Mutex::new(Vec::new());

pub(super) struct LogFile(Arc<Mutex<RotatingFile>>);

impl LogFile {
    /// Opens a file. A new one gets the permissions `mode`.
    pub(super) fn open(mode: u32, path: &Path, rules: Option<LogRotation>) -> io::Result<LogFile> {
        let file = RotatingFile::open(mode, path, rules.unwrap_or(NO_ROTATION))?;
        let file = Arc::new(Mutex::new(file));
        let mut files = FILES.lock().unwrap_or_else(PoisonError::into_inner);
        files.push(Arc::downgrade(&file));
        Ok(LogFile(file))
    }

    /// Reopens each file that was renamed or removed.
    pub(super) fn reopen_all() {
        let files = FILES.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for file in files.iter().filter_map(Weak::upgrade) {
            // A pipe may block its writer. A writer checks the path by itself.
            if let Ok(mut file) = file.try_lock()
                && let Err(error) = file.follow_path()
            {
                let path = file.path().display();
                tracing::error!(%error, %path, "cannot reopen a log file; check its directory and permissions");
            }
        }
    }
}

impl Write for LogFile {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let mut file = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        file.append(lines).map(|()| lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
