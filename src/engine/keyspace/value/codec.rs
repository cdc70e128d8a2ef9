//! Compression of a value with zstd, given another value that the reader has too: its *base*.
//!
//! Any core may expand a value, so the working memory belongs to the thread. No result depends on its content.

use std::cell::RefCell;

use xxhash_rust::xxh3::xxh3_64;
use zstd::zstd_safe::{CCtx, CParameter, DCtx};

/// Level 1 makes differences of documents 3 % smaller, in a third more time.
const LEVEL: i32 = -1;
/// Without a base, level 1 makes documents a seventh smaller than [`LEVEL`].
const LEVEL_ALONE: i32 = 1;
/// zstd's smallest window.
const WINDOW_LOG_MIN: u32 = 10;
/// A table of 2 MiB. A smaller one forgets the start of the largest base.
const HASH_LOG_MAX: u32 = 19;

thread_local! {
    /// Working memory of zstd, allocated at its first use and outside the accounted heap: at most 3 MiB together.
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Returns a frame that was seen to give `value` again, or `None` if there is none of at most `size_bytes_max`.
pub fn compress_verified(value: &[u8], base: &[u8], size_bytes_max: usize) -> Option<Vec<u8>> {
    let frame = compress(value, base, size_bytes_max)?;
    let mut expanded = vec![0; value.len()];
    (expand(&frame, base, &mut expanded) && expanded == value).then_some(frame)
}

/// Returns a frame that the caller must expand before it trusts it.
pub(super) fn compress(value: &[u8], base: &[u8], size_bytes_max: usize) -> Option<Vec<u8>> {
    if std::ptr::eq(value, base) && !value.is_empty() {
        // zstd ignores a base in the same memory, as after `ignore_value`.
        return compress(&Vec::from(value), base, size_bytes_max);
    }
    // With its default window and table, zstd loses sight of a large base.
    let window_log = (value.len() + base.len()).next_power_of_two().ilog2();
    let window_log = window_log.max(WINDOW_LOG_MIN);
    COMPRESSOR.with_borrow_mut(|context| {
        for parameter in [
            CParameter::CompressionLevel(if base.is_empty() { LEVEL_ALONE } else { LEVEL }),
            CParameter::ContentSizeFlag(false),
            CParameter::WindowLog(window_log),
            CParameter::HashLog((window_log - 2).min(HASH_LOG_MAX)),
        ] {
            context.set_parameter(parameter).ok()?;
        }
        let mut frame = Vec::with_capacity(size_bytes_max);
        let size_bytes = context.compress_with_prefix(&mut frame, value, base).ok()?;
        (size_bytes <= size_bytes_max).then_some(frame)
    })
}

/// Returns the value of a frame, if it has this size and this XXH3-64.
pub(super) fn expand_checked(
    frame: &[u8],
    base: &[u8],
    size_bytes: usize,
    checksum: u64,
) -> Option<Vec<u8>> {
    let mut value = vec![0; size_bytes];
    (expand(frame, base, &mut value) && xxh3_64(&value) == checksum).then_some(value)
}

/// Fills `value` from a frame, which may be any bytes. Returns whether the frame has exactly that size of content.
///
/// A wrong base may give wrong bytes, so the caller must compare a checksum. zstd also misreads a base that begins
/// with the magic number of its dictionaries.
#[must_use]
pub fn expand(frame: &[u8], base: &[u8], value: &mut [u8]) -> bool {
    DECOMPRESSOR.with_borrow_mut(|context| context.decompress_using_dict(value, frame, base))
        == Ok(value.len())
}
