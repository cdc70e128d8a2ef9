//! Texts in quotes as Go writes and reads them, and the words of a line for `txn` and `watch --interactive`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

/// Characters, and the letters that stand for them after a backslash.
const ESCAPES: [(char, char); 9] = [
    ('\x07', 'a'),
    ('\x08', 'b'),
    ('\x0c', 'f'),
    ('\n', 'n'),
    ('\r', 'r'),
    ('\t', 't'),
    ('\x0b', 'v'),
    ('\\', '\\'),
    ('"', '"'),
];

pub(super) fn quote(bytes: impl AsRef<[u8]>) -> String {
    let mut text = String::from('"');
    for chunk in bytes.as_ref().utf8_chunks() {
        for letter in chunk.valid().chars() {
            match (
                ESCAPES.iter().find(|(plain, _)| *plain == letter),
                u32::from(letter),
            ) {
                (Some((_, escape)), _) => text.extend(['\\', *escape]),
                _ if is_printable(letter) => text.push(letter),
                (_, code @ ..0x80) => text += &format!("\\x{code:02x}"),
                (_, code @ ..0x1_0000) => text += &format!("\\u{code:04x}"),
                (_, code) => text += &format!("\\U{code:08x}"),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text + "\""
}

/// Escapes the characters of a name that a terminal would obey or hide. Leaves all others, also quotes and backslashes.
pub(super) fn visible(text: &str) -> String {
    let mut shown = String::new();
    for letter in text.chars() {
        if is_printable(letter) {
            shown.push(letter);
        } else {
            let quoted = quote(letter.to_string());
            shown += quoted.trim_matches('"');
        }
    }
    shown
}

/// Like [`visible`] for a key. Leaves bytes that are not UTF-8, and the zero byte, which is the lowest key and which
/// terminals ignore.
pub(super) fn visible_bytes(bytes: &[u8]) -> Vec<u8> {
    let mut shown = Vec::new();
    for chunk in bytes.utf8_chunks() {
        let parts: Vec<_> = chunk.valid().split('\0').map(visible).collect();
        shown.extend(parts.join("\0").bytes());
        shown.extend(chunk.invalid());
    }
    shown
}

/// Reads the quoted text at the begin of `text`. Returns it and the rest.
pub(super) fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut rest = text.trim_ascii_start().strip_prefix(b"\"")?;
    let mut bytes = Vec::new();
    loop {
        match rest.split_off_first()? {
            b'"' => return Some((bytes, rest)),
            b'\\' => rest = unescape(rest, &mut bytes)?,
            plain => bytes.push(*plain),
        }
    }
}

/// Splits a line at ASCII blanks outside of quotes. Returns `None` for an open quote or an unknown escape.
pub(super) fn words(line: &[u8]) -> Option<Vec<OsString>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.first() {
        let literal = |(word, after): (&[u8], _)| (word.to_vec(), after);
        let (word, after) = match first {
            b'"' => unquote(rest)?,
            b'\'' => literal(split_once(&rest[1..], |byte| *byte == b'\'')?),
            _ => literal(split_once(rest, u8::is_ascii_whitespace).unwrap_or((rest, &[]))),
        };
        words.push(OsString::from_vec(word));
        rest = after.trim_ascii_start();
    }
    Some(words)
}

/// Returns the bytes before and after the first separator.
pub(super) fn split_once(text: &[u8], is_separator: fn(&u8) -> bool) -> Option<(&[u8], &[u8])> {
    let index = text.iter().position(is_separator)?;
    Some((&text[..index], &text[index + 1..]))
}

/// Appends the meaning of the text after a backslash. Returns the rest.
fn unescape<'a>(text: &'a [u8], into: &mut Vec<u8>) -> Option<&'a [u8]> {
    let kind = char::from(*text.first()?);
    if let Some((plain, _)) = ESCAPES.iter().find(|(_, escape)| *escape == kind) {
        into.push(*plain as u8);
        return text.get(1..);
    }
    let (digits, radix) = match kind {
        'x' => (1..3, 16),
        'u' => (1..5, 16),
        'U' => (1..9, 16),
        _ => (0..3, 8),
    };
    let code = u32::from_str_radix(str::from_utf8(text.get(digits.clone())?).ok()?, radix).ok()?;
    match kind {
        'u' | 'U' => into.extend(char::from_u32(code)?.to_string().bytes()),
        _ => into.push(code.try_into().ok()?),
    }
    text.get(digits.end..)
}

fn is_printable(letter: char) -> bool {
    if letter.is_ascii() {
        return !letter.is_ascii_control();
    }
    // After the first character of a text, Rust escapes the same classes as Go.
    format!(" {letter}").escape_debug().count() == 2
}

/// Returns a name, in quotes if it has blanks or needs escapes.
pub(super) fn quote_if_needed(name: &[u8]) -> String {
    let quoted = quote(name);
    match &quoted[1..quoted.len() - 1] {
        bare if bare.as_bytes() == name && !bare.contains(' ') => bare.to_owned(),
        _ => quoted,
    }
}
