//! Reads a file, and believes nothing in it before it was checked.
//!
//! Whatever the bytes are, every page is read once at most, and memory stays below one page of each level, and
//! one window of the file.

use std::cell::RefCell;
use std::io;

use kontiki_engine::base::limits::{MIB, VERSION_BYTES_MAX};
use kontiki_engine::frame::fields::{u16_at, u32_at, u64_at};

use super::{
    BRANCH_KEY_BYTES_OFFSET, BRANCH_PAGE_OFFSET, BRANCH_POSITION_OFFSET, BUCKET_BYTES,
    ELEMENT_BYTES, FLAG_BUCKET, KIND_BRANCH, KIND_LEAF, LEAF_FLAGS_OFFSET, LEAF_KEY_BYTES_OFFSET,
    LEAF_POSITION_OFFSET, LEAF_VALUE_BYTES_OFFSET, MAGIC, META_BYTES, META_CHECKSUM_OFFSET,
    META_MAGIC_OFFSET, META_PAGE_BYTES_OFFSET, META_PAGE_COUNT_OFFSET, META_ROOT_OFFSET,
    META_TRANSACTION_OFFSET, META_VERSION_OFFSET, PAGE_COUNT_OFFSET, PAGE_HEADER_BYTES,
    PAGE_KIND_OFFSET, PAGE_NUMBER_OFFSET, PAGE_OVERFLOW_OFFSET, VERSION, checksum, size_at,
};
use crate::backup::ReadAt;

/// Function for each key and value.
type Visit<'a, E> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), E>;

/// Sizes of pages: those of memory on machines that run etcd.
const PAGE_BYTES_MIN: u64 = 1_024;
const PAGE_BYTES_MAX: u64 = 65_536;
/// Largest read ahead of the walk.
const WINDOW_BYTES_MAX: u64 = MIB;
/// Longest leaf of an etcd database: etcd puts up to four values into a leaf, however large they are.
const BBOLT_LEAF_BYTES_MAX: u64 = 4 * VERSION_BYTES_MAX;
/// Longest branch of an etcd database.
const BBOLT_BRANCH_BYTES_MAX: u64 = MIB;
/// Pages between the root of an etcd database and a leaf.
const BBOLT_DEPTH_MAX: usize = 32;

/// A file cannot be read as one of bbolt.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    Io(#[from] io::Error),
    /// Neither of the first pages is one.
    #[error("the file is not an etcd database, or its beginning is damaged")]
    NotOne,
    /// The file is shorter than it says.
    #[error("the file is truncated: it has {size_bytes} bytes of {expected_bytes}")]
    Cut {
        /// Size of the file.
        size_bytes: u64,
        /// Size that its pages need.
        expected_bytes: u64,
    },
    /// A page is damaged.
    #[error("page {page} of the file is damaged: {fault}")]
    Page {
        /// Number of the page.
        page: u64,
        /// The fault.
        fault: &'static str,
    },
}

/// File of bbolt.
pub struct File<'a, R: ?Sized> {
    source: &'a R,
    pub page_bytes: u64,
    pub page_count: u64,
    root: u64,
    window: RefCell<Window>,
}

/// The last read. It grows while leaves follow each other, as in a snapshot of Kontiki, and not in a fragmented file.
#[derive(Default)]
struct Window {
    offset: u64,
    bytes: Vec<u8>,
}

#[derive(Clone, Copy)]
struct Meta {
    page_bytes: u64,
    page_count: u64,
    root: u64,
    transaction: u64,
}

/// Walk through the pages of one bucket.
struct Walk<'w, E> {
    /// Pages that may still be read.
    pages_left: u64,
    last_key: Option<Vec<u8>>,
    each: &'w mut dyn FnMut(Item<'_>) -> Result<(), E>,
}

/// Element of a leaf.
struct Item<'a> {
    is_bucket: bool,
    key: &'a [u8],
    value: &'a [u8],
}

