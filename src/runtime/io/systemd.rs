//! Notifications to systemd: this member serves, stops, and its cores make progress.
//!
//! Owns the thread that sends them. A datagram to a busy service manager may block, so cores only put events into
//! a bounded queue. Without `NOTIFY_SOCKET` there is no thread, and events are dropped.
//!
//! ```text
//! starting   EXTEND_TIMEOUT_USEC   reading a long log may take longer than TimeoutStartSec=
//! serving    READY=1, WATCHDOG=1   the latter if WatchdogSec= is set
//! stopping   STOPPING=1, WATCHDOG=1
//! ```

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_host::clock::Clock;
use sd_notify::NotifyState;

use super::stats::CoreStats;
use crate::limits::CORE_FROZEN;

/// Time that systemd is asked to grant a starting member beyond `TimeoutStartSec=`, from each message on.
const START_EXTENSION: Duration = Duration::from_mins(1);
/// Time between two such messages.
const START_INTERVAL: Duration = Duration::from_secs(10);
/// Watchdog messages sent within the time that systemd allows between two.
const WATCHDOG_MESSAGES: u32 = 3;
/// Time that an ending process waits for its last message to be sent.
const LAST_MESSAGE_TIME_MAX: Duration = Duration::from_secs(1);
/// Events besides one for each core: serving, stopping, end.
const EVENTS_OF_PROCESS: usize = 3;

/// Sender of events to the notifying thread. Never blocks a core.
#[derive(Clone, Debug)]
pub struct Systemd {
    events: Option<SyncSender<Event>>,
}

#[derive(Debug)]
enum Event {
    CoreStarted(Arc<CoreStats>),
    Serving(String),
    Stopping,
    End(SyncSender<()>),
}

impl Systemd {
    /// Starts the thread if systemd asks for notifications. `core_count` bounds the events in the queue.
    ///
    /// # Errors
    /// The kernel refuses the thread.
    pub fn start(core_count: usize) -> io::Result<Systemd> {
        if std::env::var_os("NOTIFY_SOCKET").is_none_or(|path| path.is_empty()) {
            return Ok(Systemd { events: None });
        }
        let (sender, events) = sync_channel(core_count + EVENTS_OF_PROCESS);
        let notifier = Notifier::new(sd_notify::watchdog_enabled());
        std::thread::Builder::new()
            .name("systemd".into())
            .spawn(move || notifier.run(&events))?;
        Ok(Systemd {
            events: Some(sender),
        })
    }

    /// Adds a core to those that must make progress.
    pub fn core_started(&self, stats: &Arc<CoreStats>) {
        self.send(Event::CoreStarted(Arc::clone(stats)));
    }

    /// Reports that clients are served. `status` is shown by `systemctl status`.
    pub fn serving(&self, status: String) {
        self.send(Event::Serving(status));
    }

    /// Reports that the member begins to stop.
    pub fn stopping(&self) {
        self.send(Event::Stopping);
    }

    /// Waits until all events were sent, for a limited time.
    pub fn finish(self) {
        let (done, is_done) = sync_channel(1);
        self.send(Event::End(done));
        if self.events.is_some() {
            // A service manager that reads nothing must not keep the process from ending.
            let _ = is_done.recv_timeout(LAST_MESSAGE_TIME_MAX);
        }
    }

    fn send(&self, event: Event) {
        if let Some(events) = &self.events {
            // The queue has room for every event unless the service manager reads nothing.
            let _ = events.try_send(event);
        }
    }
}

/// Shows in `systemctl status` why the process ends. Blocks; called from the main thread only.
pub fn report_failure(reason: &str) {
    let status = single_line(reason);
    // The same reason is on standard error.
    let _ = notify(&[NotifyState::Status(&status)]);
}

/// Sends `states` to `NOTIFY_SOCKET`, if that is set. It is a path, or `@` and the name of an abstract socket. Blocks.
///
/// # Errors
/// The kernel's error.
pub fn notify(states: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return Ok(());
    };
    let address = match socket.as_encoded_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&socket)?,
    };
    let lines: String = states.iter().map(|state| format!("{state}\n")).collect();
    UnixDatagram::unbound()?.send_to_addr(lines.as_bytes(), &address)?;
    Ok(())
}

/// A line break would begin another notification.
fn single_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Serving,
    Stopping,
}

/// State of the notifying thread.
struct Notifier {
    clock: Clock,
    phase: Phase,
    cores: Cores,
    /// Time between two watchdog messages, if systemd wants any.
    watchdog_interval: Option<Duration>,
    send_failed: bool,
}

impl Notifier {
    fn new(watchdog: Option<Duration>) -> Notifier {
        Notifier {
            clock: Clock::new(),
            phase: Phase::Starting,
            cores: Cores::default(),
            watchdog_interval: watchdog.map(|limit| limit / WATCHDOG_MESSAGES),
            send_failed: false,
        }
    }

