//! Puts and reads that show when a cluster serves: a probe at a fixed interval, and load beside it.
//!
//! The probe sends a put and a linearizable read to every endpoint at every interval, without waiting for earlier
//! responses. So it measures the gap of the cluster, up to one interval, and not the timeout of a client. Each read
//! requests the newest acknowledged put, to find old data and not only old revisions. Every operation is kept with its
//! times. Must never send a put again: each has a key of its own, so that its outcome can be found later. Runs on two
//! threads of its own.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kontiki_harness::client::{CallError, Client, block_on};
use kontiki_harness::messages::{PUT, RANGE};
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::probe::Probed;
use crate::history::Operation;
use crate::locked;
use crate::run::RecordClock;
use crate::workload::messages;

/// Client number of the first endpoint in records, far above those of a recorded load.
pub(super) const CLIENTS_FROM: u32 = 1 << 20;
/// Limit of kept operations of one trial.
pub(super) const RECORDS_MAX: usize = 4_000_000;
/// Limit of probes in flight at one endpoint.
const WAITING_MAX: usize = 1_024;
/// Time limit of a connection attempt. An attempt at a stopped member must not delay the next one for long.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(200);
/// Time limit of a connection attempt over a network, or with a TLS handshake.
const FAR_CONNECT_TIME_MAX: Duration = Duration::from_secs(1);
/// Longest time without a response on a connection. After it a new one is opened.
const SILENT_TIME_MAX: Duration = Duration::from_secs(1);
/// Pause of the load after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// Plan of a stream.
#[derive(Clone, Debug)]
pub(super) struct StreamSpec {
    pub(super) members: Vec<Probed>,
    pub(super) prefix: String,
    pub(super) clock: RecordClock,
    /// Interval of probes at each endpoint.
    pub(super) interval: Duration,
    /// Time limit of one operation. Afterwards its outcome is unknown.
    pub(super) patience: Duration,
    /// Puts in flight of the load, over all endpoints.
    pub(super) in_flight: usize,
    pub(super) value_bytes: usize,
    /// Limit of kept operations, at which the stream ends itself.
    pub(super) records_max: usize,
}

/// Reason of a missing acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failed {
    /// Error of the server.
    Refused,
    /// No response, or no connection.
    Unanswered,
}

/// Running stream. Dropping it ends it.
#[derive(Debug)]
pub(super) struct Stream {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// State that the threads of a stream share.
#[derive(Debug)]
pub(super) struct Shared {
    spec: StreamSpec,
    end: AtomicBool,
    next_key: AtomicU64,
    /// Revision and number of the newest acknowledged put; the first key before there is one.
    newest: Mutex<(i64, u64)>,
    records: Mutex<Vec<Operation>>,
}

impl Stream {
    /// Starts probe and load.
    pub(super) fn start(spec: StreamSpec) -> std::io::Result<Stream> {
        let shared = Arc::new(Shared {
            spec,
            end: AtomicBool::new(false),
            next_key: AtomicU64::new(0),
            newest: Mutex::new((0, 0)),
            records: Mutex::new(Vec::new()),
        });
        let mut stream = Stream {
            shared: Arc::clone(&shared),
            threads: Vec::new(),
        };
        let thread = |name: &str| std::thread::Builder::new().name(name.to_owned());
        let (probe, threads) = (Arc::clone(&shared), &mut stream.threads);
        threads.push(thread("probe").spawn(move || block_on(run_probe(probe)))?);
        threads.push(thread("load").spawn(move || block_on(run_load(shared)))?);
        Ok(stream)
    }

    /// Returns the state for a further thread that sends puts. The thread must end before [`Stream::finish`].
    pub(super) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Returns the completed operations, in the order of their ends.
    pub(super) fn records(&self) -> MutexGuard<'_, Vec<Operation>> {
        locked(&self.shared.records)
    }

    /// Returns whether the stream has ended itself at its limit of operations.
    pub(super) fn is_full(&self) -> bool {
        self.records().len() >= self.shared.spec.records_max
    }

    /// Ends the stream, waits for the operations in flight, and returns all operations; `None` if the limit was
    /// reached.
    pub(super) fn finish(mut self) -> Option<Vec<Operation>> {
        self.end();
        let full = self.is_full();
        (!full).then(|| std::mem::take(&mut *self.records()))
    }

    fn end(&mut self) {
        self.shared.end.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("streams do not panic");
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.end();
    }
}

impl Shared {
    fn keep(&self, record: Operation) {
        let mut records = locked(&self.records);
        if records.len() < self.spec.records_max {
            records.push(record);
        } else {
            self.end.store(true, Ordering::Relaxed);
        }
    }

    fn has_ended(&self) -> bool {
        self.end.load(Ordering::Relaxed)
    }

    /// Creates a connection to a member, counted from zero.
    pub(super) fn link(&self, member: usize) -> Link {
        Link {
            member,
            probed: self.spec.members[member].clone(),
            client: RefCell::new(None),
            connecting: Cell::new(false),
            heard: Cell::new(Instant::now()),
        }
    }

    /// Puts the next key, and waits at most `patience` for the response. The value repeats the number of the key.
    pub(super) async fn put(&self, link: &Link, patience: Duration) -> Result<(), Failed> {
        let number = self.next_key.fetch_add(1, Ordering::Relaxed);
        let value = number.to_be_bytes().into_iter().cycle();
        let value: Vec<u8> = value.take(self.spec.value_bytes).collect();
        let request = messages::put(self.key(number).as_bytes(), &value, 0);
        let revision = self.call(link, PUT, &request, patience).await?;
        let mut newest = locked(&self.newest);
        *newest = (*newest).max((revision, number));
        Ok(())
    }