impl<'a, R: ReadAt + ?Sized> File<'a, R> {
    /// Opens a file of this size. What follows its last page is ignored.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn open(source: &'a R, size_bytes: u64) -> Result<File<'a, R>, FileError> {
        let first = read_meta(source, 0, size_bytes)?;
        let second = match first {
            Some(first) => read_meta(source, first.page_bytes, size_bytes)?,
            None => {
                let mut found = None;
                let mut offset = PAGE_BYTES_MIN;
                while found.is_none() && offset <= PAGE_BYTES_MAX {
                    let meta = read_meta(source, offset, size_bytes)?;
                    found = meta.filter(|meta| meta.page_bytes == offset);
                    offset *= 2;
                }
                found
            }
        };
        let metas = first.into_iter().chain(second);
        let newest = metas.max_by_key(|meta| meta.transaction);
        let meta = newest.ok_or(FileError::NotOne)?;
        let expected_bytes = meta.page_count.saturating_mul(meta.page_bytes);
        if expected_bytes > size_bytes {
            return Err(FileError::Cut {
                size_bytes,
                expected_bytes,
            });
        }
        Ok(File {
            source,
            page_bytes: meta.page_bytes,
            page_count: meta.page_count,
            root: meta.root,
            window: RefCell::default(),
        })
    }

    /// Shows the keys and values of a bucket, in the order of the keys. Returns whether there is such a bucket.
    ///
    /// # Errors
    /// [`FileError`], or that of `each`.
    pub fn bucket<E: From<FileError>>(&self, name: &str, each: Visit<'_, E>) -> Result<bool, E> {
        let mut bucket = None;
        let mut find = |item: Item<'_>| -> Result<(), FileError> {
            if item.is_bucket && item.key == name.as_bytes() {
                bucket = Some(item.value.to_vec());
            }
            Ok(())
        };
        self.walk(self.root, &mut find)?;
        let Some(bucket) = bucket else {
            return Ok(false);
        };
        let damaged = page_error(self.root);
        if bucket.len() < BUCKET_BYTES {
            return Err(damaged("a bucket is too short").into());
        }
        let mut show = |item: Item<'_>| {
            if item.is_bucket {
                return Err(damaged("unexpected nested bucket").into());
            }
            each(item.key, item.value)
        };
        match u64_at(&bucket, 0) {
            0 => {
                let page = &bucket[BUCKET_BYTES..];
                let is_leaf =
                    page.len() >= PAGE_HEADER_BYTES && u16_at(page, PAGE_KIND_OFFSET) == KIND_LEAF;
                if !is_leaf {
                    return Err(damaged("an inline bucket is not a leaf").into());
                }
                let mut walk = Walk::new(0, &mut show);
                walk.leaf(self.root, page)?;
            }
            root => self.walk(root, &mut show)?,
        }
        Ok(true)
    }

    /// Returns the names of all buckets, in their order.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn bucket_names(&self) -> Result<Vec<String>, FileError> {
        let mut names = Vec::new();
        self.walk(self.root, &mut |item: Item<'_>| {
            if item.is_bucket {
                names.push(String::from_utf8_lossy(item.key).into_owned());
            }
            Ok::<_, FileError>(())
        })?;
        Ok(names)
    }

    fn walk<E: From<FileError>>(
        &self,
        root: u64,
        each: &mut dyn FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut walk = Walk::new(self.page_count, each);
        self.walk_page(root, 0, &mut walk)
    }

    fn walk_page<E: From<FileError>>(
        &self,
        number: u64,
        depth: usize,
        walk: &mut Walk<'_, E>,
    ) -> Result<(), E> {
        let damaged = page_error(number);
        if depth == BBOLT_DEPTH_MAX {
            return Err(damaged("the tree is too deep").into());
        }
        let left = walk.pages_left.checked_sub(1);
        walk.pages_left = left.ok_or(damaged("a page is used twice"))?;
        let page = self.read_page(number)?;
        if u16_at(&page, PAGE_KIND_OFFSET) == KIND_LEAF {
            return walk.leaf(number, &page);
        }
        for at in 0..u16_at(&page, PAGE_COUNT_OFFSET) {
            let element =
                element(&page, at).ok_or(damaged("an element extends past the end of the page"))?;
            let position = size_at(element, BRANCH_POSITION_OFFSET);
            let end = position.saturating_add(size_at(element, BRANCH_KEY_BYTES_OFFSET));
            if element.get(position..end).is_none_or(<[u8]>::is_empty) {
                return Err(damaged("a key extends past the end of the page").into());
            }
            let child = u64_at(element, BRANCH_PAGE_OFFSET);
            self.walk_page(child, depth + 1, walk)?;
        }
        Ok(())
    }

    /// Reads a leaf or a branch with all its pages.
    fn read_page(&self, number: u64) -> Result<Vec<u8>, FileError> {
        let damaged = page_error(number);
        if number < 2 || number >= self.page_count {
            return Err(damaged("there is no such page"));
        }
        let offset = number * self.page_bytes;
        let mut header = [0; PAGE_HEADER_BYTES];
        self.read(offset, &mut header)?;
        if u64_at(&header, PAGE_NUMBER_OFFSET) != number {
            return Err(damaged("page number mismatch"));
        }
        let bytes_max = match u16_at(&header, PAGE_KIND_OFFSET) {
            KIND_LEAF => BBOLT_LEAF_BYTES_MAX,
            KIND_BRANCH => BBOLT_BRANCH_BYTES_MAX,
            _ => return Err(damaged("it is neither a leaf nor a branch")),
        };
        let pages = 1 + u64::from(u32_at(&header, PAGE_OVERFLOW_OFFSET));
        let size_bytes = pages * self.page_bytes;
        if pages > self.page_count - number || size_bytes > bytes_max {
            return Err(damaged("it is too long"));
        }
        let size = usize::try_from(size_bytes).expect("pages are limited");
        let mut page = vec![0; size];
        self.read(offset, &mut page)?;
        Ok(page)
    }

    /// Reads bytes that lie within the pages.
    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let (mut window, size_bytes) = (self.window.borrow_mut(), into.len() as u64);
        let window_bytes = window.bytes.len() as u64;
        if offset < window.offset || offset + size_bytes > window.offset + window_bytes {
            if size_bytes > WINDOW_BYTES_MAX {
                return self.source.read_at(offset, into);
            }
            let is_sequential = (window.offset..=window.offset + window_bytes).contains(&offset);
            let ahead = if is_sequential {
                WINDOW_BYTES_MAX.min(4 * window_bytes)
            } else {
                0
            };
            let length = ahead
                .max(self.page_bytes)
                .max(size_bytes)
                .min(self.page_count * self.page_bytes - offset);
            let mut bytes = std::mem::take(&mut window.bytes);
            bytes.resize(length as usize, 0);
            self.source.read_at(offset, &mut bytes)?;
            *window = Window { offset, bytes };
        }
        into.copy_from_slice(&window.bytes[(offset - window.offset) as usize..][..into.len()]);
        Ok(())
    }
}

