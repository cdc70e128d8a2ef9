//! Files that hold one setting and may change while the member runs, as the keys of a ConfigMap or a Secret do.
//!
//! Reads block, so no core may make them. An error never has the content of the file.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use kontiki_host::permission;
use kontiki_host::text::decode;

use crate::config::REPLICAS_MAX;

/// Bytes that are read of a file. Every valid value is shorter.
const FILE_BYTES_MAX: u64 = 256;
/// bcrypt ignores further bytes.
const PASSWORD_BYTES_MAX: usize = 72;

/// The file of a flag has no valid value.
#[derive(Debug, thiserror::Error)]
pub enum SettingFileError {
    #[error("--{flag}: cannot read {}: {source}", path.display())]
    Unreadable {
        flag: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("--replicas-file: {} must hold one number from 1 to {REPLICAS_MAX}, in UTF-8", .0.display())]
    Replicas(PathBuf),
    #[error("--{flag}: {} must hold one line of 1 to {PASSWORD_BYTES_MAX} bytes, in UTF-8", path.display())]
    Password { flag: &'static str, path: PathBuf },
}

/// Reads the wanted number of members.
pub(super) fn replicas(path: &Path) -> Result<usize, SettingFileError> {
    parse_replicas(&read("replicas-file", path)?)
        .ok_or_else(|| SettingFileError::Replicas(path.to_owned()))
}

/// Reads the password of the user root.
pub fn password(path: &Path) -> Result<String, SettingFileError> {
    password_of("root-password-file", path)
}

/// Reads the password in the file of a flag.
pub(super) fn password_of(flag: &'static str, path: &Path) -> Result<String, SettingFileError> {
    let bytes = read(flag, path)?;
    parse_password(&bytes).ok_or_else(|| SettingFileError::Password {
        flag,
        path: path.to_owned(),
    })
}

fn read(flag: &'static str, path: &Path) -> Result<Vec<u8>, SettingFileError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|source| SettingFileError::Unreadable {
            flag,
            path: path.to_owned(),
            source: permission::explain(path, source),
        })?;
    Ok(bytes)
}

fn parse_replicas(bytes: &[u8]) -> Option<usize> {
    let replicas = line(bytes)?.trim().parse().ok()?;
    (1..=REPLICAS_MAX).contains(&replicas).then_some(replicas)
}

fn parse_password(bytes: &[u8]) -> Option<String> {
    line(bytes).filter(|line| {
        (1..=PASSWORD_BYTES_MAX).contains(&line.len()) && !line.contains(['\r', '\n'])
    })
}

/// Returns the text without the final line breaks that editors add.
fn line(bytes: &[u8]) -> Option<String> {
    let is_whole = (bytes.len() as u64) < FILE_BYTES_MAX;
    let text = decode(bytes).ok().filter(|_| is_whole)?;
    Some(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a number is read as editors save it, and nothing else is taken for a number.
    #[test]
    fn parses_replicas() {
        for valid in ["3", "3\n", "\u{feff} 3 \r\n\r\n"] {
            assert_eq!(parse_replicas(valid.as_bytes()), Some(3), "{valid:?}");
        }
        let cut = format!("3{}5", " ".repeat(300));
        for invalid in ["", "0", "10", "-1", "3.0", "3\n5", "3\0", &cut[..256]] {
            assert_eq!(parse_replicas(invalid.as_bytes()), None, "{invalid:?}");
        }
    }

    /// Goal: a password keeps its spaces, and is never empty or silently shortened.
    #[test]
    fn parses_passwords() {
        assert_eq!(parse_password(b" a b ").as_deref(), Some(" a b "));
        for bytes in [
            "\u{feff}\u{feff}\u{e9}\r\n".as_bytes(),
            b"\xff\xfe\xe9\0\r\0\n\0",
        ] {
            assert_eq!(parse_password(bytes).as_deref(), Some("\u{e9}"));
        }
        assert!(parse_password(&[b'a'; 72]).is_some());
        for invalid in [&b""[..], b"\n", b"a\nb", b"a\0b\0", b"\xff", &[b'a'; 73]] {
            assert_eq!(parse_password(invalid), None, "{invalid:?}");
        }
    }
}
