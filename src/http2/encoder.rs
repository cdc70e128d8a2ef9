//! Encoder of HPACK (RFC 7541) for the few heads that a program sends again and again.
//!
//! A field that repeats enters the peer's table once, and then needs one byte. Nothing ever leaves the table: once it is
//! full, further fields are sent as text.

use super::table::{ENTRY_BYTES, FIXED, TABLE_BYTES};

/// Field to send.
#[derive(Clone, Copy, Debug)]
pub struct Field<'a> {
    pub name: &'a str,
    pub value: &'a [u8],
    /// Set if the same field will often be sent again.
    pub repeats: bool,
}

/// Fields to send, pseudo-fields first.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    pub fields: &'a [Field<'a>],
    /// Number of a head that is always the same on this connection, below [`Head::NUMBERS`].
    pub number: Option<usize>,
}

impl Head<'_> {
    /// Numbers that heads can have.
    pub const NUMBERS: usize = 32;
}

/// State of a connection's sent fields.
#[derive(Debug)]
pub(crate) struct Encoder {
    /// Content of the peer's table, oldest first.
    entries: Vec<(Box<str>, Box<[u8]>)>,
    bytes: usize,
    bytes_max: usize,
    /// Set if the next block must begin with the new size of the table.
    resized: bool,
    /// Blocks of numbered heads, if all their fields are in the table.
    ready: Vec<Vec<u8>>,
}

impl Encoder {
    pub(crate) fn new() -> Encoder {
        Encoder {
            entries: Vec::new(),
            bytes: 0,
            bytes_max: TABLE_BYTES,
            resized: false,
            ready: Vec::new(),
        }
    }

    /// Handles the peer's limit for the table. Begins with an empty one if the size changes.
    pub(crate) fn limit_table(&mut self, bytes_max: usize) {
        let bytes_max = bytes_max.min(TABLE_BYTES);
        if bytes_max != self.bytes_max {
            self.bytes_max = bytes_max;
            self.bytes = 0;
            self.resized = true;
            self.entries.clear();
            self.ready.clear();
        }
    }

    /// Appends the block of a head.
    pub(crate) fn encode(&mut self, head: &Head<'_>, out: &mut Vec<u8>) {
        if let Some(ready) = head.number.and_then(|number| self.ready.get(number))
            && !ready.is_empty()
        {
            out.extend_from_slice(ready);
            return;
        }
        let start = out.len();
        let entries_before = self.entries.len();
        let resized = std::mem::take(&mut self.resized);
        if resized {
            // Empties the peer's table before it gets its new size.
            out.push(0x20);
            put_integer(out, 0x20, 5, self.bytes_max);
        }
        for field in head.fields {
            self.put_field(field, out);
        }
        if self.entries.len() != entries_before {
            // New entries shift the indexes of older ones.
            self.ready.clear();
        } else if let Some(number) = head.number
            && !resized
        {
            debug_assert!(number < Head::NUMBERS, "heads have small numbers");
            if self.ready.len() <= number {
                self.ready.resize(number + 1, Vec::new());
            }
            self.ready[number] = out[start..].to_vec();
        }
    }

    fn put_field(&mut self, field: &Field<'_>, out: &mut Vec<u8>) {
        let is_field =
            |entry: &(&str, &str)| entry.0 == field.name && entry.1.as_bytes() == field.value;
        if let Some(place) = FIXED.iter().position(is_field) {
            return put_integer(out, 0x80, 7, place + 1);
        }
        let is_entry =
            |entry: &(Box<str>, Box<[u8]>)| *entry.0 == *field.name && *entry.1 == *field.value;
        if let Some(place) = self.entries.iter().rev().position(is_entry) {
            return put_integer(out, 0x80, 7, FIXED.len() + 1 + place);
        }
        let bytes = field.name.len() + field.value.len() + ENTRY_BYTES;
        let is_kept = field.repeats && self.bytes + bytes <= self.bytes_max;
        let (form, prefix_bits) = if is_kept { (0x40, 6) } else { (0, 4) };
        match FIXED.iter().position(|entry| entry.0 == field.name) {
            Some(place) => put_integer(out, form, prefix_bits, place + 1),
            None => {
                out.push(form);
                put_string(out, field.name.as_bytes());
            }
        }
        put_string(out, field.value);
        if is_kept {
            self.bytes += bytes;
            self.entries.push((field.name.into(), field.value.into()));
        }
    }
}

fn put_integer(out: &mut Vec<u8>, form: u8, prefix_bits: u8, value: usize) {
    let prefix_max = (1_usize << prefix_bits) - 1;
    if value < prefix_max {
        out.push(form | value as u8);
        return;
    }
    out.push(form | prefix_max as u8);
    let mut rest = value - prefix_max;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    put_integer(out, 0, 7, text.len());
    out.extend_from_slice(text);
}