impl<'w, E: From<FileError>> Walk<'w, E> {
    fn new(pages_left: u64, each: &'w mut dyn FnMut(Item<'_>) -> Result<(), E>) -> Walk<'w, E> {
        Walk {
            pages_left,
            last_key: None,
            each,
        }
    }

    /// Shows the elements of a leaf.
    fn leaf(&mut self, number: u64, page: &[u8]) -> Result<(), E> {
        let damaged = page_error(number);
        let mut last_key = self.last_key.as_deref();
        for at in 0..u16_at(page, PAGE_COUNT_OFFSET) {
            let element =
                element(page, at).ok_or(damaged("an element extends past the end of the page"))?;
            let begin = size_at(element, LEAF_POSITION_OFFSET);
            let middle = begin.saturating_add(size_at(element, LEAF_KEY_BYTES_OFFSET));
            let end = middle.saturating_add(size_at(element, LEAF_VALUE_BYTES_OFFSET));
            let parts = element.get(begin..middle).zip(element.get(middle..end));
            let (key, value) = parts.ok_or(damaged("a value extends past the end of the page"))?;
            if key.is_empty() || last_key.is_some_and(|last| last >= key) {
                return Err(damaged("its keys are out of order").into());
            }
            last_key = Some(key);
            (self.each)(Item {
                is_bucket: u32_at(element, LEAF_FLAGS_OFFSET) & FLAG_BUCKET != 0,
                key,
                value,
            })?;
        }
        self.last_key = last_key.map(<[u8]>::to_vec);
        Ok(())
    }
}

/// Returns the part of a page from an element on.
fn element(page: &[u8], at: u16) -> Option<&[u8]> {
    let element = page.get(PAGE_HEADER_BYTES + usize::from(at) * ELEMENT_BYTES..)?;
    (element.len() >= ELEMENT_BYTES).then_some(element)
}

/// Reads the meta page at an offset. None if it is none, or if the file ends before.
fn read_meta<R: ReadAt + ?Sized>(
    source: &R,
    offset: u64,
    size_bytes: u64,
) -> Result<Option<Meta>, FileError> {
    let begin = offset + PAGE_HEADER_BYTES as u64;
    if begin + META_BYTES as u64 > size_bytes {
        return Ok(None);
    }
    let mut bytes = [0; META_BYTES];
    source.read_at(begin, &mut bytes)?;
    let meta = Meta {
        page_bytes: u64::from(u32_at(&bytes, META_PAGE_BYTES_OFFSET)),
        page_count: u64_at(&bytes, META_PAGE_COUNT_OFFSET),
        root: u64_at(&bytes, META_ROOT_OFFSET),
        transaction: u64_at(&bytes, META_TRANSACTION_OFFSET),
    };
    let holds = u32_at(&bytes, META_MAGIC_OFFSET) == MAGIC
        && u32_at(&bytes, META_VERSION_OFFSET) == VERSION
        && u64_at(&bytes, META_CHECKSUM_OFFSET) == checksum(&bytes[..META_CHECKSUM_OFFSET])
        && meta.page_bytes.is_power_of_two()
        && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&meta.page_bytes);
    Ok(holds.then_some(meta))
}

