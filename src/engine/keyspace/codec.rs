//! Compression of a value with zstd, given another value that the reader has too: its *base*.

use std::cell::RefCell;
use std::fmt;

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

/// Working memory of zstd, allocated at its first use and outside the accounted heap: at most 3 MiB.
#[derive(Default)]
pub struct Codec {
    compressor: RefCell<Option<CCtx<'static>>>,
    decompressor: RefCell<Option<DCtx<'static>>>,
}

impl Codec {
    /// Returns a frame that was seen to give `value` again, or `None` if there is none of at most `size_bytes_max`.
    pub fn compress_verified(
        &self,
        value: &[u8],
        base: &[u8],
        size_bytes_max: usize,
    ) -> Option<Vec<u8>> {
        let frame = self.compress(value, base, size_bytes_max)?;
        let mut expanded = vec![0; value.len()];
        (self.expand(&frame, base, &mut expanded) && expanded == value).then_some(frame)
    }

    fn compress(&self, value: &[u8], base: &[u8], size_bytes_max: usize) -> Option<Vec<u8>> {
        if std::ptr::eq(value, base) && !value.is_empty() {
            // zstd ignores a base in the same memory, as after `ignore_value`.
            return self.compress(&Vec::from(value), base, size_bytes_max);
        }
        let mut context = self.compressor.borrow_mut();
        let context = context.get_or_insert_with(CCtx::create);
        // With its default window and table, zstd loses sight of a large base.
        let window_log = (value.len() + base.len()).next_power_of_two().ilog2();
        let window_log = window_log.max(WINDOW_LOG_MIN);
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
    }

    /// Returns the value of a frame, if it has this size and this XXH3-64.
    pub fn expand_checked(
        &self,
        frame: &[u8],
        base: &[u8],
        size_bytes: usize,
        checksum: u64,
    ) -> Option<Vec<u8>> {
        let mut value = vec![0; size_bytes];
        (self.expand(frame, base, &mut value) && xxh3_64(&value) == checksum).then_some(value)
    }

    /// Fills `value` from a frame, which may be any bytes. Returns whether the frame has exactly that size of content.
    ///
    /// A wrong base may give wrong bytes, so the caller must compare a checksum. zstd also misreads a base that begins
    /// with the magic number of its dictionaries.
    #[must_use]
    pub fn expand(&self, frame: &[u8], base: &[u8], value: &mut [u8]) -> bool {
        let mut context = self.decompressor.borrow_mut();
        let context = context.get_or_insert_with(DCtx::create);
        context.decompress_using_dict(value, frame, base) == Ok(value.len())
    }
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Codec")
    }
}
