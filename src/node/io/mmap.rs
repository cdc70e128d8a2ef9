//! Log segments mapped into memory, and the end of the process when their disk fails.
//!
//! Owns the unsafe side of the mapped log. Each mapping has one owner: the thread that writes the log, or the one that
//! reads it for followers. Touching a page that the disk cannot provide raises SIGBUS. So pages are faulted in by a call
//! that returns an error instead. For the rest, a handler reports the signal and ends the process.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

use kontiki_engine::base::limits::MIB;
use memmap2::{Advice, MmapMut, MmapOptions, MmapRaw, UncheckedAdvice};

/// Bytes after which written pages leave the mapping, and further ones are requested from the disk.
const WINDOW_BYTES: usize = MIB as usize;
/// Windows ahead of the last commit that are kept in the page cache.
const WINDOWS_AHEAD: usize = 4;

/// One segment, mapped shared and writable.
#[derive(Debug)]
pub struct MappedSegment {
    map: MmapRaw,
    /// Start of the window in which the last commit ended; `None` before the first one.
    window: Option<usize>,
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
        Ok(MappedSegment { map, window: None })
    }

    /// Returns whether this kernel can report a page that it cannot provide as an error. Linux 5.14 and newer can.
    #[must_use]
    pub fn reports_errors() -> bool {
        MmapMut::map_anon(1).is_ok_and(|page| page.advise(Advice::PopulateWrite).is_ok())
    }

    /// Copies `bytes` to `offset`. The caller makes sure that no sync of this segment is in flight and that no page is
    /// written twice.
    ///
    /// # Errors
    /// The kernel cannot provide the pages. Nothing was copied.
    pub fn copy_in(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = self.checked(offset, bytes.len());
        // One call costs half as much as a fault for each page.
        match self
            .map
            .advise_range(Advice::PopulateWrite, range.start, range.len())
        {
            // An older kernel leaves it to the stores.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            populated => populated?,
        }
        // SAFETY: `checked` puts the range inside the mapping, which lives as long as `self`. `bytes` is
        // ordinary memory and cannot overlap it, because no slice of the mapping is ever handed out.
        unsafe {
            let destination = self.map.as_mut_ptr().add(range.start);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), destination, bytes.len());
        }
        Ok(())
    }

    /// Notes that all bytes before `end` are durable. They leave the resident memory of the process. Pages ahead are
    /// read now if the cache has lost them, so that no commit waits for a read.
    pub fn advance(&mut self, end: u64) {
        let end = self.checked(end, 0).start;
        let window = end - end % WINDOW_BYTES;
        if self.window.replace(window) == Some(window) {
            return;
        }
        // Ignores errors: only speed and memory depend on these calls.
        // SAFETY: the mapping is shared, so the file keeps the contents, and there is no reference into it.
        let _ = unsafe { self.map.unchecked_advise(UncheckedAdvice::DontNeed) };
        let ahead = (WINDOWS_AHEAD * WINDOW_BYTES).min(self.map.len() - end);
        let _ = self.map.advise_range(Advice::WillNeed, end, ahead);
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

/// Copies `size` bytes at `offset` of `file` out of a mapping, fewer where the file ends. The caller makes sure that the
/// file does not shrink meanwhile.
///
/// # Errors
/// The kernel cannot provide the pages.
pub fn copy_out(file: &File, offset: u64, size: usize) -> io::Result<Vec<u8>> {
    let rest = file.metadata()?.len().saturating_sub(offset);
    let size = size.min(usize::try_from(rest).unwrap_or(usize::MAX));
    if size == 0 {
        return Ok(Vec::new());
    }
    let map = MmapOptions::new()
        .offset(offset)
        .len(size)
        .map_raw_read_only(file)?;
    // Ordinary read-ahead would make large units of page cache. A later commit would write a whole unit.
    map.advise(Advice::Random)?;
    map.advise(Advice::WillNeed)?;
    map.advise(Advice::PopulateRead)?;
    let mut bytes = vec![0; size];
    // SAFETY: both sides have `size` bytes and do not overlap. The log's thread may store to the file meanwhile. So no
    // reference to the mapping is made, and the caller checks the copy like any bytes from a disk.
    unsafe { std::ptr::copy_nonoverlapping(map.as_ptr(), bytes.as_mut_ptr(), size) };
    Ok(bytes)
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
        map.copy_in(4_096, b"commit").expect("room");
        map.advance(8_192);
        map.copy_in(SIZE - 1, b"x").expect("room");
        map.copy_in(SIZE, b"").expect("room");
        assert_eq!(copy_out(file.as_file(), 4_097, 3).expect("read"), b"omm");
        let on_file = std::fs::read(file.path()).expect("read");
        assert_eq!(&on_file[4_095..4_103], b"\0commit\0");
        assert_eq!(on_file[SIZE as usize - 1], b'x');
    }

    /// Goal: a page that the file lacks is an error, and no SIGBUS.
    #[test]
    fn missing_page() {
        let (file, mut map) = segment();
        file.as_file().set_len(4_096).expect("cut");
        assert!(!MappedSegment::reports_errors() || map.copy_in(8_192, b"x").is_err());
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
                let _ = map.copy_in(offset, &vec![0; length]);
            });
            assert!(outcome.is_err(), "{length} bytes at {offset}");
        }
    }
}
