//! One line of progress for long commands, on standard error. Prints nothing unless that is a terminal.

use std::fmt::Write;
use std::sync::LazyLock;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressState, ProgressStyle};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// The line, which is blank between two calls of [`show`]. Other output must suspend it.
pub(crate) static LINE: LazyLock<ProgressBar> = LazyLock::new(|| {
    let line = ProgressBar::no_length();
    line.finish_and_clear();
    line
});

/// Runs `work`. Meanwhile shows `status` and the elapsed time.
pub(crate) fn show<T>(status: &str, work: impl FnOnce() -> T) -> T {
    draw("{msg} [{elapsed}]", status, work)
}

/// Like [`show`], with the bytes that the kernel has counted for this process.
pub(crate) fn show_io<T>(action: &str, work: impl FnOnce() -> T) -> T {
    draw("{msg}{io} [{elapsed}]", action, work)
}

/// Replaces the status while the work of [`show`] runs.
pub(crate) fn update(status: String) {
    LINE.set_message(status);
}

fn draw<T>(template: &str, status: &str, work: impl FnOnce() -> T) -> T {
    let style = ProgressStyle::with_template(template).expect("a valid template");
    LINE.set_style(style.with_key("io", write_io));
    LINE.set_message(status.to_owned());
    LINE.reset();
    if !LINE.is_hidden() {
        LINE.enable_steady_tick(REDRAW_INTERVAL);
    }
    let result = work();
    LINE.disable_steady_tick();
    LINE.finish_and_clear();
    result
}

fn write_io(_: &ProgressState, out: &mut dyn Write) {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let mib = |name| {
        let mut lines = counters.lines();
        lines.find_map(|line| Some(line.strip_prefix(name)?.parse::<u64>().ok()? >> 20))
    };
    if let Some((read, written)) = mib("rchar: ").zip(mib("wchar: ")) {
        let _ = write!(out, ": {read} MiB read, {written} MiB written");
    }
}
