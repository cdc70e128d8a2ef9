//! The text of files that people write, as their editors save it.

/// The first line that is not text. Shows none of the content, which may be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {0} is not UTF-8: save the file as UTF-8")]
pub struct NotText(usize);

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes all leading marks. Rejects zero bytes, where YAML would end.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let is_invalid =
        |letter| letter == '\0' || is_malformed && letter == char::REPLACEMENT_CHARACTER;
    match text.split('\n').position(|line| line.contains(is_invalid)) {
        Some(index) => Err(NotText(index + 1)),
        None => Ok(text.trim_start_matches('\u{feff}').to_owned()),
    }
}
