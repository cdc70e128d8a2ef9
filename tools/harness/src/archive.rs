//! Archives of data directories. They are unpacked here because this crate is optimised in test builds.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// Unpacks a `.tar.xz` file into `directory`. Needs `tar`, but not `xz`.
pub fn unpack(archive: &Path, directory: &Path) -> io::Result<()> {
    let packed = std::fs::read(archive)?;
    let mut tar = Command::new("tar")
        .args(["--extract", "--file=-", "--directory"])
        .arg(directory)
        .stdin(Stdio::piped())
        .spawn()?;
    let mut input = tar.stdin.take().expect("stdin is piped");
    let decoded = lzma_rs::xz_decompress(&mut packed.as_slice(), &mut input);
    drop(input);
    let status = tar.wait()?;
    decoded.map_err(io::Error::other)?;
    match status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("tar: {status}"))),
    }
}