    async fn read(&self, link: &Link) -> Result<(), Failed> {
        let (_, number) = *locked(&self.newest);
        let request = messages::range(self.key(number).as_bytes(), &[], false);
        let read = self.call(link, RANGE, &request, self.spec.patience).await;
        read.map(drop)
    }

    fn key(&self, number: u64) -> String {
        format!("{}{number:016x}", self.spec.prefix)
    }

    /// Sends a request, keeps the operation, and returns the revision of its response.
    async fn call(
        &self,
        link: &Link,
        path: &'static str,
        request: &impl Message,
        patience: Duration,
    ) -> Result<i64, Failed> {
        let client = link.client().await.ok_or(Failed::Unanswered)?;
        let invoked = self.spec.clock.now_ns();
        let ended = timeout(patience, link.probed.send(&client, path, request)).await;
        let times = (invoked, self.spec.clock.now_ns());
        let failed = match &ended {
            Ok(Ok(_) | Err(CallError::Refused { .. })) => {
                link.heard.set(Instant::now());
                Failed::Refused
            }
            Err(_) if link.heard.get().elapsed() <= SILENT_TIME_MAX => Failed::Unanswered,
            Ok(Err(CallError::Broken(_) | CallError::NotTaken(_))) | Err(_) => {
                link.client.take();
                Failed::Unanswered
            }
        };
        let ended = ended.unwrap_or_else(|late| Err(CallError::Broken(late.to_string())));
        let operation = Operation::of_call(
            CLIENTS_FROM + link.member as u32,
            times,
            path,
            request,
            ended,
        );
        let revision = operation.revision();
        self.keep(operation);
        revision.ok_or(failed)
    }
}

async fn run_probe(shared: Arc<Shared>) {
    let mut endpoints = JoinSet::new();
    for member in 0..shared.spec.members.len() {
        endpoints.spawn_local(probe_endpoint(Arc::clone(&shared), member));
    }
    endpoints.join_all().await;
}

async fn probe_endpoint(shared: Arc<Shared>, member: usize) {
    let link = Rc::new(shared.link(member));
    let mut waiting = JoinSet::new();
    let mut ticks = interval(shared.spec.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while !shared.has_ended() {
        ticks.tick().await;
        // The results are in the records.
        while waiting.try_join_next().is_some() {}
        for reads in [false, true].into_iter().take(WAITING_MAX - waiting.len()) {
            let (shared, link) = (Arc::clone(&shared), Rc::clone(&link));
            waiting.spawn_local(async move {
                match reads {
                    false => shared.put(&link, shared.spec.patience).await,
                    true => shared.read(&link).await,
                }
            });
        }
    }
    // Wait for the operations in flight, which have time limits.
    waiting.join_all().await;
}

async fn run_load(shared: Arc<Shared>) {
    let members = 0..shared.spec.members.len();
    let links: Rc<Vec<Link>> = Rc::new(members.map(|member| shared.link(member)).collect());
    let mut callers = JoinSet::new();
    for mut at in 0..shared.spec.in_flight {
        let (shared, links) = (Arc::clone(&shared), Rc::clone(&links));
        callers.spawn_local(async move {
            while !shared.has_ended() {
                let link = &links[at % links.len()];
                if shared.put(link, shared.spec.patience).await.is_err() {
                    at += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        });
    }
    callers.join_all().await;
}

/// Connection to one endpoint, opened again after it breaks or gets no response.
pub(super) struct Link {
    member: usize,
    probed: Probed,
    client: RefCell<Option<Client>>,
    connecting: Cell<bool>,
    /// Time of its last response, or of its creation.
    heard: Cell<Instant>,
}

impl Link {
    /// Returns the connection; `None` while there is none.
    pub(super) async fn client(&self) -> Option<Client> {
        if let Some(client) = self.client.borrow().clone() {
            return Some(client);
        }
        if self.connecting.replace(true) {
            return None;
        }
        let is_near = self.probed.address.ip().is_loopback() && !self.probed.endpoint.is_secure();
        let time_max = if is_near {
            CONNECT_TIME_MAX
        } else {
            FAR_CONNECT_TIME_MAX
        };
        let made = timeout(time_max, self.probed.connect()).await;
        self.connecting.set(false);
        let client = made.ok()?.ok()?;
        self.heard.set(Instant::now());
        *self.client.borrow_mut() = Some(client.clone());
        Some(client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: operations that end only while the stream finishes, such as puts and reads without a response, count
    /// toward its limit.
    #[test]
    fn full_at_the_end() {
        let silent = kontiki_harness::server::free_listener().expect("a port");
        let finished = |records_max| {
            let spec = StreamSpec {
                members: vec![Probed::plain("m1", silent.local_addr().expect("bound"))],
                prefix: "t/".to_owned(),
                clock: RecordClock::start(),
                interval: Duration::from_millis(1),
                patience: Duration::from_millis(500),
                in_flight: 4,
                value_bytes: 8,
                records_max,
            };
            let stream = Stream::start(spec).expect("threads");
            // Of probe and load: whoever has made one sends something, and waits for the answer.
            let connections = [(); 2].map(|()| silent.accept().expect("a connection"));
            assert!(!stream.is_full());
            let finished = stream.finish().map(|records| records.len());
            drop(connections);
            finished
        };
        assert_eq!(finished(1), None);
        assert!(finished(RECORDS_MAX).is_some_and(|count| count > 1));
    }
}
