//! Thread of a run: its connections, its calls, and the event loop.
//!
//! Each turn waits for sockets, handles all received data, starts the operations that are due, and sends once on each
//! connection.

use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use rustix::event::{Timespec, epoll, poll};
use rustix::fd::OwnedFd;
use rustix::io::Errno;

use crate::measure::{STALL_NS_MIN, Sample, Schedstat};
use crate::result::OpResult;
use crate::shape::{Schedule, Shape};
use crate::wire::{Endpoint, Event, Method, READ_BYTES};
use crate::workload::{Kind, RequestGenerator, RequestInfo, Revisions};

use super::RunSpec;
use super::calls::{CallTable, Totals, Window};
use super::edges::Edges;
use super::expected::ExpectedEvents;
use super::link::{Destination, Link};
use super::quota::Allowance;
use super::record::Recorder;
use super::spread::{Spread, share};

/// Limit of sockets handled in one turn.
const EVENTS_MAX: usize = 256;
/// Interval of checks for deadlines, lost connections and the stop flag.
const TICK_NS: u64 = 10_000_000;
/// Limit of operations that an open loop starts or gives up in one turn, so that sockets and the stop flag have their
/// turn.
const STARTS_MAX: usize = 4096;
/// Attempts to connect to one member at a time, over all threads. Members reject a crowd of handshakes from one host.
const CONNECTING_MAX: usize = 64;
/// Puts in flight on one connection during the fill.
const FILL_IN_FLIGHT: usize = 32;

/// Plan and state that all threads of a run share.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) spec: RunSpec,
    /// Connections of all threads together.
    pub(super) connections: usize,
    pub(super) worker_count: usize,
    /// Destinations, which the connections take in turn.
    places: Vec<Destination>,
    /// Zero of all times of the run.
    epoch: Instant,
    /// Observed edges of an open loop's measured part.
    pub(super) edges: Edges,
    /// Events that the watchers of all threads must still see.
    expected: Arc<ExpectedEvents>,
    /// One for each load.
    revisions: Vec<Revisions>,
    /// `None` if the quota does not limit the run.
    allowance: Option<Allowance>,
}

