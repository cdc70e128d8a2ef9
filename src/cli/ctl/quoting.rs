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
pub(super) fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    let mut rest = text.trim_start().strip_prefix('"')?;
    let mut bytes = Vec::new();
    loop {
        let (plain, special) = rest.split_at(rest.find(['"', '\\'])?);
        bytes.extend(plain.bytes());
        if let Some(after) = special.strip_prefix('"') {
            return Some((bytes, after));
        }
        rest = unescape(&special[1..], &mut bytes)?;
    }
}

/// Splits a line at blanks outside of quotes. Returns `None` for an open quote or an unknown escape.
pub(super) fn words(line: &str) -> Option<Vec<OsString>> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let literal = |(word, after): (&str, _)| (word.as_bytes().to_vec(), after);
        let (word, after) = match first {
            '"' => unquote(rest)?,
            '\'' => literal(rest[1..].split_once('\'')?),
            _ => literal(rest.split_once(char::is_whitespace).unwrap_or((rest, ""))),
        };
        words.push(OsString::from_vec(word));
        rest = after.trim_start();
    }
    Some(words)
}

/// Appends the meaning of the text after a backslash. Returns the rest.
fn unescape<'a>(text: &'a str, into: &mut Vec<u8>) -> Option<&'a str> {
    let kind = text.chars().next()?;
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
    let code = u32::from_str_radix(text.get(digits.clone())?, radix).ok()?;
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
