//! Standard input and output, passwords without echo, and the signals that end a command.

pub(crate) mod failure;
pub(crate) mod output;
pub(crate) mod progress;

use std::io::{self, BufRead as _, Read, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use signal_hook::consts::{SIGINT, SIGTERM};

use self::failure::{EXIT_INPUT, Failure, Outcome};

/// Longest value or line of the standard input.
const INPUT_BYTES_MAX: u64 = 1 << 30;
/// Exit code that shells show after SIGPIPE.
const EXIT_BROKEN_PIPE: u8 = 141;

/// Record of SIGINT and SIGTERM, for commands that clean up before they end.
#[derive(Default)]
pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    pub(crate) fn catch() -> Outcome<Interrupt> {
        let flag = Arc::default();
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&flag)).map_err(Failure::error)?;
        }
        Ok(Interrupt(flag))
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

pub(crate) fn print(text: impl AsRef<[u8]>) -> Outcome {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref())
        .and_then(|()| out.flush())
        .map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::Silent(EXIT_BROKEN_PIPE),
            _ => Failure::error(format!("cannot write the output: {error}")),
        })
}

pub(crate) fn print_line(text: impl AsRef<[u8]>) -> Outcome {
    print([text.as_ref(), b"\n"].concat())
}

pub(crate) fn read_all() -> Outcome<Vec<u8>> {
    let input = read_at_most(io::stdin(), INPUT_BYTES_MAX).map_err(Failure::error)?;
    input.ok_or_else(|| Failure::error(format!("the input is larger than {INPUT_BYTES_MAX} bytes")))
}

/// Reads `input` to its end. Returns none if it exceeds `bytes_max`.
pub(crate) fn read_at_most(input: impl Read, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    input.take(bytes_max + 1).read_to_end(&mut bytes)?;
    Ok((bytes.len() as u64 <= bytes_max).then_some(bytes))
}

/// Returns a whole line without the blanks around it. The end of the input is an error.
pub(crate) fn read_line() -> Outcome<Vec<u8>> {
    let line = read_until_newline()?;
    if !line.ends_with(b"\n") {
        return Err(Failure::new(EXIT_INPUT, "EOF"));
    }
    Ok(str::from_utf8(&line)
        .map_or(line.trim_ascii(), |text| text.trim().as_bytes())
        .to_vec())
}

pub(crate) fn ask_password(prompt: &str) -> Outcome<String> {
    set_echo(false)?;
    let line = print(prompt).and_then(|()| read_password_line());
    set_echo(true)?;
    print("\n")?;
    Ok(line?.trim_end_matches(['\r', '\n']).to_owned())
}

/// Returns a line with its line break, or the rest of the input.
pub(crate) fn read_password_line() -> Outcome<String> {
    String::from_utf8(read_until_newline()?).map_err(|_| {
        Failure::new(
            EXIT_INPUT,
            "the password is not UTF-8: convert it, or change the encoding of the terminal",
        )
    })
}

fn read_until_newline() -> Outcome<Vec<u8>> {
    let mut line = Vec::new();
    io::stdin()
        .lock()
        .take(INPUT_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .map_err(|error| Failure::new(EXIT_INPUT, error))?;
    Ok(line)
}

/// Does nothing unless the input is a terminal.
fn set_echo(is_on: bool) -> Outcome {
    let Ok(mut modes) = tcgetattr(io::stdin()) else {
        return Ok(());
    };
    modes.local_modes.set(LocalModes::ECHO, is_on);
    tcsetattr(io::stdin(), OptionalActions::Now, &modes).map_err(|error| {
        Failure::error(format!(
            "cannot hide the password: {error}; use a flag or a pipe"
        ))
    })
}