impl Plan {
    pub(super) fn new(
        spec: &RunSpec,
        places: Vec<Destination>,
        epoch: Instant,
        allowance: Option<Allowance>,
    ) -> Plan {
        let connections = spec.connections.max(1);
        let worker_count = spec.threads.clamp(1, connections);
        let expected = ExpectedEvents::new(&spec.workload, worker_count);
        Plan {
            spec: spec.clone(),
            connections,
            worker_count,
            places,
            epoch,
            edges: Edges::new(),
            expected: Arc::new(expected),
            revisions: spec.workload.loads.iter().map(Revisions::new).collect(),
            allowance,
        }
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    fn spread(&self) -> Spread {
        Spread::new(self.connections, self.places.len())
    }

    /// Returns the numbers of a thread's connections among all.
    pub(super) fn links_of(&self, worker: usize) -> Range<usize> {
        let own = |worker| share(self.connections, worker, self.worker_count);
        let first = (0..worker).map(own).sum();
        first..first + own(worker)
    }
}

/// Message of a thread to the main thread.
#[derive(Debug)]
pub(super) enum WorkerEvent {
    /// The thread is ready for the load. After an error, no other message follows.
    Prepared(Result<(), String>),
    /// Counts of one second.
    Sample(Sample),
    /// A member has rejected the token. Dropped if the queue is full.
    RejectedToken(Endpoint),
    /// All connections are lost for too long. Only `Finished` follows.
    Lost(String),
    Finished(Box<Totals>),
}

pub(super) struct Worker {
    plan: Arc<Plan>,
    /// Number of this thread.
    number: usize,
    /// Number of operations that this thread may still start.
    operations_left: usize,
    allowance: Option<Allowance>,
    poller: Rc<OwnedFd>,
    links: Vec<Link>,
    calls: CallTable,
    schedstat: Schedstat,
    /// Connections with unsent data or free capacity in this turn.
    touched: Vec<usize>,
    /// Item of the next operation of an open loop, which decides its connection.
    next_item: usize,
    next_tick_ns: u64,
    /// Earliest start of the load.
    begin_ns: u64,
    /// Set when an open loop has sent all operations of the warm-up.
    caught_up: bool,
    /// Set when the other threads know that this one has no put in flight.
    told_end: bool,
    /// Set when the last put of the fill was sent.
    filled: bool,
    second: u32,
    request: Vec<u8>,
    buffer: Vec<u8>,
    events: Vec<epoll::Event>,
}

impl Drop for Worker {
    /// The other threads must not wait for this one, even after a panic.
    fn drop(&mut self) {
        self.tell_end();
    }
}

enum Phase {
    Connect,
    Fill,
    Watch,
    Load(Option<Schedule>),
}

impl Worker {
    pub(super) fn new(
        plan: Arc<Plan>,
        number: usize,
        recorder: Option<Recorder>,
    ) -> io::Result<Worker> {
        // By default the kernel ends each wait 50 us late.
        let _lateness_shows_a_refusal =
            rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN));
        let spec = &plan.spec;
        let own = |whole| share(whole, number, plan.worker_count);
        let in_flight = match spec.shape {
            Shape::Closed { in_flight } => in_flight,
            Shape::Open { .. } => 0,
        };
        let poller = Rc::new(epoll::create(epoll::CreateFlags::CLOEXEC)?);
        let links = plan.links_of(number).enumerate().map(|(link, of_all)| {
            let place = plan.places[of_all % plan.places.len()].clone();
            let quota = plan.spread().items_of(of_all, in_flight).len();
            Link::new(link, place, quota, Rc::clone(&poller))
        });
        let links: Vec<Link> = links.collect();
        let requests = RequestGenerator::new(
            &spec.workload,
            number as u64,
            plan.worker_count as u64,
            &plan.revisions,
        );
        let mut calls = CallTable::new(requests, links.len(), Arc::clone(&plan.expected), recorder);
        calls.successes.clone_from(&spec.successes);
        calls.totals.thread = number;
        if spec.reports_members {
            calls.member_of = links.iter().map(|link| link.place.member).collect();
            calls.totals.members = vec![OpResult::new(""); spec.endpoints.len()];
        }
        Ok(Worker {
            number,
            operations_left: spec
                .operations_max
                .map_or(usize::MAX, |all| own(all as usize)),
            allowance: plan.allowance.clone(),
            poller,
            calls,
            schedstat: Schedstat::open(),
            touched: (0..links.len()).collect(),
            links,
            plan,
            next_item: 0,
            next_tick_ns: 0,
            begin_ns: 0,
            caught_up: false,
            told_end: false,
            filled: false,
            second: 0,
            request: Vec::new(),
            buffer: vec![0; READ_BYTES],
            events: Vec::with_capacity(EVENTS_MAX),
        })
    }

    /// Connects, fills the keys, grants the leases, and creates the watchers.
    pub(super) fn prepare(&mut self, stop: &AtomicBool) -> Result<(), String> {
        let time_max = self.plan.spec.connect_timeout;
        // Connections come up in turn, so the time limit applies to each next one.
        let up_count = |worker: &Worker| worker.links.iter().filter(|link| link.is_up()).count();
        let mut reached = 0;
        while reached < self.links.len() {
            self.drive_until(Phase::Connect, time_max, stop, |worker| {
                up_count(worker) > reached
            })?;
            reached = up_count(self);
        }
        if self.plan.spec.workload.fills() || self.plan.spec.workload.does(Kind::Renew) {
            self.calls.filling = true;
            let filled = |worker: &Worker| worker.filled && worker.calls.open_count == 0;
            let outcome = self.drive_until(Phase::Fill, Duration::MAX, stop, filled);
            self.calls.filling = false;
            outcome.map_err(|why| format!("preparing keys and leases: {why}"))?;
        }
        if self.plan.spec.workload.watcher_count() > 0 {
            for link in 0..self.links.len() {
                self.open_watches(link);
            }
            self.drive_until(Phase::Watch, time_max, stop, |worker| {
                worker.calls.all_watch()
            })
            .map_err(|why| format!("creating the watchers: {why}"))?;
        }
        Ok(())
    }

    /// Runs turns of `phase` until `done` returns true.
    fn drive_until(
        &mut self,
        mut phase: Phase,
        time_max: Duration,
        stop: &AtomicBool,
        done: impl Fn(&Worker) -> bool,
    ) -> Result<(), String> {
        let begin_ns = self.plan.now_ns();
        self.touched = (0..self.links.len()).collect();
        loop {
            self.turn(&mut phase, u64::MAX)
                .map_err(|error| error.to_string())?;
            if let Some(why) = self.calls.fill_failure.take() {
                return Err(why);
            }
            if done(self) {
                return Ok(());
            }
            if stop.load(Ordering::Relaxed) {
                return Err("interrupted".into());
            }
            if let Some(why) = self.refusal() {
                return Err(why);
            }
            let now_ns = self.plan.now_ns();
            let patience = match phase {
                Phase::Fill => self.lost(now_ns),
                _ => u128::from(now_ns - begin_ns) > time_max.as_nanos(),
            };
            for link in &self.links {
                // A connection that is refused at the beginning is an error: no server listens.
                if let (Phase::Connect, Some((0, why))) = (&phase, &link.down)
                    && why.starts_with(&link.place.endpoint.to_string())
                {
                    return Err(why.clone());
                }
            }
            if patience {
                return Err(self.why_down().unwrap_or_else(|| "timed out".into()));
            }
        }
    }

    /// Runs the load from `begin_ns` to the end of `window`, and sends counts to `notes` each second.
    pub(super) fn load(
        &mut self,
        begin_ns: u64,
        window: Window,
        stop: &AtomicBool,
        notes: &SyncSender<WorkerEvent>,
    ) -> Totals {
        self.allowance
            .take_if(|_| !self.plan.spec.workload.writes());
        if let Some(allowance) = &mut self.allowance {
            // The waits of the fill are not measured.
            allowance.has_waited = false;
        }
        self.calls.window = window;
        self.begin_ns = begin_ns;
        self.touched = (0..self.links.len()).collect();
        let schedule = match self.plan.spec.shape {
            Shape::Closed { .. } => None,
            Shape::Open { rate, poisson, .. } => {
                // The threads of all generators start operations in turn.
                let (generator, count) = self.plan.spec.place;
                let worker = (self.number * count + generator) as u64;
                let (worker_count, rate) =
                    ((self.plan.worker_count * count) as u64, rate * count as f64);
                Some(Schedule::new(rate, poisson, worker, worker_count, begin_ns))
            }
        };
        self.calls.totals.parts = schedule.is_some().then(Box::default);
        let mut phase = Phase::Load(schedule);
        let mut until_ns = window.until_ns;
        let timeout_ns = self.plan.spec.timeout.as_nanos() as u64;
        // Time since which all threads have no operation in flight, and watchers have received no event.
        let mut complete_ns = None;
        if let Some(successes) = &self.plan.spec.successes {
            successes.end(window.until_ns);
        }
        self.calls.begin_load();
        loop {
            if let Err(error) = self.turn(&mut phase, until_ns) {
                // Without its poller the thread cannot go on.
                let _ = notes.send(WorkerEvent::Lost(error.to_string()));
                break;
            }
            if let Some(link) = self.calls.rejected_token.take() {
                let _ = notes.try_send(WorkerEvent::RejectedToken(
                    self.links[link].place.endpoint.clone(),
                ));
            }
            (self.plan.edges.end_ns).fetch_max(self.calls.last_counted_ns, Ordering::Relaxed);
            let now_ns = self.plan.now_ns();
            let second = window.second(now_ns);
            if second > self.second {
                // The main thread has given up.
                let _ = notes.send(WorkerEvent::Sample(self.calls.tally.hand_over(self.second)));
                self.second = second;
            }
            if stop.load(Ordering::Relaxed) || self.refusal().is_some() {
                // No operation starts any more, not even a late one.
                until_ns = 0;
                if let Some(successes) = &self.plan.spec.successes {
                    successes.end(now_ns);
                }
            }
            if self.lost(now_ns) {
                let why = self.why_down().unwrap_or_default();
                let _ = notes.send(WorkerEvent::Lost(why));
                break;
            }
            let all_started = match &phase {
                // Wait for the end of the measured part, even if no operation starts before it.
                Phase::Load(Some(schedule)) => schedule.next_ns().min(now_ns) >= until_ns,
                _ => now_ns >= until_ns,
            };
            // Every call ends with its response or its timeout.
            let all_ended =
                (all_started || self.operations_left == 0) && self.calls.open_count == 0;
            // Leases may end after the last operation.
            let patient = now_ns < until_ns.saturating_add(timeout_ns);
            if !all_ended || (patient && self.calls.awaits_ends()) {
                continue;
            }
            self.tell_end();
            if stop.load(Ordering::Relaxed) || self.plan.spec.workload.watcher_count() == 0 {
                break;
            }
            if !self.plan.expected.is_complete() {
                continue;
            }
            // Events may arrive after the last response.
            let complete_ns = *complete_ns.get_or_insert(now_ns);
            if !self.calls.awaits_events() {
                break;
            }
            if now_ns.saturating_sub(complete_ns) > timeout_ns {
                self.calls.miss_events(timeout_ns);
                break;
            }
        }
        let end_ns = self.plan.now_ns();
        self.end_turn(end_ns..end_ns);
        self.calls.give_up(end_ns);
        let _ = notes.send(WorkerEvent::Sample(self.calls.tally.hand_over(self.second)));
        let down = self.links.iter().filter_map(|link| link.down.clone());
        Totals {
            down: down.map(|(_, why)| why).collect(),
            has_waited: self.allowance.as_ref().is_some_and(|it| it.has_waited),
            refusal: self.refusal().filter(|_| self.operations_left > 0),
            ..std::mem::take(&mut self.calls.totals)
        }
    }

    fn refusal(&self) -> Option<String> {
        self.allowance.as_ref()?.refusal()
    }

    /// Tells the other threads that this one has no put in flight.
    fn tell_end(&mut self) {
        if !std::mem::replace(&mut self.told_end, true) {
            self.plan.expected.all_ended();
        }
    }

    fn turn(&mut self, phase: &mut Phase, until_ns: u64) -> io::Result<()> {
        let now_ns = self.plan.now_ns();
        if now_ns >= self.next_tick_ns {
            self.tick(now_ns);
        }
        if let Some(allowance) = &mut self.allowance {
            allowance.settle(self.calls.open_count);
        }
        let next_ns = self.start(phase, now_ns, until_ns);
        if let Phase::Load(Some(schedule)) = phase {
            let from_ns = self.calls.window.from_ns;
            if !self.caught_up && schedule.next_ns() >= from_ns {
                self.caught_up = true;
                (self.plan.edges.begin_ns).fetch_min(now_ns.max(from_ns), Ordering::Relaxed);
            }
        }
        self.flush();
        let now_ns = self.plan.now_ns();
        let mut wait_ns = next_ns.min(self.next_tick_ns).saturating_sub(now_ns);
        if let Phase::Load(_) = phase {
            if self.plan.spec.spins {
                wait_ns = 0;
            } else if self.calls.open_count > 0 {
                wait_ns = wait_ns.min(STALL_NS_MIN);
            }
            self.end_turn(now_ns..now_ns + wait_ns);
            wait_ns = wait_ns.saturating_sub(self.plan.now_ns() - now_ns);
        }
        let timeout = Timespec::try_from(Duration::from_nanos(wait_ns)).expect("at most a tick");
        match self.wait(&timeout) {
            Ok(()) | Err(Errno::INTR) => {}
            Err(error) => {
                return Err(io::Error::other(format!(
                    "cannot wait for the connections: {error}"
                )));
            }
        }
        for &number in &self.touched {
            let calls = &mut self.calls;
            let clock = || self.plan.now_ns();
            let mut sink = |event: Event<'_>, at_ns| calls.handle(number, event, at_ns);
            self.links[number].ready(&clock, &mut self.buffer, &mut sink);
        }
        Ok(())
    }

    /// Looks for a stall of this thread. Call it after the sends, so that it delays none.
    fn end_turn(&mut self, wait_ns: Range<u64>) {
        let (from_ns, stalls) = (self.calls.window.from_ns, &mut self.calls.totals.stalls);
        stalls.end_turn(from_ns, wait_ns, || self.schedstat.read());
    }

    /// Waits for sockets, and leaves the ready connections in `touched`.
    fn wait(&mut self, timeout: &Timespec) -> Result<(), Errno> {
        self.touched.clear();
        self.events.clear();
        let spare = rustix::buffer::spare_capacity(&mut self.events);
        match epoll::wait(&self.poller, spare, Some(timeout)) {
            Ok(_) => self
                .touched
                .extend(self.events.iter().map(|event| event.data.u64() as usize)),
            // Linux before 5.11 and old container profiles lack `epoll_pwait2`. `ppoll` is as exact, but scans all sockets.
            Err(Errno::NOSYS | Errno::PERM) => {
                let links = self.links.iter().enumerate();
                let (numbers, mut sockets): (Vec<usize>, Vec<_>) = links
                    .filter_map(|(number, link)| Some((number, link.interest()?)))
                    .unzip();
                poll(&mut sockets, Some(timeout))?;
                let ready = sockets
                    .iter()
                    .zip(numbers)
                    .filter(|(socket, _)| !socket.revents().is_empty());
                self.touched.extend(ready.map(|(_, number)| number));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn tick(&mut self, now_ns: u64) {
        self.next_tick_ns = now_ns + TICK_NS;
        let token = self.plan.spec.access.token();
        let connecting_max = CONNECTING_MAX.div_ceil(self.plan.worker_count);
        let mut connecting = vec![0; self.plan.spec.endpoints.len()];
        for link in self.links.iter().filter(|link| link.is_connecting()) {
            connecting[link.place.member] += 1;
        }
        for link in &mut self.links {
            if link.place.options.auth_token != token {
                link.place.options.auth_token.clone_from(&token);
                link.connection.set_auth_token(token.clone());
            }
            let connecting = &mut connecting[link.place.member];
            if *connecting < connecting_max && !link.is_connecting() {
                link.revive(now_ns);
                *connecting += usize::from(link.is_connecting());
            }
        }
        let links = &mut self.links;
        let mut cancel = |link: usize, stream| links[link].connection.cancel(stream);
        self.calls
            .expire(now_ns, self.plan.spec.timeout.as_millis(), &mut cancel);
        let links = &self.links;
        for link in self.calls.take_lost_watches(|link| links[link].is_up()) {
            self.open_watches(link);
        }
        self.touched = (0..self.links.len()).collect();
    }

    /// Starts the operations that are due, and returns the start of the next one.
    fn start(&mut self, phase: &mut Phase, now_ns: u64, until_ns: u64) -> u64 {
        match phase {
            Phase::Connect | Phase::Watch => u64::MAX,
            Phase::Fill => {
                self.start_fill(now_ns);
                u64::MAX
            }
            Phase::Load(_) if now_ns < self.begin_ns => {
                // No socket was ready, but every connection may have free capacity.
                self.next_tick_ns = self.begin_ns;
                self.begin_ns
            }
            Phase::Load(None) => {
                if now_ns < until_ns {
                    self.start_closed();
                    return until_ns;
                }
                u64::MAX
            }
            Phase::Load(Some(schedule)) => self.start_open(schedule, now_ns, until_ns),
        }
    }

    fn start_fill(&mut self, now_ns: u64) {
        for place in 0..self.touched.len() {
            let number = self.touched[place];
            while self.calls.busy[number] < FILL_IN_FLIGHT && self.can_start(number) {
                let Some(asked) = self.calls.requests.fill(&mut self.request) else {
                    self.filled = true;
                    return;
                };
                self.submit(number, asked, now_ns, now_ns);
            }
        }
    }

    fn start_closed(&mut self) {
        for place in 0..self.touched.len() {
            let number = self.touched[place];
            while self.calls.busy[number] < self.links[number].quota
                && self.operations_left > 0
                && self.can_start(number)
            {
                let start_ns = self.plan.now_ns();
                self.begin(number, start_ns, start_ns);
            }
        }
    }

    fn start_open(&mut self, schedule: &mut Schedule, now_ns: u64, until_ns: u64) -> u64 {
        let Shape::Open { in_flight_max, .. } = self.plan.spec.shape else {
            return u64::MAX;
        };
        let in_flight_max = share(in_flight_max, self.number, self.plan.worker_count);
        let spread = self.spread();
        for _ in 0..STARTS_MAX {
            let start_ns = schedule.next_ns();
            if start_ns >= until_ns || self.operations_left == 0 {
                return until_ns.max(now_ns + TICK_NS);
            }
            if start_ns > now_ns {
                return start_ns;
            }
            if now_ns - start_ns > self.plan.spec.timeout.as_nanos() as u64 {
                // The operation expired before it could be sent.
                self.operations_left -= 1;
                let operation = self.calls.requests.unsent();
                self.calls.never_sent(operation, start_ns..now_ns);
                schedule.advance();
                continue;
            }
            if self.calls.open_count >= in_flight_max {
                return u64::MAX;
            }
            let free = (self.next_item..)
                .take(spread.round())
                .find(|item| self.can_start(spread.connection_of(*item)));
            let Some(item) = free else {
                return u64::MAX;
            };
            self.next_item = item + 1;
            let number = spread.connection_of(item);
            self.begin(number, start_ns, now_ns);
            self.touched.push(number);
            schedule.advance();
        }
        // More operations are due: return for the next turn at once.
        now_ns
    }

    fn can_start(&mut self, number: usize) -> bool {
        let link = &self.links[number];
        link.is_up()
            && link.connection.takes_calls()
            && self.allowance.as_mut().is_none_or(Allowance::permits)
    }

    /// Starts the next operation on a connection. Its planned start was `start_ns`.
    fn begin(&mut self, number: usize, start_ns: u64, now_ns: u64) {
        self.operations_left -= 1;
        let asked = self.calls.requests.next(start_ns, &mut self.request);
        self.submit(number, asked, start_ns, now_ns);
    }

    /// Sends a request. The timeout begins now and not at `start_ns`: otherwise every operation of a long backlog would
    /// expire at once, and none would succeed. The latency counts from `start_ns`.
    fn submit(&mut self, number: usize, asked: RequestInfo, start_ns: u64, now_ns: u64) {
        let expires_ns = now_ns.saturating_add(self.plan.spec.timeout.as_nanos() as u64);
        let token = self
            .calls
            .open(asked, &self.request, number, start_ns, now_ns..expires_ns);
        if let Some(allowance) = self
            .allowance
            .as_mut()
            .filter(|_| asked.operation.kind.writes())
        {
            allowance.add_started();
        }
        let connection = &mut self.links[number].connection;
        if asked.operation.kind == Kind::Renew {
            let renewals = &mut self.calls.renewals[number];
            let own = CallTable::renewal_token(number);
            match renewals.stream {
                Some(stream) => connection.send(stream, &self.request),
                None => renewals.stream = connection.start(asked.method, &self.request, false, own),
            }
            renewals.waiting.push_back(token);
        } else if let Some(stream) = connection.start(asked.method, &self.request, true, token) {
            self.calls.sent(token, stream);
        }
    }

    /// Sends the buffered data of the touched connections.
    fn flush(&mut self) {
        for &number in &self.touched {
            let calls = &mut self.calls;
            // Only a failed send needs the time.
            let clock = || self.plan.now_ns();
            let mut sink = |event: Event<'_>, at_ns| calls.handle(number, event, at_ns);
            self.links[number].flush(&clock, &mut sink);
        }
    }

    /// Returns the division among the connections of this thread.
    fn spread(&self) -> Spread {
        Spread::new(self.links.len(), self.plan.places.len())
    }

    /// Creates the watchers of one connection.
    fn open_watches(&mut self, number: usize) {
        let spec = &self.plan.spec.workload;
        let (worker, worker_count) = (self.number, self.plan.worker_count);
        // Each thread needs its share: it sees its leases expire only through its own watcher.
        let of_thread = share(spec.watcher_count() as usize, worker, worker_count);
        // Watchers, numbered over all connections, take the keys in turn.
        let mut watchers = self
            .spread()
            .items_of(number, of_thread)
            .map(|item| spec.watcher((item * worker_count + worker) as u64));
        let own = watchers.len();
        let streams = spec.loads.iter().map(|load| load.watch_streams).max();
        let streams = (streams.unwrap_or(1) as usize).clamp(1, own.max(1));
        for stream in 0..streams {
            let wanted = share(own, stream, streams);
            if wanted == 0 {
                continue;
            }
            let token = self.calls.open_watch(number, wanted);
            let connection = &mut self.links[number].connection;
            let mut on = None;
            for next in watchers.by_ref().take(wanted) {
                self.request.clear();
                self.calls.requests.watch(next, &mut self.request);
                self.calls.watch_asked(token, next, &self.request);
                match on {
                    Some(stream) => connection.send(stream, &self.request),
                    None => on = connection.start(Method::Watch, &self.request, false, token),
                }
                if on.is_none() {
                    break;
                }
            }
        }
        self.touched.push(number);
    }

    /// Returns whether all connections have been down for too long.
    fn lost(&self, now_ns: u64) -> bool {
        let patience_ns = self.plan.spec.patience.as_nanos() as u64;
        self.links.iter().all(|link| {
            link.down
                .as_ref()
                .is_some_and(|(since_ns, _)| now_ns.saturating_sub(*since_ns) > patience_ns)
        })
    }

    fn why_down(&self) -> Option<String> {
        self.links
            .iter()
            .find_map(|link| link.down.as_ref())
            .map(|(_, why)| why.clone())
    }
}
