//! Runs a command as in a default container: `io_uring_setup` fails with EPERM.
//!
//! ```text
//! cargo run --example without-io-uring -- cargo test
//! ```

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

fn main() -> io::Result<()> {
    let mut words = std::env::args_os().skip(1);
    let usage = || io::Error::other("usage: without-io-uring COMMAND [ARGUMENT...]");
    let program = words.next().ok_or_else(usage)?;
    kontiki_harness::sandbox::refuse(libc::SYS_io_uring_setup, libc::EPERM)?;
    Err(Command::new(program).args(words).exec())
}
