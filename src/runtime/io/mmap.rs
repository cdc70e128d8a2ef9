//! Log segments mapped into memory.
//!
//! Owns the unsafe side of the mapped log. Each mapping has one owner: the thread that writes the log, or the one that
//! reads it for followers. Touching a page that the disk cannot provide raises SIGBUS. The handler here turns that into
//! an error of the copy.
//!
//! `MADV_POPULATE_WRITE` would report such a page too, and costs less than faults. But it holds the lock of the whole
//! address space while it waits for the file system. A frozen disk would then stop each core whose heap grows. A fault
//! locks only its own mapping, since Linux 6.7.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Once;
use std::sync::atomic::{Ordering, compiler_fence};

use kontiki_engine::base::limits::{KIB, MIB, PAGE_SIZE_BYTES};
use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};

/// Bytes after which further pages are requested from the disk.
const WINDOW_BYTES: usize = MIB as usize;
/// Bytes that one request reads ahead. The kernel limits a request to `read_ahead_kb`, by default 128.
const READ_AHEAD_BYTES: usize = 128 * KIB as usize;

thread_local! {
    /// Address and length of the mapping that this thread copies to or from. The handler of SIGBUS clears it.
    static COPYING: Cell<Option<(usize, usize)>> = const { Cell::new(None) };
}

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
        // Ordinary read-ahead would make large units of page cache, and a small commit would write a whole unit.
        map.advise(Advice::Random)?;
        Ok(MappedSegment { map, window: None })
    }

    /// Copies `parts` to `offset`, and returns the mapping. The caller makes sure that no sync of this segment is in
    /// flight and that no synced page of a log is written again.
    ///
    /// # Errors
    /// The kernel cannot provide a page. A part of the bytes may be in the file.
    pub fn copy_in<'a>(
        self,
        offset: u64,
        parts: impl IntoIterator<Item = &'a [u8]>,
    ) -> io::Result<MappedSegment> {
        let mut range = self.checked(offset, 0);
        guarded(&self.map, || {
            for part in parts {
                let place = self.checked(range.end as u64, part.len());
                // SAFETY: `checked` puts the place inside the mapping, which lives as long as `self`. `part` is
                // ordinary memory and cannot overlap it, because no slice of the mapping is ever handed out.
                unsafe {
                    let destination = self.map.as_mut_ptr().add(place.start);
                    std::ptr::copy_nonoverlapping(part.as_ptr(), destination, part.len());
                }
                range.end = place.end;
            }
        })?;
        if range.len() > PAGE_SIZE_BYTES as usize {
            // Otherwise the sync would protect the pages one by one, and interrupt the other CPUs for each.
            self.unmap_pages(range);
        }
        Ok(self)
    }

    /// Takes all pages out of the mapping, so that the cache can drop them. The next [`Self::advance`] reads ahead again.
    pub fn release(&mut self) {
        self.unmap_pages(0..self.map.len());
        self.window = None;
    }

    fn unmap_pages(&self, range: Range<usize>) {
        // SAFETY: the mapping is shared, so the pages stay dirty in the file's cache. There is no reference into it.
        let _only_speed_depends_on_it = unsafe {
            self.map
                .unchecked_advise_range(UncheckedAdvice::DontNeed, range.start, range.len())
        };
    }

    /// Notes that the log ends at `end`. Pages ahead are read now if the cache has lost them, so that the next commits
    /// need not wait for that. Pages behind leave the resident memory.
    pub fn advance(&mut self, end: u64) {
        let end = self.checked(end, 0).start;
        let window = end - end % WINDOW_BYTES;
        if self.window.replace(window) == Some(window) {
            return;
        }
        self.unmap_pages(0..end);
        read_mapping_ahead(
            &self.map,
            end..self.map.len().min(window + 2 * WINDOW_BYTES),
        );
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

/// Returns the bytes of page cache that the calling thread has made dirty. A store counts with its whole folio.
#[must_use]
pub fn dirtied_bytes() -> u64 {
    // SAFETY: a zeroed `rusage` is valid, and the kernel writes only that struct.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    usage.ru_oublock as u64 * 512
}

/// Returns whether the kernel knows the advice with which the allocator releases locked pages.
pub fn can_release_locked_pages() -> bool {
    let advice = rustix::mm::Advice::LinuxDontneedLocked;
    // SAFETY: the range is empty, so the kernel only checks the advice.
    unsafe { rustix::mm::madvise(std::ptr::null_mut(), 0, advice) }.is_ok()
}

/// Copies `size` bytes at `offset` of `file` out of a mapping, fewer where the file ends.
///
/// # Errors
/// The kernel cannot provide a page, such as of a file that has shrunk meanwhile.
pub fn copy_out(file: &File, offset: u64, size: usize) -> io::Result<Vec<u8>> {
    // A mapping begins at a page.
    let skipped = offset as usize % rustix::param::page_size();
    let rest = file.metadata()?.len().saturating_sub(offset);
    let mut bytes = vec![0; size.min(usize::try_from(rest).unwrap_or(usize::MAX))];
    if bytes.is_empty() {
        return Ok(bytes);
    }
    let mut options = MmapOptions::new();
    let options = options
        .offset(offset - skipped as u64)
        .len(skipped + bytes.len());
    let map = options.map_raw_read_only(file)?;
    map.advise(Advice::Random)?;
    read_mapping_ahead(&map, 0..map.len());
    // SAFETY: both sides have that many bytes and do not overlap. The log's thread may store to the file meanwhile. So no
    // reference to the mapping is made, and the caller checks the copy like any bytes from a disk.
    guarded(&map, || unsafe {
        std::ptr::copy_nonoverlapping(map.as_ptr().add(skipped), bytes.as_mut_ptr(), bytes.len());
    })?;
    Ok(bytes)
}

/// Calls `request` with the offset and the length of each step in which the kernel reads `range` ahead. Ignores errors:
/// only speed depends on it.
pub fn read_ahead<E>(range: Range<usize>, request: impl Fn(usize, usize) -> Result<(), E>) {
    for start in range.clone().step_by(READ_AHEAD_BYTES) {
        let _ = request(start, READ_AHEAD_BYTES.min(range.end - start));
    }
}

fn read_mapping_ahead(map: &MmapRaw, range: Range<usize>) {
    read_ahead(range, |start, length| {
        map.advise_range(Advice::WillNeed, start, length)
    });
}

/// Runs `copy`, which touches `map`. After an error, `map` no longer shows its file.
fn guarded(map: &MmapRaw, copy: impl FnOnce()) -> io::Result<()> {
    static HANDLER: Once = Once::new();
    HANDLER.call_once(|| {
        let handler: extern "C" fn(_, _, _) = on_sigbus;
        // SAFETY: a zeroed `sigaction` is valid, with an empty mask. The handler has the signature for `SA_SIGINFO`.
        let result = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handler as libc::sighandler_t;
            action.sa_flags = libc::SA_SIGINFO;
            libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut())
        };
        assert_eq!(result, 0, "every process may handle SIGBUS");
    });
    COPYING.set(Some((map.as_ptr() as usize, map.len())));
    compiler_fence(Ordering::SeqCst);
    copy();
    compiler_fence(Ordering::SeqCst);
    let refused = || io::Error::other("the kernel cannot provide a page of the file");
    COPYING.take().map(drop).ok_or_else(refused)
}

