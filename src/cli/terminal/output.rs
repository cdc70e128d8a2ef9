//! Standard output, error messages and exit codes of all commands but `ctl`, which follows etcdctl.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::OnceLock;

use kontiki_node::config::EXIT_SETTINGS;
use kontiki_runtime::io::systemd;

use crate::terminal::progress;

/// First error that has lost a part of the output.
static LOSS: OnceLock<io::Error> = OnceLock::new();

/// Value of `--write-out`.
#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(crate) enum WriteOut {
    Simple,
    Json,
}

/// Prints a value as one line of JSON.
pub(crate) fn print_json(value: &impl serde::Serialize) -> ExitCode {
    print(&(serde_json::to_string(value).expect("all keys are strings") + "\n"))
}

/// Prints a line.
macro_rules! say {
    ($($format:tt)*) => {{
        let _ = $crate::terminal::output::print(&(format!($($format)*) + "\n"));
    }};
}
pub(crate) use say;

/// Prints to standard output. After an error the work continues, and [`check_output`] reports it.
pub(crate) fn print(text: &str) -> ExitCode {
    if let Err(error) = progress::LINE.suspend(|| io::stdout().write_all(text.as_bytes()))
        // A reader such as `head` may close early.
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        LOSS.get_or_init(|| error);
    }
    ExitCode::SUCCESS
}

/// Returns the exit code of a command, or a failure if it has succeeded without its output.
pub(crate) fn check_output(code: ExitCode) -> ExitCode {
    match LOSS.get() {
        Some(error) if code == ExitCode::SUCCESS => fail(format!(
            "the command has ended, but cannot write the output: {error}"
        )),
        _ => code,
    }
}

/// Prints a line to standard error. Ignores errors: a full or closed log must not end a backup or a cut-over.
pub(crate) fn print_error(line: impl Display) {
    let _ = progress::LINE.suspend(|| writeln!(io::stderr(), "{line}"));
}

/// Reports an error on standard error and to systemd.
pub(crate) fn exit(code: u8, error: impl Display) -> ExitCode {
    let text = error.to_string();
    eprintln!("kontiki: {text}");
    systemd::report_failure(&text);
    ExitCode::from(code)
}

/// Reports an error of a well-formed command.
pub(crate) fn fail(error: impl Display) -> ExitCode {
    exit(EXIT_SETTINGS, error)
}

pub(crate) fn finish(outcome: Result<(), impl Display>) -> ExitCode {
    outcome.map_or_else(fail, |()| ExitCode::SUCCESS)
}

/// Prints the report of a command, or its error.
pub(crate) fn report(outcome: Result<String, impl Display>) -> ExitCode {
    outcome.map_or_else(fail, |text| print(&text))
}
