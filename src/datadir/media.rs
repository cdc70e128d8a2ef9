//! Tells lost data from an outage of the disk. Both return the same errors, but only lost data may count as damage.
//!
//! An outage may last for any time, so no pause decides that. A read must fail repeatedly between successful *probes*:
//! a new page beside the file is written, synced and read back. Every read whose error counts as damage goes through this
//! module. Blocks: call it at the start or on background threads.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kontiki_engine::base::limits::PAGE_SIZE_BYTES;
use kontiki_engine::frame::PageBuffer;
use kontiki_host::clock::pause;
use kontiki_runtime::io::random::random_u128;
use rustix::fs::{Advice, fadvise};

use super::{bulk, private};

/// Pause before the second attempt of a read.
const READ_RETRY: Duration = Duration::from_secs(1);
/// Failed reads that confirm a loss. A probe follows each of them.
const CONFIRMING_READS: usize = 3;
const PROBE_FILE: &str = "probe.tmp";

static NEEDS_PROBES: AtomicBool = AtomicBool::new(true);

/// Lets failed reads alone count as damage, in a process that discards nothing. It must work on a full or dying disk.
pub fn skip_probes() {
    NEEDS_PROBES.store(false, Ordering::Relaxed);
}

/// Returns whether the device or the file system may have lost the data. Other errors, such as a lack of permission, file
/// descriptors or memory, say nothing about the data and must never count as damage.
pub(super) fn is_media_error(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN | libc::ENODATA)
    )
}

/// Runs `read` on the file at `path`. After a media error it pauses, and continues with [`confirm`].
pub(super) fn read<T>(path: &Path, mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    match read() {
        Err(error) if is_media_error(&error) => {
            pause_after_read_error();
            confirm(path, read)
        }
        result => result,
    }
}

/// Repeats a failed read of the file at `path`.
///
/// # Errors
/// A media error only if the data is lost. A failed probe is never a media error.
pub(super) fn confirm<T>(path: &Path, mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut failures = 0;
    loop {
        let error = match read() {
            Err(error) if is_media_error(&error) => error,
            result => return result,
        };
        probe(&path.with_file_name(PROBE_FILE)).map_err(|cause| {
            io::Error::other(format!(
                "{error}. A disk write probe also failed: {cause}. The file may be intact: fix the disk, and try again"
            ))
        })?;
        failures += 1;
        if failures == CONFIRMING_READS {
            return Err(error);
        }
    }
}

/// Waits before a failed read is repeated, so that a brief outage of shared storage does not abort the start.
pub(super) fn pause_after_read_error() {
    pause(READ_RETRY);
}

fn probe(path: &Path) -> io::Result<()> {
    if !NEEDS_PROBES.load(Ordering::Relaxed) {
        return Ok(());
    }
    let result = private::create_for_owner(path).and_then(|file| write_and_read_back(&file));
    // The next probe replaces a file that is left.
    let _ = fs::remove_file(path);
    result
}

fn write_and_read_back(file: &File) -> io::Result<()> {
    const PAGE: usize = PAGE_SIZE_BYTES as usize;
    // A compressed page could stay in the cached metadata of btrfs.
    bulk::disable_copy_on_write(file);
    // The block may hold an earlier probe.
    let written = random_u128()?
        .to_le_bytes()
        .repeat(PAGE / size_of::<u128>());
    file.write_all_at(&written, 0)?;
    file.sync_data()?;
    fadvise(file, 0, None, Advice::DontNeed)?;
    let mut found = PageBuffer::new();
    found.resize(PAGE, 0);
    bulk::read_direct(file, &mut found, 0)?;
    match found[..] == written[..] {
        true => Ok(()),
        false => Err(io::Error::other("data mismatch after a write")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a loss needs the failure of every read and the success of every probe, also of the one after the last read.
    #[test]
    fn only_confirmed_errors_are_losses() {
        let is_loss = |failures: usize, outage_at: Option<usize>| {
            let root = tempfile::tempdir().expect("a directory");
            let mut count = 0;
            let result = confirm(&root.path().join("file"), || {
                count += 1;
                if outage_at == Some(count) {
                    fs::remove_dir(root.path()).expect("probes leave no file");
                }
                match count <= failures {
                    true => Err(io::Error::from_raw_os_error(libc::EIO)),
                    false => Ok(()),
                }
            });
            result.map_err(|error| is_media_error(&error))
        };
        assert_eq!(is_loss(CONFIRMING_READS, None), Err(true));
        for count in 1..=CONFIRMING_READS {
            assert_eq!(is_loss(count - 1, None), Ok(()));
            assert_eq!(is_loss(CONFIRMING_READS, Some(count)), Err(false));
        }
    }

    /// Goal: only errors about the data itself are media errors.
    #[test]
    fn media_errors() {
        let check = |code| is_media_error(&io::Error::from_raw_os_error(code));
        assert_eq!(
            [libc::EIO, libc::EBADMSG, libc::EUCLEAN, libc::ENODATA].map(check),
            [true; 4]
        );
        assert_eq!(
            [libc::EACCES, libc::EMFILE, libc::ENOMEM, libc::ESTALE].map(check),
            [false; 4]
        );
    }

    /// Goal: a pending wake-up of the thread does not shorten the pause before a second read.
    #[test]
    fn pause_outlasts_a_wake_up() {
        let clock = kontiki_host::clock::Clock::new();
        let begun = clock.now();
        std::thread::current().unpark();
        pause_after_read_error();
        assert!(clock.now().since(begun) >= READ_RETRY);
    }
}
