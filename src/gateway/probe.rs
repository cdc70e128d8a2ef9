//! The two threads that probe one address, and their pace.
//!
//! TCP needs 200 ms to repeat a lost packet, and 600 ms if it is lost twice. That must not look like a silent member. So a
//! spare thread has a second connection, and probes whenever a response is overdue.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, Thread};
use std::time::Duration;

use kontiki_client::{ClientError, NEVER, now};
use kontiki_engine::base::Instant;
use kontiki_engine::base::url::Url;
use kontiki_runtime::io::mailbox::Sender;

use super::Settings;
use super::limits::{REFRESH_INTERVAL, SLOW_INTERVAL};
use super::roster::Response;
use super::session::{Session, Target, is_absent, is_overload, is_timeout};

/// Ids and client URLs of a cluster's voters.
pub(super) type Advertised = Vec<(u64, Url)>;

pub(super) enum Report {
    Probe(SocketAddr, Result<Response, ClientError>),
    Members(SocketAddr, Advertised),
}

/// Handle of the threads. Dropping it ends them.
pub(super) struct Prober {
    schedule: Arc<Schedule>,
    threads: Vec<Thread>,
}

struct Schedule {
    target: Target,
    /// Time of the next probe, as an [`Instant`].
    due: AtomicU64,
    /// Whether the last probe had a response. Otherwise the spare thread would only double the failed attempts.
    is_up: AtomicBool,
    is_stopped: AtomicBool,
}

impl Prober {
    pub(super) fn start(
        url: &Url,
        address: SocketAddr,
        settings: &Arc<Settings>,
        reports: &Sender<Report>,
    ) -> io::Result<Prober> {
        let schedule = Arc::new(Schedule {
            target: Target::new(url, address, settings),
            due: AtomicU64::new(0),
            is_up: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        });
        let mut prober = Prober {
            schedule,
            threads: Vec::new(),
        };
        for is_spare in [false, true] {
            let (schedule, reports) = (Arc::clone(&prober.schedule), reports.clone());
            let work = move || schedule.run(is_spare, &reports);
            let handle = thread::Builder::new().name("probe".into()).spawn(work)?;
            prober.threads.push(handle.thread().clone());
        }
        Ok(prober)
    }

    /// Starts the next probe now.
    pub(super) fn hurry(&self) {
        self.schedule.due.fetch_min(now().0, Relaxed);
        self.threads[0].unpark();
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.schedule.is_stopped.store(true, Relaxed);
        self.threads.iter().for_each(Thread::unpark);
    }
}

impl Schedule {
    fn run(&self, is_spare: bool, reports: &Sender<Report>) {
        let Target {
            address, settings, ..
        } = &self.target;
        let interval = settings.timing().probe_interval();
        let (mut session, mut refresh, mut backoff) = (None, now(), interval);
        while self.wait(&mut session, is_spare, refresh) {
            let outcome = self.probe(&mut session);
            backoff = match &outcome {
                Ok(response) if response.is_learner => SLOW_INTERVAL,
                // The member may log each of these attempts.
                Err(error) if !is_timeout(error) && !is_absent(error) && !is_overload(error) => {
                    (2 * backoff).min(REFRESH_INTERVAL)
                }
                _ => interval,
            };
            let serves = outcome
                .as_ref()
                .is_ok_and(|own| !own.is_learner && !own.lacks_leader);
            // A failure of the spare connection must not delay the probes of a working connection.
            if outcome.is_ok() || !is_spare {
                self.due.store((now() + backoff).0, Relaxed);
            }
            self.is_up.store(outcome.is_ok(), Relaxed);
            reports.send_waiting(Report::Probe(*address, outcome));
            if is_spare && now() >= refresh {
                refresh = now() + REFRESH_INTERVAL;
                let session = session.as_mut().filter(|_| serves);
                if let Some(list) = session.and_then(|session| session.advertised(&self.target)) {
                    reports.send_waiting(Report::Members(*address, list));
                }
            }
        }
    }

    /// Waits for this thread's next probe. Returns false if there is none.
    fn wait(&self, session: &mut Option<Session>, is_spare: bool, refresh: Instant) -> bool {
        let interval = self.target.settings.timing().probe_interval();
        while !self.is_stopped.load(Relaxed) {
            // A member that shuts down waits for the clients of idle connections too.
            session.take_if(|session| is_spare && session.is_closing());
            let due = match Instant(self.due.load(Relaxed)) {
                due if !is_spare => due,
                due if self.is_up.load(Relaxed) => refresh.min(due + interval / 4),
                _ => NEVER,
            };
            match due.since(now()) {
                Duration::ZERO => return true,
                left => thread::park_timeout(left.min(SLOW_INTERVAL.min(2 * interval))),
            }
        }
        false
    }

    fn probe(&self, kept: &mut Option<Session>) -> Result<Response, ClientError> {
        // The member may have closed an idle connection, so only the error of a new session counts.
        if let Some(session) = kept
            .as_mut()
            .filter(|session| !session.has_expired(&self.target))
        {
            let outcome = session.probe(&self.target);
            if outcome.as_ref().err().is_none_or(is_overload) {
                return outcome;
            }
        }
        *kept = None;
        let mut session = self.target.open()?;
        let response = session.probe(&self.target)?;
        *kept = Some(session);
        Ok(response)
    }
}
