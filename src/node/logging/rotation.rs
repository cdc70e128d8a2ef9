//! A log file that is set aside at a size. Old files have etcd's names, `STEM-TIME.EXTENSION`, so that its collectors find them.
//!
//! Another program may also rename or remove the file. So each write first checks that the path still leads to it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use kontiki_datadir::directory::leads_to;

use crate::config::LogRotation;

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// Opens a file of a log, with no more permissions than the first one has.
fn append_with(mode: u32, path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(mode)
        .open(path)
}

/// Takes whole lines with each write. A write that fails leaves no part of them in a file.
pub(super) struct RotatingFile {
    path: PathBuf,
    rules: LogRotation,
    mode: u32,
    file: File,
    /// Thread that compresses and removes old files, while lines go on.
    tidying: Option<JoinHandle<()>>,
}

impl RotatingFile {
    /// Opens a file. A new one gets the permissions `mode`.
    pub(super) fn open(mode: u32, path: &Path, rules: LogRotation) -> io::Result<RotatingFile> {
        let file = append_with(mode, path)?;
        Ok(RotatingFile {
            path: path.to_owned(),
            rules,
            mode: file.metadata()?.mode(),
            file,
            tidying: None,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        // Pipes and devices have no size, and are never rotated.
        if self.follow_path().is_ok()
            && let size @ 1.. = self.file.metadata()?.len()
            && size + lines.len() as u64 > self.rules.size_bytes_max
            && let Err(error) = self.rotate()
        {
            // The file grows and no line is lost. A line of the log would come back here.
            let _ = writeln!(
                io::stderr(),
                "kontiki: cannot rotate {}: {error}",
                self.path.display()
            );
        }
        // Until a new file can be opened, a renamed file keeps the lines. A removed file would lose them.
        append_whole(&mut self.file, lines)?;
        if self.file.metadata()?.nlink() == 0 && self.follow_path()? {
            append_whole(&mut self.file, lines)?;
        }
        Ok(())
    }

    /// Opens the path again if it no longer leads to the open file. Returns whether it did.
    pub(super) fn follow_path(&mut self) -> io::Result<bool> {
        let open = self.file.metadata()?;
        // Opening a pipe again would block without a reader.
        if !open.is_file() || leads_to(&self.path, &open) {
            return Ok(false);
        }
        self.file = append_with(self.mode, &self.path)?;
        Ok(true)
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.await_tidying();
        // A link stays in place.
        let path = self.path.canonicalize()?;
        let (before, after) = around_time(&path);
        let now = Offset::UTC.to_datetime(Timestamp::now());
        // Names must rise even if the clock does not, because the lowest ones are removed.
        let time = old_files(&path)?.last().map_or(now, |(newest, _)| {
            now.max(newest.saturating_add(SignedDuration::from_millis(1)))
        });
        let name = format!("{before}{}{after}", time.strftime(TIME_FORMAT));
        fs::rename(&path, path.with_file_name(name))?;
        let (reopened, rules) = (self.follow_path(), self.rules);
        self.tidying = Some(std::thread::Builder::new().name("old logs".into()).spawn(
            move || {
                if let Err(error) = tidy(&path, rules, now) {
                    tracing::warn!(%error, "cannot compress or remove old log files");
                }
            },
        )?);
        reopened.map(drop)
    }

    fn await_tidying(&mut self) {
        if let Some(thread) = self.tidying.take() {
            // A panic has ended the process already.
            let _ = thread.join();
        }
    }
}

impl Drop for RotatingFile {
    fn drop(&mut self) {
        self.await_tidying();
    }
}

/// Appends all bytes or none. A full disk would otherwise leave half a line, and corrupt the next one.
fn append_whole(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let error = match file.write(rest) {
            Ok(0) => io::ErrorKind::WriteZero.into(),
            Ok(written) => {
                rest = &rest[written..];
                continue;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => error,
        };
        let written = (bytes.len() - rest.len()) as u64;
        if written > 0
            && let Ok(found) = file.metadata()
            && let Some(size) = found.len().checked_sub(written)
        {
            // Ignore errors: the first error matters, and a pipe cannot be truncated.
            let _truncated = file.set_len(size);
        }
        return Err(error);
    }
    Ok(())
}

/// Returns the parts of an old file's name before and after its time.
fn around_time(path: &Path) -> (String, String) {
    let extension = path
        .extension()
        .map(|extension| format!(".{}", extension.display()));
    (
        format!("{}-", path.file_stem().unwrap_or_default().display()),
        extension.unwrap_or_default(),
    )
}

/// Returns the old files of a log, the oldest first.
fn old_files(path: &Path) -> io::Result<Vec<(DateTime, PathBuf)>> {
    let (before, after) = around_time(path);
    let time_in = |name: &str| {
        let time = name
            .trim_end_matches(".gz")
            .strip_prefix(&before)?
            .strip_suffix(&after)?;
        DateTime::strptime(TIME_FORMAT, time).ok()
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(path.with_file_name("."))? {
        let entry = entry?;
        files.extend(
            entry
                .file_name()
                .to_str()
                .and_then(time_in)
                .map(|time| (time, entry.path())),
        );
    }
    files.sort();
    // An interrupted compression has left both forms. The plain one is whole.
    files.dedup_by_key(|(time, _)| *time);
    Ok(files)
}

fn tidy(path: &Path, rules: LogRotation, now: DateTime) -> io::Result<()> {
    for (newer, (time, old)) in old_files(path)?.iter().rev().enumerate() {
        let is_too_old = rules
            .age_max
            .is_some_and(|age| time.saturating_add(age) < now);
        if is_too_old || rules.files_max.is_some_and(|count| newer >= count) {
            fs::remove_file(old)?;
        }
    }
    // After the removals, which a full disk does not hinder.
    for (_, old) in old_files(path)? {
        if rules.compresses && old.extension().is_none_or(|extension| extension != "gz") {
            let packed = old.with_added_extension("gz");
            let outcome = compress(&old, &packed);
            let removed = fs::remove_file(if outcome.is_ok() { old } else { packed });
            outcome.and(removed)?;
        }
    }
    Ok(())
}

fn compress(from: &Path, to: &Path) -> io::Result<()> {
    let mut plain = File::open(from)?;
    let file = append_with(plain.metadata()?.mode(), to)?;
    file.set_len(0)?;
    let mut packed = GzEncoder::new(file, Compression::fast());
    io::copy(&mut plain, &mut packed)?;
    packed.finish()?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use flate2::read::GzDecoder;

    use super::*;

    const KEEP_ALL: LogRotation = LogRotation {
        size_bytes_max: 5,
        age_max: None,
        files_max: None,
        compresses: false,
    };

    /// Writes seven lines over a restart, beside an ancient file and a foreign one, and compares the old files.
    #[track_caller]
    fn check(rules: LogRotation, expected: &[&str]) {
        let directory = tempfile::tempdir().expect("made");
        let path = directory.path().join("member.log");
        let foreign = path.with_file_name("member-2.log");
        fs::write(&foreign, "").expect("written");
        fs::write(
            path.with_file_name("member-2001-02-03T04-05-06.007.log"),
            "0;",
        )
        .expect("written");
        append_with(0o600, &path).expect("made");
        let link = path.with_file_name("link");
        std::os::unix::fs::symlink(&path, &link).expect("linked");
        for numbers in [1..4, 4..8] {
            let mut file = RotatingFile::open(0o666, &link, rules).expect("opened");
            for number in numbers {
                file.append(format!("{number};").as_bytes())
                    .expect("written");
            }
        }
        let read = |(_, old): (DateTime, PathBuf)| {
            let file = File::open(old)?;
            if rules.compresses {
                io::read_to_string(GzDecoder::new(file))
            } else {
                io::read_to_string(file)
            }
        };
        let old: io::Result<Vec<String>> = old_files(&path)
            .expect("listed")
            .into_iter()
            .map(read)
            .collect();
        assert_eq!(old.expect("read"), expected);
        assert_eq!(fs::read_to_string(&path).expect("read"), "7;");
        assert!(foreign.exists());
        assert_eq!(link.metadata().expect("there").mode() & 0o777, 0o600);
    }

    /// Goal: no line is lost or split, and only the rules remove files.
    #[test]
    fn rules() {
        let all = ["0;", "1;2;", "3;4;", "5;6;"];
        check(KEEP_ALL, &all);
        check(
            LogRotation {
                age_max: Some(Duration::from_hours(24)),
                ..KEEP_ALL
            },
            &all[1..],
        );
        check(
            LogRotation {
                files_max: Some(2),
                compresses: true,
                ..KEEP_ALL
            },
            &all[2..],
        );
    }
}
