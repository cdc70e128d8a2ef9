//! The file format of bbolt, in which etcd keeps its data: buckets of sorted keys, each a B+tree of pages.
//!
//! ```text
//! page 0, 1   meta: root and number of pages; the one with the higher transaction counts
//! page 2      list of free pages, empty here
//! page 3...   leaves and branches of the first bucket, those of the second, ...
//! last page   root: a leaf with the names of the buckets and their own roots
//!
//! page        | header 16 B | element 16 B | element | ... | key value | key value | ... |
//!                             position of its key, from the element on
//! ```
//!
//! A page that is longer than the others is followed by as many more as its header says. Numbers are little-endian.

mod read;
mod write;

use kontiki_engine::frame::fields::u32_at;
pub use read::{File, FileError};
pub use write::{Layout, Writer};

/// Bytes of a page of a file written here.
const PAGE_BYTES: usize = 4_096;

// Header of a page.

/// u64: number of the page.
const PAGE_NUMBER_OFFSET: usize = 0;
/// u16: kind of the page.
const PAGE_KIND_OFFSET: usize = 8;
const KIND_BRANCH: u16 = 1;
const KIND_LEAF: u16 = 2;
const KIND_META: u16 = 4;
const KIND_FREELIST: u16 = 16;
/// u16: number of elements.
const PAGE_COUNT_OFFSET: usize = 10;
/// u32: number of further pages that belong to this one.
const PAGE_OVERFLOW_OFFSET: usize = 12;
const PAGE_HEADER_BYTES: usize = 16;

// Element of a leaf: u32 each. The value follows the key.

const LEAF_FLAGS_OFFSET: usize = 0;
/// The value is a bucket.
const FLAG_BUCKET: u32 = 1;
const LEAF_POSITION_OFFSET: usize = 4;
const LEAF_KEY_BYTES_OFFSET: usize = 8;
const LEAF_VALUE_BYTES_OFFSET: usize = 12;

// Element of a branch. Its key is the first one below its page.

const BRANCH_POSITION_OFFSET: usize = 0;
const BRANCH_KEY_BYTES_OFFSET: usize = 4;
/// u64.
const BRANCH_PAGE_OFFSET: usize = 8;

const ELEMENT_BYTES: usize = 16;

// Value of a bucket: u64 root, u64 sequence. A small bucket has no root: its only leaf follows.

const BUCKET_BYTES: usize = 16;

// Meta, behind the header of its page.

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
const META_MAGIC_OFFSET: usize = 0;
const META_VERSION_OFFSET: usize = 4;
const META_PAGE_BYTES_OFFSET: usize = 8;
/// u64: root page, then an unused sequence.
const META_ROOT_OFFSET: usize = 16;
/// u64: page of the free pages.
const META_FREELIST_OFFSET: usize = 32;
/// u64: number of pages.
const META_PAGE_COUNT_OFFSET: usize = 40;
/// u64: transaction.
const META_TRANSACTION_OFFSET: usize = 48;
/// u64: checksum of the bytes before.
const META_CHECKSUM_OFFSET: usize = 56;
const META_BYTES: usize = 64;

/// FNV-1a, the checksum of a meta page.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}

fn size_at(bytes: &[u8], offset: usize) -> usize {
    u32_at(bytes, offset) as usize
}
