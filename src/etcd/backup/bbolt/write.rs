//! From sorted buckets to a file, in one go and with one page of each level in memory.
//!
//! The first pages name the root, which is written last. So the same content is added twice: to a writer that measures,
//! and then to one that writes.

use kontiki_engine::frame::fields::put;

use super::{
    BRANCH_KEY_BYTES_OFFSET, BRANCH_PAGE_OFFSET, BRANCH_POSITION_OFFSET, BUCKET_BYTES,
    ELEMENT_BYTES, FLAG_BUCKET, KIND_BRANCH, KIND_FREELIST, KIND_LEAF, KIND_META,
    LEAF_FLAGS_OFFSET, LEAF_KEY_BYTES_OFFSET, LEAF_POSITION_OFFSET, LEAF_VALUE_BYTES_OFFSET, MAGIC,
    META_BYTES, META_CHECKSUM_OFFSET, META_FREELIST_OFFSET, META_MAGIC_OFFSET,
    META_PAGE_BYTES_OFFSET, META_PAGE_COUNT_OFFSET, META_ROOT_OFFSET, META_TRANSACTION_OFFSET,
    META_VERSION_OFFSET, PAGE_BYTES, PAGE_COUNT_OFFSET, PAGE_HEADER_BYTES, PAGE_KIND_OFFSET,
    PAGE_NUMBER_OFFSET, PAGE_OVERFLOW_OFFSET, VERSION, checksum,
};

const FREELIST_PAGE: u64 = 2;
const FIRST_PAGE: u64 = 3;
/// Size from which a leaf takes nothing more, so no leaf of smaller values has twice this size. A value of this size has a leaf of its own.
const LARGE_BYTES: usize = 8 * PAGE_BYTES;
/// Part of a leaf that may stay unused. Otherwise it grows by further pages: values of 2.1 KB would fill half of each.
const UNUSED_DIVISOR: usize = 8;

/// Root and size of a file, known once its content was measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    page_count: u64,
}

impl Layout {
    /// Returns the size of the file.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.page_count * PAGE_BYTES as u64
    }
}

/// File being measured or written: [`Writer::bucket`] for each bucket in the order of the names, followed by
/// [`Writer::add`] for its keys in their order, then [`Writer::finish`].
pub struct Writer {
    is_measuring: bool,
    output: Vec<u8>,
    next_page: u64,
    /// The bucket to which keys are added.
    name: Option<Vec<u8>>,
    /// Its pages that may take more, from the leaf up.
    levels: Vec<Page>,
    /// Page with all buckets.
    root: Page,
}

/// Page that may take more elements.
#[derive(Default)]
struct Page {
    first_key: Vec<u8>,
    elements: Vec<Element>,
    /// Keys and values; empty while measuring.
    data: Vec<u8>,
    data_bytes: usize,
    /// Whether its large value went straight to the output.
    is_written: bool,
}

struct Element {
    /// Offset of the key in the data.
    begin: usize,
    key_bytes: usize,
    content: Content,
}

enum Content {
    Value { bytes: usize },
    Bucket,
    Child(u64),
}

impl Page {
    fn size_bytes(&self) -> usize {
        PAGE_HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data_bytes
    }

    /// Returns whether a further element with this much data belongs into the next page.
    #[inline]
    fn is_full(&self, level: usize, data_bytes: usize) -> bool {
        let (size, added) = (self.size_bytes(), ELEMENT_BYTES + data_bytes);
        if level > 0 {
            // A branch takes two keys of any length, or the levels would never get narrower.
            return size + added > PAGE_BYTES && self.elements.len() > 1;
        }
        let unused = size.next_multiple_of(PAGE_BYTES) - size;
        let is_dense = unused < added && unused <= (size + unused) / UNUSED_DIVISOR;
        (is_dense || size.max(added) >= LARGE_BYTES) && !self.elements.is_empty()
    }

    /// Appends the page. `data` appends its keys and values.
    fn write(&self, number: u64, kind: u16, into: &mut Vec<u8>, data: impl FnOnce(&mut Vec<u8>)) {
        let (begin, pages) = (into.len(), self.size_bytes().div_ceil(PAGE_BYTES));
        let count = u16::try_from(self.elements.len()).expect("few elements fit into a page");
        let overflow = u32::try_from(pages - 1).expect("values are far smaller than 16 TiB");
        let mut header = [0; PAGE_HEADER_BYTES];
        put(&mut header, PAGE_NUMBER_OFFSET, &number.to_le_bytes());
        put(&mut header, PAGE_KIND_OFFSET, &kind.to_le_bytes());
        put(&mut header, PAGE_COUNT_OFFSET, &count.to_le_bytes());
        put(&mut header, PAGE_OVERFLOW_OFFSET, &overflow.to_le_bytes());
        into.reserve(pages * PAGE_BYTES);
        into.extend_from_slice(&header);
        for (element, after) in self.elements.iter().zip((1..=self.elements.len()).rev()) {
            into.extend_from_slice(&element.to_bytes(after * ELEMENT_BYTES + element.begin));
        }
        data(into);
        into.resize(begin + pages * PAGE_BYTES, 0);
    }