fn page_error(page: u64) -> impl Fn(&'static str) -> FileError {
    move |fault| FileError::Page { page, fault }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::prng::Prng;

    use super::*;
    use crate::backup::bbolt::{PAGE_BYTES, Writer};

    type Bucket = Vec<(Vec<u8>, Vec<u8>)>;

    fn write(buckets: &[(&str, Bucket)]) -> Vec<u8> {
        let add = |writer: &mut Writer| {
            for (name, items) in buckets {
                writer.bucket(name);
                for (key, value) in items {
                    writer.add(key, value.len(), |into| into.extend_from_slice(value));
                }
            }
            writer.finish()
        };
        let layout = add(&mut Writer::measure());
        let mut writer = Writer::write(layout);
        assert_eq!(add(&mut writer), layout);
        let file = std::mem::take(writer.output());
        assert_eq!(file.len() as u64, layout.size_bytes());
        file
    }

    fn read(file: &[u8], name: &str) -> Result<Option<Bucket>, FileError> {
        let mut items = Vec::new();
        let mut each = |key: &[u8], value: &[u8]| -> Result<(), FileError> {
            items.push((key.to_vec(), value.to_vec()));
            Ok(())
        };
        let found = File::open(file, file.len() as u64)?.bucket(name, &mut each)?;
        Ok(found.then_some(items))
    }

    fn items(count: u32, value_bytes: impl Fn(u32) -> usize) -> Bucket {
        let item = |number: u32| {
            let value = vec![number as u8; value_bytes(number)];
            (number.to_be_bytes().to_vec(), value)
        };
        (0..count).map(item).collect()
    }

    /// Goal: the format is bbolt's, byte for byte: a file that bbolt's own check accepts stays as it is.
    #[test]
    fn golden_bytes() {
        let file = write(&[
            ("empty", Vec::new()),
            ("key", items(3, |number| 2 * number as usize)),
        ]);
        let mut lines = String::new();
        for (line, at) in file.chunks(16).zip((0..).step_by(16)) {
            if line.iter().any(|&byte| byte != 0) {
                let hex: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
                lines += &format!("{at:05x}  {}\n", hex.join(" "));
            }
        }
        assert_eq!(lines, include_str!("bbolt-v2.golden"));
    }

    /// Goal: buckets of every size and depth, with values of many pages, are read back in their order.
    #[test]
    fn written_and_read() {
        let large = |number: u32| match number % 1_000 {
            7 => 100_000,
            _ => number as usize % 50,
        };
        let buckets = [
            ("a", items(0, large)),
            ("b", items(1, large)),
            ("c", items(200, large)),
            ("d", items(60_000, large)),
            (
                "d, long keys",
                (0..9).map(|byte| (vec![byte; 3_000], vec![byte])).collect(),
            ),
        ];
        let file = write(&buckets);
        for (name, items) in &buckets {
            let found = read(&file, name).expect("readable").expect("there");
            assert!(found == *items, "{name}");
        }
        assert!(read(&file, "e").expect("readable").is_none());
    }

    /// Goal: a file without its first page is read by its second one, and one that is cut off is refused.
    #[test]
    fn first_pages() {
        let content = items(9, |_| 9);
        let mut file = write(&[("key", content.clone())]);
        file[..PAGE_BYTES].fill(0);
        assert_eq!(read(&file, "key").expect("readable"), Some(content));
        let cut = read(&file[..file.len() - 1], "key");
        assert!(matches!(cut, Err(FileError::Cut { .. })), "{cut:?}");
        file[PAGE_BYTES + PAGE_HEADER_BYTES] ^= 1;
        let none = read(&file, "key");
        assert!(matches!(none, Err(FileError::NotOne)), "{none:?}");
    }

    /// Goal: damaged pages, and pages that name each other, are an error or a bucket; never a panic and never endless.
    #[test]
    fn hostile_files() {
        let good = write(&[("key", items(3_000, |number| number as usize % 90))]);
        let mut prng = Prng::from_seed(1);
        let begin = 2 * PAGE_BYTES as u64;
        let mut refused = 0;
        for _ in 0..1_000 {
            let mut bad = good.clone();
            for _ in 0..=prng.below(3) {
                let page = begin + prng.below((bad.len() as u64 - begin) / 4_096) * 4_096;
                // Headers and elements stand at the beginning of a page.
                let at = (page + prng.below(200)) as usize;
                match prng.below(3) {
                    0 => bad[at] = prng.next_u64() as u8,
                    1 => bad[at..at + 8].fill(0xff),
                    _ => {
                        let number = prng.below(90).to_le_bytes();
                        bad[at & !7..][..8].copy_from_slice(&number);
                    }
                }
            }
            refused += u32::from(read(&bad, "key").is_err());
        }
        assert!(refused > 250, "{refused}");
    }
}
