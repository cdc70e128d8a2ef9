//! Quoting of words in the commands that a shell runs.

use std::path::Path;

/// Makes a text one word of a shell.
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Like [`quote`], for a path, which need not be UTF-8.
pub fn quote_path(path: &Path) -> String {
    let bytes = path.as_os_str().as_encoded_bytes();
    path.to_str()
        .map_or_else(|| format!("$'{}'", bytes.escape_ascii()), quote)
}

/// Like [`quote_path`], but leaves a word without special characters as it is, so that people can read it.
pub fn quote_if_needed(word: impl AsRef<Path>) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:,=@+".contains(&byte);
    match word.as_ref().to_str() {
        Some(text) if !text.is_empty() && text.bytes().all(is_plain) => text.to_owned(),
        _ => quote_path(word.as_ref()),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::process::Command;

    use super::*;

    /// Goal: a shell reads the same bytes back.
    #[test]
    fn quoted_paths() {
        for bytes in [&b"/a'b $c"[..], b"/caf\xe9e'\\ $c"] {
            let line = format!(
                "printf %s {}",
                quote_path(OsStr::from_bytes(bytes).as_ref())
            );
            let output = Command::new("bash").args(["-c", &line]).output();
            assert_eq!(output.expect("a shell").stdout, bytes);
        }
    }
}
