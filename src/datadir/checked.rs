//! Small text files with a checksum: a JSON object on the first line, its CRC-32C on the second. They are read and
//! replaced as a whole. This module does not know the fields.

use kontiki_engine::base::checksum::crc32c;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Reason why a file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckedError {
    /// The text has another form, or its checksum is wrong.
    Damaged(&'static str),
    /// A newer version wrote the file, in this format.
    Newer(u32),
}

/// Format version, parsed first to tell a newer file from a damaged one.
#[derive(Deserialize)]
struct FormatOnly {
    format: u32,
}

/// Formats `line` and its checksum.
pub(super) fn render(line: &impl Serialize) -> Vec<u8> {
    let mut text = serde_json::to_string(line).expect("text and numbers always encode");
    let checksum = crc32c(text.as_bytes());
    text.push_str(&format!("\n{checksum:08x}\n"));
    text.into_bytes()
}

/// Parses both lines. Refuses a format above `newest`.
pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8], newest: u32) -> Result<T, CheckedError> {
    let damaged = CheckedError::Damaged;
    if bytes.is_empty() {
        return Err(damaged("it is empty or unreadable"));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| damaged("it is not text"))?;
    let (line, checksum) = text
        .strip_suffix('\n')
        .and_then(|text| text.split_once('\n'))
        .ok_or_else(|| damaged("it does not have two lines"))?;
    if checksum != format!("{:08x}", crc32c(line.as_bytes())) {
        return Err(damaged("the checksum does not match"));
    }
    let FormatOnly { format } =
        serde_json::from_str(line).map_err(|_| damaged("it has no format version"))?;
    if format > newest {
        return Err(CheckedError::Newer(format));
    }
    serde_json::from_str(line).map_err(|_| damaged("a field is missing"))
}
