//! Compression of a value with zstd, given another value that the reader has too: its *base*.

use std::fmt;

use zstd::zstd_safe::{CCtx, CParameter, DCtx};

/// Level 1 makes differences of documents 3 % smaller, in a third more time.
const LEVEL: i32 = -1;
/// zstd's smallest window.
const WINDOW_LOG_MIN: u32 = 10;
/// A table of 2 MiB. A smaller one forgets the start of the largest base.
const HASH_LOG_MAX: u32 = 19;

/// Working memory of zstd, allocated at its first use and outside the accounted heap: at most 3 MiB.
#[derive(Default)]
pub struct Codec {
    compressor: Option<CCtx<'static>>,
    decompressor: Option<DCtx<'static>>,
}

impl Codec {
    /// Returns the frame of `value`, or `None` if that exceeds `size_bytes_max`.
    pub fn compress(
        &mut self,
        value: &[u8],
        base: &[u8],
        size_bytes_max: usize,
    ) -> Option<Vec<u8>> {
        if std::ptr::eq(value, base) && !value.is_empty() {
            // zstd ignores a base in the same memory, as after `ignore_value`.
            return self.compress(&Vec::from(value), base, size_bytes_max);
        }
        let context = self.compressor.get_or_insert_with(CCtx::create);
        // With its default window and table, zstd loses sight of a large base.
        let window_log = (value.len() + base.len()).next_power_of_two().ilog2();
        let window_log = window_log.max(WINDOW_LOG_MIN);
        for parameter in [
            CParameter::CompressionLevel(LEVEL),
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

    /// Fills `value` from a frame, which may be any bytes. Returns whether the frame has exactly that size of content.
    ///
    /// A wrong base may give wrong bytes, so the caller must compare a checksum. zstd also misreads a base that begins
    /// with the magic number of its dictionaries.
    #[must_use]
    pub fn expand(&mut self, frame: &[u8], base: &[u8], value: &mut [u8]) -> bool {
        let context = self.decompressor.get_or_insert_with(DCtx::create);
        context.decompress_using_dict(value, frame, base) == Ok(value.len())
    }
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Codec")
    }
}
