//! Log segments mapped into memory, and the end of the process when their disk fails.
//!
//! Owns the unsafe side of the mapped log. A mapping has one owner, the thread that writes the log. Nothing else in this
//! process maps or truncates the file, and the lock of the data directory keeps other members away. A store to a page
//! that the disk cannot take raises SIGBUS, and a handler reports it and ends the process.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

use memmap2::{Advice, MmapOptions, MmapRaw};

/// One segment, mapped shared and writable.
#[derive(Debug)]
pub struct MappedSegment {
    map: MmapRaw,
}

impl MappedSegment {
    /// Maps all of `file`, which must have been written in full: a write into a hole would need space that the disk may not
    /// have.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn map(file: &File) -> io::Result<MappedSegment> {
        let map = MmapOptions::new().map_raw(file)?;
        // Read-ahead of a fault would delay a commit by a whole window.
        map.advise(Advice::Random)?;
        Ok(MappedSegment { map })
    }

    /// Copies `bytes` to `offset`. The caller makes sure that no sync of this segment is in flight and that no page is
    /// written twice.
    pub fn copy_in(&mut self, offset: u64, bytes: &[u8]) {
        let range = self.checked(offset, bytes.len());
        // SAFETY: `checked` puts the range inside the mapping, which lives as long as `self`. `bytes` is
        // ordinary memory and cannot overlap it, because no slice of the mapping is ever handed out.
        unsafe {
            let destination = self.map.as_mut_ptr().add(range.start);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), destination, bytes.len());
        }
    }

    fn checked(&self, offset: u64, length: usize) -> Range<usize> {
        let size = self.map.len();
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        assert!(
            start <= size && length <= size - start,
            "{length} bytes at {offset} are outside a segment of {size}"
        );
        start..start + length
    }
}

/// Text for the signal handler, which must not allocate.
static SIGBUS_TEXT: AtomicPtr<u8> = AtomicPtr::new(std::ptr::null_mut());
static SIGBUS_TEXT_LENGTH: AtomicUsize = AtomicUsize::new(0);

/// Makes a failed page of a mapped file under `log_directory` end the process with a clear message instead of "Bus
/// error". Called once, at the start.
///
/// # Errors
/// The kernel's error.
pub fn install_sigbus_handler(log_directory: &Path) -> io::Result<()> {
    let text = format!(
        "kontiki: fatal: SIGBUS: a mapped log file under {} could not be read or written: the disk failed, is full, or \
         the file was truncated; all acknowledged writes had been synced\n",
        log_directory.display()
    );
    // Never freed: the handler may run until the process is gone.
    let text: &'static mut [u8] = Box::leak(text.into_bytes().into_boxed_slice());
    SIGBUS_TEXT_LENGTH.store(text.len(), Ordering::Relaxed);
    SIGBUS_TEXT.store(text.as_mut_ptr(), Ordering::Release);
    // SAFETY: a zeroed `sigaction` is valid (no flags, empty mask after `sigemptyset`); the handler is an
    // `extern "C"` function of the right signature that calls only async-signal-safe functions.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        let handler: extern "C" fn(libc::c_int) = on_sigbus;
        action.sa_sigaction = handler as libc::sighandler_t;
        libc::sigemptyset(&raw mut action.sa_mask);
        libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut())
    };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

extern "C" fn on_sigbus(_signal: libc::c_int) {
    let text = SIGBUS_TEXT.load(Ordering::Acquire);
    let length = SIGBUS_TEXT_LENGTH.load(Ordering::Relaxed);
    // SAFETY: `write` and `_exit` are async-signal-safe. The text was leaked before the handler was
    // installed and its length stored before its pointer, so pointer and length name valid memory.
    unsafe {
        libc::write(libc::STDERR_FILENO, text.cast(), length);
        libc::_exit(super::fatal::EXIT_CODE_FATAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 16 << 10;

    fn segment() -> (tempfile::NamedTempFile, MappedSegment) {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), vec![0; SIZE as usize]).expect("written");
        let handle = File::options()
            .read(true)
            .write(true)
            .open(file.path())
            .expect("opened");
        let map = MappedSegment::map(&handle).expect("mapped");
        (file, map)
    }

    /// Goal: what is copied in is in the file.
    #[test]
    fn copies_are_shared() {
        let (file, mut map) = segment();
        map.copy_in(4_096, b"commit");
        map.copy_in(SIZE - 1, b"x");
        map.copy_in(SIZE, b"");
        let on_file = std::fs::read(file.path()).expect("read");
        assert_eq!(&on_file[4_095..4_103], b"\0commit\0");
        assert_eq!(on_file[SIZE as usize - 1], b'x');
    }

    /// Goal: a store past the end is caught before it happens, also when the sum would overflow.
    #[test]
    fn bounds() {
        for (offset, length) in [
            (SIZE, 1),
            (SIZE - 1, 2),
            (u64::MAX, 1),
            (0, SIZE as usize + 1),
        ] {
            let outcome = std::panic::catch_unwind(|| {
                let (_file, mut map) = segment();
                map.copy_in(offset, &vec![0; length]);
            });
            assert!(outcome.is_err(), "{length} bytes at {offset}");
        }
    }
}