    /// Adds an element. Its value, if it has one, is appended to the data by the caller.
    #[inline]
    fn push(&mut self, key: &[u8], content: Content, is_measuring: bool) {
        if self.elements.is_empty() {
            self.first_key.clear();
            self.first_key.extend_from_slice(key);
        }
        let begin = self.data_bytes;
        self.data_bytes += key.len();
        self.data_bytes += match content {
            Content::Value { bytes } => bytes,
            Content::Bucket => BUCKET_BYTES,
            Content::Child(_) => 0,
        };
        if !is_measuring {
            self.data.extend_from_slice(key);
        }
        self.elements.push(Element {
            begin,
            key_bytes: key.len(),
            content,
        });
    }
}

impl Writer {
    /// Measures a file.
    #[must_use]
    pub fn measure() -> Writer {
        Writer {
            is_measuring: true,
            output: Vec::new(),
            next_page: FIRST_PAGE,
            name: None,
            levels: Vec::new(),
            root: Page::default(),
        }
    }

    /// Writes the file that was measured.
    #[must_use]
    pub fn write(layout: Layout) -> Writer {
        let mut writer = Writer {
            is_measuring: false,
            ..Writer::measure()
        };
        for transaction in 0..2 {
            let mut meta = [0; META_BYTES];
            put(&mut meta, META_MAGIC_OFFSET, &MAGIC.to_le_bytes());
            put(&mut meta, META_VERSION_OFFSET, &VERSION.to_le_bytes());
            let page_bytes = (PAGE_BYTES as u32).to_le_bytes();
            put(&mut meta, META_PAGE_BYTES_OFFSET, &page_bytes);
            put(&mut meta, META_ROOT_OFFSET, &layout.root.to_le_bytes());
            put(
                &mut meta,
                META_FREELIST_OFFSET,
                &FREELIST_PAGE.to_le_bytes(),
            );
            let page_count = layout.page_count.to_le_bytes();
            put(&mut meta, META_PAGE_COUNT_OFFSET, &page_count);
            put(
                &mut meta,
                META_TRANSACTION_OFFSET,
                &u64::to_le_bytes(transaction),
            );
            let checksum = checksum(&meta[..META_CHECKSUM_OFFSET]);
            put(&mut meta, META_CHECKSUM_OFFSET, &checksum.to_le_bytes());
            Page::default().write(transaction, KIND_META, &mut writer.output, |into| {
                into.extend_from_slice(&meta)
            });
        }
        Page::default().write(FREELIST_PAGE, KIND_FREELIST, &mut writer.output, |_| {});
        writer
    }

    /// Returns the bytes that are ready. The caller takes them away.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Begins the next bucket.
    pub fn bucket(&mut self, name: &str) {
        self.end_bucket();
        self.name = Some(name.as_bytes().to_vec());
        self.levels = vec![Page::default()];
    }

    /// Adds a key to the bucket. `value` appends `value_bytes`, and is not called while measuring.
    ///
    /// # Panics
    /// If it appends another number of bytes, or before the first bucket.
    pub fn add(&mut self, key: &[u8], value_bytes: usize, value: impl FnOnce(&mut Vec<u8>)) {
        self.make_room(0, key.len() + value_bytes);
        let leaf = &mut self.levels[0];
        leaf.push(
            key,
            Content::Value { bytes: value_bytes },
            self.is_measuring,
        );
        if self.is_measuring {
            return;
        }
        let value = |into: &mut Vec<u8>| {
            let begin = into.len();
            value(into);
            assert_eq!(into.len() - begin, value_bytes, "a value of another size");
        };
        if value_bytes < LARGE_BYTES {
            return value(&mut leaf.data);
        }
        // This leaf is complete, and the next to get a number.
        leaf.write(self.next_page, KIND_LEAF, &mut self.output, |into| {
            into.extend_from_slice(key);
            value(into);
        });
        leaf.is_written = true;
    }

