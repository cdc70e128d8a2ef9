//! Quoting of words in the commands that a shell runs.

use std::path::Path;

/// Makes a text one word of a shell. A text without special characters stays as it is.
pub fn quote(text: &str) -> String {
    join([text])
}

/// Returns a command line with these words. A shell drops zero bytes.
pub fn join(words: impl IntoIterator<Item: AsRef<str>>) -> String {
    let words = Vec::from_iter(words);
    let quoter = shlex::Quoter::new().allow_nul(true);
    let line = quoter.join(words.iter().map(AsRef::as_ref));
    line.expect("only a zero byte is an error")
}

/// Like [`quote`]. A path that is not UTF-8 gets the escapes of bash, so that people can copy it from a terminal.
pub fn quote_path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref().as_os_str();
    let escaped = || format!("$'{}'", path.as_encoded_bytes().escape_ascii());
    path.to_str().map_or_else(escaped, quote)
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
        for bytes in [&b""[..], b"/a'b $c", b"~\"`a`\\!\n*", b"/caf\xe9e'\\ $c"] {
            let line = format!("printf %s {}", quote_path(OsStr::from_bytes(bytes)));
            let output = Command::new("bash").args(["-c", &line]).output();
            assert_eq!(output.expect("a shell").stdout, bytes);
        }
    }
}