    fn run(mut self, events: &Receiver<Event>) {
        self.notify(&[NotifyState::Status(
            "Starting: reading the log, then waiting for a leader",
        )]);
        loop {
            let interval = self.report_progress();
            let event = match interval {
                Some(interval) => events.recv_timeout(interval),
                None => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match event {
                Ok(Event::CoreStarted(stats)) => self.cores.add(stats, self.clock.now()),
                Ok(Event::Serving(status)) => {
                    self.phase = Phase::Serving;
                    self.notify(&[
                        NotifyState::Ready,
                        NotifyState::Status(&single_line(&status)),
                    ]);
                }
                Ok(Event::Stopping) if self.phase != Phase::Stopping => {
                    self.phase = Phase::Stopping;
                    self.notify(&[
                        NotifyState::Stopping,
                        NotifyState::Status(
                            "Stopping: transferring leadership, finishing requests",
                        ),
                    ]);
                }
                Ok(Event::Stopping) | Err(RecvTimeoutError::Timeout) => {}
                Ok(Event::End(done)) => {
                    // The process may have stopped waiting.
                    let _ = done.send(());
                    return;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Sends the message that keeps systemd from ending this process, if all cores make progress. Returns the time
    /// until the next one.
    fn report_progress(&mut self) -> Option<Duration> {
        let (interval, message) = match self.phase {
            Phase::Starting => {
                let extension = u32::try_from(START_EXTENSION.as_micros()).unwrap_or(u32::MAX);
                (START_INTERVAL, NotifyState::ExtendTimeoutUsec(extension))
            }
            Phase::Serving | Phase::Stopping => (self.watchdog_interval?, NotifyState::Watchdog),
        };
        if self.cores.make_progress(self.clock.now(), interval) {
            self.notify(&[message]);
        }
        Some(interval)
    }

    fn notify(&mut self, states: &[NotifyState<'_>]) {
        if let Err(error) = notify(states)
            && !std::mem::replace(&mut self.send_failed, true)
        {
            tracing::warn!(
                %error,
                "cannot notify systemd through NOTIFY_SOCKET; a unit with Type=notify will be stopped: use Type=exec"
            );
        }
    }
}

/// Cores and when each was last seen to make progress.
#[derive(Default)]
struct Cores(Vec<WatchedCore>);

struct WatchedCore {
    stats: Arc<CoreStats>,
    progress: Option<u64>,
    seen_at: Instant,
}

impl Cores {
    fn add(&mut self, stats: Arc<CoreStats>, now: Instant) {
        self.0.push(WatchedCore {
            progress: stats.progress(now),
            stats,
            seen_at: now,
        });
    }

    /// Whether no core was silent for `interval`. A very short interval says nothing, so the time
    /// after which a core counts as frozen is the least.
    fn make_progress(&mut self, now: Instant, interval: Duration) -> bool {
        let silence_max = interval.max(CORE_FROZEN);
        for core in &mut self.0 {
            let progress = core.stats.progress(now);
            if progress.is_none() || progress != core.progress {
                core.progress = progress;
                core.seen_at = now;
            }
        }
        let mut cores = self.0.iter();
        cores.all(|core| now.since(core.seen_at) < silence_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: one core that stands still withholds the watchdog message, until it makes progress, is idle or has ended.
    #[test]
    fn a_frozen_core_withholds_the_watchdog_message() {
        let interval = Duration::from_secs(1);
        let stats: Vec<Arc<CoreStats>> = (0..2).map(|_| Arc::default()).collect();
        let mut now = Instant::default() + interval;
        let mut cores = Cores::default();
        for stats in &stats {
            cores.add(Arc::clone(stats), now);
        }
        let mut look = |beating: &[usize]| {
            for &core in beating {
                stats[core].note_progress(Duration::ZERO);
            }
            now = now + interval;
            cores.make_progress(now, interval)
        };
        assert!(look(&[0, 1]));
        assert!(!look(&[0]));
        assert!(!look(&[0]));
        assert!(look(&[0, 1]));
        stats[1].fall_idle(Instant(1), None);
        assert!(look(&[0]));
        stats[1].end_idle(Instant(1));
        stats[1].fall_idle(Instant(1), Some(Instant(2)));
        look(&[0]);
        assert!(!look(&[0]), "it oversleeps its timer");
        stats[1].end_idle(Instant(2));
        stats[1].end();
        assert!(look(&[0]));
    }

    /// Goal: a core in a short turn is not frozen, however short the interval.
    #[test]
    fn a_short_watchdog_interval_is_no_freeze() {
        let now = Instant::default() + Duration::from_secs(1);
        let mut cores = Cores::default();
        cores.add(Arc::default(), now);
        let short = Duration::from_millis(5);
        assert!(cores.make_progress(now + short, short));
        assert!(!cores.make_progress(now + CORE_FROZEN, short));
    }

    /// Goal: an error of several lines cannot add notifications of its own.
    #[test]
    fn a_status_is_one_line() {
        assert_eq!(single_line("no space\nREADY=1\n"), "no space READY=1");
    }
}