    /// Ends the file. A writer returns the layout that was measured if it got the same content.
    pub fn finish(&mut self) -> Layout {
        self.end_bucket();
        let root = std::mem::take(&mut self.root);
        let root = self.write_page(KIND_LEAF, &root);
        Layout {
            root,
            page_count: self.next_page,
        }
    }

    /// Writes the page of a level if it cannot take an element with this much data.
    #[inline]
    fn make_room(&mut self, level: usize, data_bytes: usize) {
        if self.levels.len() == level {
            self.levels.push(Page::default());
        }
        if self.levels[level].is_full(level, data_bytes) {
            self.close(level, false);
        }
    }

    /// Writes the page of a level, and adds it to the branch above. The last page joins even a full branch: bbolt panics
    /// when it rebalances the only child of a branch.
    fn close(&mut self, level: usize, is_last: bool) {
        let mut page = std::mem::take(&mut self.levels[level]);
        let number = self.write_page(kind_of(level), &page);
        if !is_last {
            self.make_room(level + 1, page.first_key.len());
        }
        let child = Content::Child(number);
        self.levels[level + 1].push(&page.first_key, child, self.is_measuring);
        // The next page reuses the memory.
        page.elements.clear();
        page.data.clear();
        (page.data_bytes, page.is_written) = (0, false);
        self.levels[level] = page;
    }

    fn end_bucket(&mut self) {
        let Some(name) = self.name.take() else {
            return;
        };
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.close(level, true);
            level += 1;
        }
        let top = std::mem::take(&mut self.levels[level]);
        let root = self.write_page(kind_of(level), &top);
        self.root.push(&name, Content::Bucket, self.is_measuring);
        if !self.is_measuring {
            self.root.data.extend_from_slice(&root.to_le_bytes());
            self.root.data.extend_from_slice(&[0; 8]);
        }
    }

    /// Gives a page its number, and writes it.
    fn write_page(&mut self, kind: u16, page: &Page) -> u64 {
        let number = self.next_page;
        self.next_page += page.size_bytes().div_ceil(PAGE_BYTES) as u64;
        if !self.is_measuring && !page.is_written {
            page.write(number, kind, &mut self.output, |into| {
                into.extend_from_slice(&page.data);
            });
        }
        number
    }
}

impl Element {
    fn to_bytes(&self, position: usize) -> [u8; ELEMENT_BYTES] {
        let size = |size: usize| {
            let size = u32::try_from(size).expect("keys and values are far smaller than 4 GiB");
            size.to_le_bytes()
        };
        let mut bytes = [0; ELEMENT_BYTES];
        let (flags, value_bytes) = match self.content {
            Content::Child(page) => {
                put(&mut bytes, BRANCH_POSITION_OFFSET, &size(position));
                put(&mut bytes, BRANCH_KEY_BYTES_OFFSET, &size(self.key_bytes));
                put(&mut bytes, BRANCH_PAGE_OFFSET, &page.to_le_bytes());
                return bytes;
            }
            Content::Value { bytes } => (0, bytes),
            Content::Bucket => (FLAG_BUCKET, BUCKET_BYTES),
        };
        put(&mut bytes, LEAF_FLAGS_OFFSET, &flags.to_le_bytes());
        put(&mut bytes, LEAF_POSITION_OFFSET, &size(position));
        put(&mut bytes, LEAF_KEY_BYTES_OFFSET, &size(self.key_bytes));
        put(&mut bytes, LEAF_VALUE_BYTES_OFFSET, &size(value_bytes));
        bytes
    }
}

fn kind_of(level: usize) -> u16 {
    if level == 0 { KIND_LEAF } else { KIND_BRANCH }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: each branch has two children or more, whatever the number of leaves.
    #[test]
    fn no_branch_has_one_child() {
        // A branch holds three of these keys, and a leaf one.
        let fill = |writer: &mut Writer, count: u8| {
            writer.bucket("key");
            for number in 0..count {
                writer.add(&[number; 1_200], 2_800, |into| into.extend([0; 2_800]));
            }
            writer.finish()
        };
        for count in 2..45 {
            let mut writer = Writer::write(fill(&mut Writer::measure(), count));
            fill(&mut writer, count);
            let mut rest = &writer.output[..];
            while !rest.is_empty() {
                let number = |at: usize| u16::from_le_bytes([rest[at], rest[at + 1]]);
                let is_branch = number(PAGE_KIND_OFFSET) == KIND_BRANCH;
                assert!(
                    !is_branch || number(PAGE_COUNT_OFFSET) > 1,
                    "{count} leaves"
                );
                rest = &rest[(1 + usize::from(number(PAGE_OVERFLOW_OFFSET))) * PAGE_BYTES..];
            }
        }
    }
}
