//! Lines of output, with keys and values that a terminal does not obey.

use std::fmt::{Display, Write as _};
use std::io::{self, IsTerminal as _};

use crate::terminal::failure::Outcome;
use crate::terminal::{self, progress};

/// Output that is collected for one write, unless it goes to a terminal.
const BUFFER_BYTES: usize = 64 << 10;

/// Standard output, beside the line of progress.
pub(super) struct Lines {
    text: String,
    buffer_bytes: usize,
    is_hex: bool,
}

impl Lines {
    pub(super) fn new(is_hex: bool) -> Lines {
        let is_terminal = io::stdout().is_terminal();
        Lines {
            text: String::new(),
            buffer_bytes: if is_terminal { 0 } else { BUFFER_BYTES },
            is_hex,
        }
    }

    /// Returns a key as a line shows it.
    pub(super) fn key(&self, key: &[u8]) -> String {
        match self.is_hex {
            true => key.iter().map(|byte| format!("\\x{byte:02x}")).collect(),
            false => escaped(key),
        }
    }

    pub(super) fn push(&mut self, line: impl Display) -> Outcome {
        writeln!(self.text, "{line}").expect("writes to memory succeed");
        match self.text.len() < self.buffer_bytes {
            true => Ok(()),
            false => self.flush(),
        }
    }

    pub(super) fn flush(&mut self) -> Outcome {
        progress::LINE.suspend(|| terminal::print(std::mem::take(&mut self.text)))
    }
}

/// Escapes a key or other bytes, so that no two of them look alike.
pub(super) fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += &visible(&chunk.valid().replace('\\', r"\\"));
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Escapes the characters that a terminal would obey or hide.
pub(super) fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_ascii() {
            match letter.is_ascii_control() {
                true => shown.extend((letter as u8).escape_ascii().map(char::from)),
                false => shown.push(letter),
            }
        } else {
            // After a first character, Rust leaves the combining marks that many scripts need.
            shown.extend(format!(" {letter}").escape_debug().skip(1));
        }
    }
    shown
}

pub(super) fn size(bytes: usize) -> String {
    kontiki_client::advice::findings::size(bytes.try_into().unwrap_or(i64::MAX))
}

/// Returns a number with its noun, such as `1 key` or `2 keys`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