/// Puts anonymous memory in the place of the mapping that this thread copies, so that the copy ends without effect. Any
/// other SIGBUS ends the process.
extern "C" fn on_sigbus(_signal: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `info`. The calls are plain system calls, and `COPYING` has no initialiser or
    // destructor. The replaced range is a whole mapping of this thread, to which there is no reference.
    unsafe {
        let address = (*info).si_addr() as usize;
        if let Some((start, length)) = COPYING.take()
            && (start..start + length).contains(&address)
        {
            let access = libc::PROT_READ | libc::PROT_WRITE;
            let flags =
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED | libc::MAP_NORESERVE;
            if libc::mmap(start as *mut _, length, access, flags, -1, 0) != libc::MAP_FAILED {
                return;
            }
        }
        libc::signal(libc::SIGBUS, libc::SIG_DFL);
        libc::raise(libc::SIGBUS);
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
        let (file, map) = segment();
        let mut map = map
            .copy_in(4_096, [&b"com"[..], b"", b"mit"])
            .expect("room");
        map.advance(8_192);
        let map = map.copy_in(SIZE - 1, [&b"x"[..]]).expect("room");
        map.copy_in(SIZE, [&b""[..]]).expect("room");
        assert_eq!(copy_out(file.as_file(), 4_097, 3).expect("read"), b"omm");
        let on_file = std::fs::read(file.path()).expect("read");
        assert_eq!(&on_file[4_095..4_103], b"\0commit\0");
        assert_eq!(on_file[SIZE as usize - 1], b'x');
    }

    /// Goal: a page that the file lacks is an error, each time, and does not end the process.
    #[test]
    fn missing_page() {
        for _ in 0..2 {
            let (file, map) = segment();
            file.as_file().set_len(0).expect("cut");
            assert!(map.copy_in(100, [&[1; 9_000][..]]).is_err());
        }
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
                let (_file, map) = segment();
                let _ = map.copy_in(offset, [&vec![0; length][..]]);
            });
            assert!(outcome.is_err(), "{length} bytes at {offset}");
        }
    }
}
