//! Cuts a damaged log: sets everything behind the damage aside ([`super::damaged`]), so that the log can go on.
//!
//! A cut is final, so the caller first stores what the other members must know of it ([`super::known`]). Every cut adds
//! a line to the file `cuts` beside the log. Blocks: call it on background threads only.
//!
//! After a crash during a cut, the log has damage again or ends at the cut. The next start handles both, with the
//! stored facts.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kontiki_engine::base::limits::PAGE_SIZE_BYTES;
use kontiki_engine::wal::{Cut, Geometry, SegmentSequence, UnreadablePages};
use kontiki_host::clock::wall;

use super::damaged::set_aside;
use super::directory::{DirectoryError, explain, may_exist, read_file, replace_file};
use super::survey::segment_files;

/// File with a line for each cut, the oldest first.
const RECORDS: &str = "cuts";
/// Size of one write of zeros.
const ZEROS_BYTES: usize = 256 * PAGE_SIZE_BYTES as usize;
/// Lines about cuts that are kept beside a log.
const CUT_RECORDS_MAX: usize = 100;

/// Cuts the log in `directory`, durably. Returns the number of bytes removed.
///
/// # Errors
/// [`DirectoryError`]: the cut is incomplete and must be repeated.
pub fn cut_log(
    directory: &Path,
    geometry: Geometry,
    cut: Cut,
    unreadable: &UnreadablePages,
) -> Result<u64, DirectoryError> {
    let (zeros, first_gone) = match cut {
        Cut::At { segment, offset } => (Some((segment, offset)), segment.next()),
        Cut::From(segment) => (None, segment),
        Cut::Everything => (None, SegmentSequence(0)),
    };
    if let Some((segment, pages)) =
        zeros.and_then(|(segment, _)| unreadable.get_key_value(&segment))
    {
        super::unreadable::replace(&directory.join(segment.file_name()), pages)?;
    }
    let zeros = zeros.map(|(segment, offset)| (directory.join(segment.file_name()), offset));
    // The newest first, so that no gap appears.
    let files = segment_files(directory)?.into_iter().rev();
    let files: Vec<_> = files.filter(|file| file.sequence >= first_gone).collect();
    let paths = files
        .iter()
        .map(|file| directory.join(file.sequence.file_name()));
    let copied = zeros.as_ref().map(|(path, _)| path.as_path());
    set_aside(directory, copied, &Vec::from_iter(paths))?;
    let mut gone = files.iter().map(|file| file.size_bytes).sum();
    if let Some((path, offset)) = zeros {
        let end = geometry.commits_end();
        write_zeros(&path, offset, end)
            .map_err(|source| explain(&path, "overwrite the file", source))?;
        gone += end - offset;
    }
    Ok(gone)
}

/// Overwrites the commits from `from` on. The copy of the header after them stays.
fn write_zeros(path: &Path, from: u64, end: u64) -> io::Result<()> {
    let zeros = vec![0; ZEROS_BYTES];
    let file = File::options().write(true).open(path)?;
    let mut offset = from;
    while offset < end {
        let length =
            usize::try_from(end - offset).map_or(ZEROS_BYTES, |left| left.min(ZEROS_BYTES));
        file.write_all_at(&zeros[..length], offset)?;
        offset += length as u64;
    }
    file.sync_all()
}

/// Sets damaged checkpoints aside, durably.
///
/// # Errors
/// [`DirectoryError`].
pub fn set_checkpoints_aside(directory: &Path, paths: &[PathBuf]) -> Result<(), DirectoryError> {
    set_aside(directory, None, paths)
}

/// Returns whether a log has a record of a cut.
#[must_use]
pub fn was_ever_cut(log_directory: &Path) -> bool {
    may_exist(&log_directory.join(RECORDS))
}

