//! Frame of the commands `preflight`, `deploy` and `tune`: command line, output and exit code.

use std::error::Error;
use std::process::ExitCode;

/// Prints a line. Ignores errors, because a reader such as `head` may close early.
macro_rules! say {
    ($($format:tt)*) => {{
        $crate::print(&(format!($($format)*) + "\n"));
    }};
}
pub(crate) use say;

/// Parses the words after `kontiki NAME` and runs the command. A wrong command line ends the process with exit code 2.
pub(crate) fn run<A: clap::Parser, E: Error>(
    name: &str,
    words: &[String],
    command: fn(A) -> Result<(), E>,
) -> ExitCode {
    let program = format!("kontiki {name}");
    match command(A::parse_from([&program].into_iter().chain(words))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => crate::fail(&error),
    }
}
