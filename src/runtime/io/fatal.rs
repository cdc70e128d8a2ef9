//! End of a process that must not go on.
//!
//! Ends the member after a failed sync, a stuck core or a panic. The message is written to standard
//! error directly, because log lines go through another thread. No data is retried or flushed, and no destructor runs:
//! every acknowledged write is on disk already.

use std::fmt::Display;
use std::io::Write;

/// The exit code of a member that failed while it ran. Refusals to start exit with 1, refused flags
/// with 2; supervisors that restart on failure treat all three alike.
pub const EXIT_CODE_FATAL: i32 = 3;

/// The exit code of a member that was removed from its cluster: no restart helps.
pub const EXIT_CODE_REMOVED: i32 = 4;

/// Target of the last log line of a process. The line gets the level `fatal`, and its caller waits up to about a second
/// until it is written.
pub const FATAL_TARGET: &str = "kontiki::fatal";

/// Reports `message` and ends the process. Works on any thread.
pub fn fatal(message: impl Display) -> ! {
    fatal_with(EXIT_CODE_FATAL, message)
}

/// Does the same as [`fatal`] with another exit code.
pub fn fatal_with(code: i32, message: impl Display) -> ! {
    tracing::error!(target: FATAL_TARGET, "{message}");
    write_stderr(&format!("kontiki: fatal: {message}\n"));
    std::process::exit(code);
}

/// Makes every panic end the process. Otherwise a panic would stop the work of one core only, and the member would seem
/// to live.
pub fn install_panic_hook() {
    std::panic::set_hook(Box::new(|info| {
        let backtrace = std::backtrace::Backtrace::force_capture();
        write_stderr(&format!("kontiki: {info}\n{backtrace}\n"));
        std::process::abort();
    }));
}

/// Writes once, without a buffer. An error cannot be reported anywhere.
fn write_stderr(text: &str) {
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}
