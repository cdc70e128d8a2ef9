//! One line of progress for long commands, on standard error. Prints nothing unless that is a terminal.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_client::clock::Clock;

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// Moves the cursor to the first column, and erases the line.
const ERASE: &str = "\r\x1b[K";
/// Turn line wrapping off and on. A wrapped line could not be erased.
const WRAP: (&str, &str) = ("\x1b[?7l", "\x1b[?7h");

/// Whether the line is on the screen.
static IS_SHOWN: Mutex<bool> = Mutex::new(false);

/// Runs `work`. Meanwhile shows the current `status` and the elapsed time.
pub(crate) fn show<T>(status: impl Fn() -> String + Send, work: impl FnOnce() -> T) -> T {
    if !io::stderr().is_terminal() || std::env::var_os("TERM").is_some_and(|name| name == "dumb") {
        return work();
    }
    let (working, done) = sync_channel::<()>(0);
    let draw_until_done = move || {
        let clock = Clock::new();
        let start = clock.now();
        loop {
            let seconds = clock.now().since(start).as_secs();
            let line = format!("{}{} [{seconds}s]{}", WRAP.0, status(), WRAP.1);
            let mut is_shown = hide();
            *is_shown = io::stderr().write_all(line.as_bytes()).is_ok();
            drop(is_shown);
            if done.recv_timeout(REDRAW_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return drop(hide());
            }
        }
    };
    std::thread::scope(|scope| {
        let _working = working;
        scope.spawn(draw_until_done);
        work()
    })
}

/// Runs `work`, which reads and writes files. Meanwhile shows the bytes that the kernel has counted for this process.
pub(crate) fn show_io<T>(action: &str, work: impl FnOnce() -> T) -> T {
    let status = || {
        let counters = std::fs::read_to_string("/proc/self/io").ok()?;
        let count = |name| {
            let mut lines = counters.lines();
            lines.find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
        };
        let (read, written) = (count("rchar: ")? >> 20, count("wchar: ")? >> 20);
        Some(format!("{action}: {read} MiB read, {written} MiB written"))
    };
    show(|| status().unwrap_or_else(|| action.to_owned()), work)
}

/// Erases the line, so that other output can be printed. It is not drawn again until the guard is dropped.
pub(crate) fn hide() -> MutexGuard<'static, bool> {
    let mut is_shown = IS_SHOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if std::mem::take(&mut *is_shown) {
        let _ = io::stderr().write_all(ERASE.as_bytes());
    }
    is_shown
}