/// Adds a line to the file `cuts`, durably. Removes the oldest lines above `CUT_RECORDS_MAX`.
///
/// # Errors
/// [`DirectoryError`].
pub fn record_cut(log_directory: &Path, what: &str) -> Result<(), DirectoryError> {
    let path = log_directory.join(RECORDS);
    // Nothing depends on this file, so damage in it must not stop a repair.
    let before = String::from_utf8(read_file(&path)?.unwrap_or_default()).unwrap_or_default();
    let seconds = wall().as_secs();
    let kept = before.lines().count().saturating_sub(CUT_RECORDS_MAX - 1);
    let mut text: String = before
        .lines()
        .skip(kept)
        .map(|line| format!("{line}\n"))
        .collect();
    text.push_str(&format!("{seconds} {}\n", what.replace('\n', " ")));
    replace_file(&path, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 64 * 1_024;

    fn log(segments: &[u64]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        for &segment in segments {
            let path = root.path().join(SegmentSequence(segment).file_name());
            std::fs::write(path, vec![7; SIZE]).expect("written");
        }
        std::fs::write(root.path().join("owner"), "1").expect("written");
        root
    }

    /// Goal: a cut sets everything behind it aside and nothing else, and may be repeated.
    #[test]
    fn what_goes() {
        let check = |cut: Cut, kept: &[u64], bytes: u64, zeros: Option<(u64, usize)>| {
            let root = log(&[4, 5, 6]);
            let geometry = Geometry::new(SIZE as u64);
            let gone = cut_log(root.path(), geometry, cut, &[].into()).expect("cut");
            assert_eq!(gone, bytes, "{cut:?}");
            cut_log(root.path(), geometry, cut, &[].into()).expect("again");
            for segment in 4..=6 {
                let file = std::fs::read(root.path().join(SegmentSequence(segment).file_name()));
                let Ok(file) = file else {
                    assert!(!kept.contains(&segment), "{cut:?} took {segment}");
                    continue;
                };
                assert!(kept.contains(&segment), "{cut:?} left {segment}");
                let from = zeros.filter(|(of, _)| *of == segment).map(|(_, from)| from);
                let (from, end) = (from.unwrap_or(SIZE - 4_096), SIZE - 4_096);
                assert!(file[..from].iter().all(|&byte| byte == 7), "{cut:?}");
                assert!(file[from..end].iter().all(|&byte| byte == 0), "{cut:?}");
                assert!(file[end..].iter().all(|&byte| byte == 7), "{cut:?}");
            }
            assert!(root.path().join("owner").exists());
            let changed = |segment: &u64| {
                !kept.contains(segment) || zeros.is_some_and(|(of, _)| of == *segment)
            };
            for segment in (4..=6).filter(changed) {
                let name = SegmentSequence(segment).file_name();
                let aside = std::fs::read(root.path().join("damaged/1").join(name));
                assert_eq!(aside.expect("set aside"), [7; SIZE], "{cut:?}");
            }
        };
        let size = SIZE as u64;
        let at = Cut::At {
            segment: SegmentSequence(5),
            offset: 8_192,
        };
        check(at, &[4, 5], size + size - 12_288, Some((5, 8_192)));
        check(Cut::From(SegmentSequence(6)), &[4, 5], size, None);
        check(Cut::Everything, &[], 3 * size, None);
    }

    /// Goal: the file `cuts` keeps the newest cuts, one line each.
    #[test]
    fn records() {
        let root = log(&[]);
        for number in 0..CUT_RECORDS_MAX + 2 {
            record_cut(root.path(), &format!("cut\n{number}")).expect("recorded");
        }
        let text = std::fs::read_to_string(root.path().join(RECORDS)).expect("there");
        assert_eq!(text.lines().count(), CUT_RECORDS_MAX);
        let last = format!("cut {}", CUT_RECORDS_MAX + 1);
        assert!(
            text.lines()
                .next()
                .is_some_and(|line| line.ends_with("cut 2"))
        );
        assert!(
            text.lines()
                .last()
                .is_some_and(|line| line.ends_with(&last))
        );
    }
}
