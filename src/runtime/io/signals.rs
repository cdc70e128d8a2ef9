//! Mails SIGTERM and SIGINT to the cores.
//!
//! Owns the thread that waits for signals, so that no core runs a signal handler. The first signal begins an orderly
//! shutdown. A second one ends the process at once.

use std::io;

use signal_hook::consts::signal::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::mailbox::Sender;

/// Exit code after a second signal. No acknowledged write is lost.
const EXIT_CODE_IMPATIENT: i32 = 130;

/// Cause of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM, from a supervisor.
    Terminate,
    /// SIGINT, from an operator's control-C.
    Interrupt,
    /// No signal: the member was removed from its cluster.
    Removed,
}

/// Mails each receiver the first SIGTERM or SIGINT, from a thread that lives as long as the process.
///
/// # Errors
/// The kernel refuses the handlers or the thread.
pub fn watch(receivers: Vec<Sender<Signal>>) -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            let mut asked = false;
            for number in signals.forever() {
                let signal = match number {
                    SIGINT => Signal::Interrupt,
                    _ => Signal::Terminate,
                };
                if asked {
                    tracing::warn!(?signal, "second signal, stopping at once");
                    std::process::exit(EXIT_CODE_IMPATIENT);
                }
                asked = true;
                tracing::info!(?signal, "stopping");
                for receiver in &receivers {
                    // A closed mailbox belongs to a core that has stopped already.
                    let _ = receiver.send(signal);
                }
            }
        })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{executor, mailbox};

    /// Goal: a signal wakes a core that sleeps.
    #[test]
    fn signal_is_mail() {
        let (sender, mut receiver) = mailbox::mailbox(1);
        watch(vec![sender]).expect("watching");
        std::thread::spawn(move || {
            let received = executor::run(async move {
                rustix::process::kill_process(
                    rustix::process::getpid(),
                    rustix::process::Signal::TERM,
                )
                .expect("sent");
                receiver.receive().await
            });
            assert_eq!(received.expect("a ring"), Some(Signal::Terminate));
        })
        .join()
        .expect("the test passes");
    }
}
