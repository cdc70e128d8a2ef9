//! Turns of a shard's core: gather events, hand them to the shard, perform its effects.
//!
//! One task per shard, on the shard's core. A turn reads the clock once. Commits go to the log's writer, responses to
//! the connections of this core or by mail to other cores. Must never wait inside a turn. A shard with work left
//! gets its next turn after a timer, so that I/O proceeds in between.

mod effects;

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kontiki_datadir::checkpoint::{CheckpointResponse, CheckpointThread};
use kontiki_datadir::identity::IdentityFiles;
use kontiki_datadir::log::{LogDone, LogWriter};
use kontiki_datadir::segments::{DiskResponse, DiskThread, PreparedSegment};
use kontiki_datadir::{presence, removed};
use kontiki_engine::base::limits::SEAL_IDLE;
use kontiki_engine::base::{CoreId, Instant, ShardId};
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::event::{Answer, ClientRequest, Effects, EndReason, Event};
use kontiki_engine::shard::feed::Feed;
use kontiki_engine::shard::workers::WorkerResult;
use kontiki_engine::wal::{self, SegmentSequence};
use kontiki_host::clock::Clock;
use kontiki_runtime::io::executor::{Queue, Sleep, poll_timer, run_first, sleep, yield_if_needed};
use kontiki_runtime::io::fatal::fatal;
use kontiki_runtime::io::heap;
use kontiki_runtime::io::mailbox::{Receiver, Sender};
use kontiki_runtime::io::random::random_u64;
use kontiki_runtime::io::signals::Signal;
use kontiki_runtime::io::stats::CoreStats;
use kontiki_runtime::io::wake_flag::WakeFlag;

use super::active::LogBytes;
use super::checkpoint_reserve::CheckpointReserve;
use super::demand::{Demand, Offer};
use super::group::{Group, Peers};
use super::heap_meter::HeapMeter;
use super::leaders::Leaders;
use super::milestones::{Milestones, NoteTaker};
use super::recorder::Recorder;
use super::router::{Doorbell, Outbound, Router, Session};
use super::scrub::Scrubbed;
use super::tick::Tick;
use super::timing::Timing;
use super::waits::Waits;
use super::workers::Workers;
use crate::limits::FEED_STEPS;

/// Pause of background work during a commit. The log's thread shares the core's CPU, and may have no better priority.
const COMMIT_PAUSE: Duration = Duration::from_micros(100);
/// Age of a turn up to which it begins further slices. A slice in cached memory is much shorter than the pause after it.
const SLICES_TIME: Duration = Duration::from_micros(150);

/// Most responses of a turn that leave before its messages to peers. More would delay the next round of reads.
const RESPONSES_FIRST_MAX: usize = 2;

/// Mail from one core to another.
#[derive(Debug)]
pub enum Mail {
    /// Responses for connections of the receiving core.
    Answers(Vec<Answer>),
    /// Committed changes, for watches of the receiving core.
    Changes(Offer),
}

/// Parts of a shard's core.
pub struct ShardCore {
    /// The replica.
    pub shard: Shard,
    /// This core.
    pub core: CoreId,
    /// Clock, the same for all cores.
    pub clock: Clock,
    /// Counters of the core.
    pub stats: Arc<CoreStats>,
    /// The log's write path.
    pub writer: LogWriter<LogBytes>,
    /// Thread that makes segments.
    pub disk: DiskThread,
    /// Responses of the disk thread.
    pub disk_responses: Receiver<DiskResponse>,
    /// Responses of the checkpoint thread. Declared before the thread and so dropped first: the thread can then end
    /// without waiting for room here.
    pub checkpoint_responses: Receiver<CheckpointResponse>,
    /// Thread that writes checkpoints.
    pub checkpoints: CheckpointThread,
    /// Keeps the record of the held state.
    pub recorder: Recorder,
    /// Directory of the segments.
    pub log_directory: PathBuf,
    /// Identity of the member, for a new feature level.
    pub identity: Arc<IdentityFiles>,
    /// Doorbell that wakes the shard's task.
    pub doorbell: Rc<Doorbell>,
    /// Requests of this core's connections.
    pub local: Rc<Outbound>,
    /// Requests of other cores' connections.
    pub remote: Receiver<Vec<ClientRequest>>,
    /// This core's connections.
    pub router: Rc<Router>,
    /// Mailboxes of the other cores, by id; `None` for this core.
    pub cores: Vec<Option<Sender<Mail>>>,
    /// Steps of the shutdown. A change rings the doorbell.
    pub ending: Rc<Ending>,
    /// Mailboxes that tell the cores to stop, this core included.
    pub stop: Vec<Sender<Signal>>,
    /// Segments to scrub, and the damage that was found.
    pub scrubbed: Rc<Scrubbed>,
    /// Memory the process has allocated, in bytes.
    pub memory_used_bytes: Box<dyn Fn() -> u64>,
    /// Gives the shard the limits that depend on the present memory budget.
    pub apply_budget: Box<dyn Fn(&mut Shard)>,
    /// Open watches of all cores.
    pub demand: Arc<Demand>,
    /// Leaders and term, as the connections of all cores read them.
    pub leaders: Arc<Leaders>,
    /// Times of recent entries, for the same readers.
    pub milestones: Arc<Milestones>,
}

/// Steps of a member's shutdown.
#[derive(Debug, Default)]
pub struct Ending {
    /// Set first: the member hands over leadership and still accepts requests. Writes wait for the next leader.
    pub leaving: Cell<bool>,
    /// Set from the start of a hand-over until the next leader is known. Updated at the end of each turn after
    /// `leaving` is set.
    pub handing_over: Cell<bool>,
    /// Set last: the member accepts no new requests.
    pub stopping: Cell<bool>,
}

/// Events gathered for a turn.
#[derive(Default)]
struct Gathered {
    requests: Vec<ClientRequest>,
    /// Responses of other shards.
    answers: Vec<Answer>,
    done: VecDeque<LogDone<LogBytes>>,
    prepared: VecDeque<DiskResponse>,
    checkpoint: VecDeque<CheckpointResponse>,
    results: VecDeque<WorkerResult>,
    /// Set when the shard's deadline has passed between two ticks.
    deadline: bool,
    more: bool,
}

/// The task of one shard.
pub struct Turns {
    core: ShardCore,
    group: Group,
    /// Way to the other shards of this member.
    session: Session,
    gathered: Gathered,
    /// Wakes by other cores and by background threads, except for the log's.
    mail: WakeFlag,
    effects: Effects,
    /// File of the spare segment.
    spare: Option<PreparedSegment>,
    /// Segments to recycle that the disk thread has not accepted yet, oldest first.
    needless: VecDeque<PathBuf>,
    tick: Tick,
    last_write: Instant,
    pause: Option<Sleep>,
    /// Responses for other cores, gathered over a turn. Ends with the last core that has any.
    outgoing: Vec<Vec<Answer>>,
    /// Responses for this core in this turn.
    local_answer_count: usize,
    reserve: CheckpointReserve,
    feed: Feed,
    /// Changes of this turn, with the cores that get them.
    offers: Vec<(CoreId, Offer)>,
    /// Cores whose mailboxes had no room for their last batch.
    lost: Vec<CoreId>,
    timing: Timing,
    waits: Waits,
    notes: NoteTaker,
    heap: HeapMeter,
    workers: Workers,
    /// Whether this member has begun to serve clients.
    serving: bool,
    /// Whether all cores were told that this member was removed.
    removal_told: bool,
    /// Time at which the shard was told to stop.
    stopped_at: Option<Instant>,
}

impl Turns {
    /// Prepares the task; the active segment must be open in the writer already.
    #[must_use]
    pub fn new(mut core: ShardCore, peers: Box<dyn Peers>) -> Turns {
        core.shard.report_to(core.stats.activity.clone());
        core.stats.shard.get_or_init(|| core.shard.id());
        core.shard.set_log_room(core.disk.room_bytes());
        (core.apply_budget)(&mut core.shard);
        core.publish_files();
        let group = Group::new(
            peers,
            core.clock,
            core.log_directory.clone(),
            Arc::clone(&core.identity),
            core.writer.mode(),
        );
        Turns {
            gathered: Gathered::default(),
            mail: WakeFlag::default(),
            effects: Effects::default(),
            spare: None,
            session: core.router.open(),
            needless: VecDeque::new(),
            tick: Tick::default(),
            last_write: Instant::default(),
            pause: None,
            outgoing: Vec::new(),
            local_answer_count: 0,
            reserve: CheckpointReserve::default(),
            feed: Feed::default(),
            offers: Vec::new(),
            lost: Vec::new(),
            timing: Timing::default(),
            waits: Waits::default(),
            notes: NoteTaker::default(),
            heap: HeapMeter::default(),
            workers: Workers::new(core.cores.len()),
            serving: false,
            removal_told: false,
            stopped_at: None,
            group,
            core,
        }
    }

    /// Returns whether this is the only member of its group.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.core.shard.is_alone()
    }

    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.core.shard.raft().leader().is_some()
    }

    /// Runs turns until this member serves: it leads and has committed an entry of its term, or it knows the leader. As
    /// with etcd, the member list shows its name by then.
    pub async fn until_serving(&mut self) {
        self.turn();
        while !(self.core.shard.has_started() || self.group.is_removed()) {
            self.next_turn().await;
        }
    }

    /// Waits for events and runs a turn. Other cores may send faster than this core turns.
    async fn next_turn(&mut self) {
        yield_if_needed().await;
        poll_fn(|cx| self.poll_gather(cx)).await;
        self.turn();
    }

    /// Runs turns until the member stops and all accepted requests are answered, durable and sealed. Requests that need
    /// other members get a limited time, because these may be gone. A removed member then ends the process.
    pub async fn run(mut self) {
        self.serving = true;
        while !self.is_done() {
            self.next_turn().await;
        }
        // The last responses to forwards must reach the kernel.
        while self.group.peers.is_offloading() {
            sleep(Duration::from_millis(1)).await;
        }
        if self.has_left_cluster() {
            removed::end(&self.core.log_directory);
        }
        self.core.recorder.finish(&self.core.shard).await;
    }

    /// A member leaves the root shard last.
    fn has_left_cluster(&self) -> bool {
        self.group.is_removed() && self.core.shard.id() == ShardId::ROOT
    }

    /// Stops a member that its group has removed, as a signal would: pending calls get their responses, and new calls
    /// go to other members.
    #[cold]
    fn leave_group(&mut self) {
        if !self.serving {
            removed::end(&self.core.log_directory);
        }
        if !std::mem::replace(&mut self.removal_told, true) {
            tracing::error!("{}: stopping", EndReason::Removed);
            for core in &self.core.stop {
                // A full mailbox has a signal to stop already.
                let _told = core.send(Signal::Removed);
            }
        }
    }

    fn is_done(&self) -> bool {
        self.stopped_at
            .is_some_and(|at| self.core.shard.may_exit(self.core.clock.now().since(at)))
    }

    /// Gathers events. Pending while there are none.
    fn poll_gather(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let core = &mut self.core;
        let gathered = &mut self.gathered;
        let mut ready = core.doorbell.poll_rung(cx).is_ready();
        core.local.take_into(&mut gathered.requests);
        if let Some(cx) = &mut self.mail.take(cx) {
            while let Poll::Ready(Some(mut batch)) = core.remote.poll_receive(cx) {
                gathered.requests.append(&mut batch);
                core.stats.count_mail();
            }
            while let Poll::Ready(Some(answer)) = core.disk_responses.poll_receive(cx) {
                gathered.prepared.push_back(answer);
                ready = true;
            }
            while let Poll::Ready(Some(answer)) = core.checkpoint_responses.poll_receive(cx) {
                gathered.checkpoint.push_back(answer);
                ready = true;
            }
            self.group.poll_threads(cx);
        }
        ready |= !gathered.requests.is_empty();
        ready |= self
            .session
            .poll_answers(cx, &mut gathered.answers)
            .is_ready();
        while let Poll::Ready(done) = core.writer.poll_done(cx) {
            gathered.done.push_back(done);
            ready = true;
        }
        while self.workers.has_jobs()
            && let Poll::Ready(Some(result)) = self.workers.poll_result(cx)
        {
            gathered.results.push_back(result);
            ready = true;
        }
        ready |= self.tick.poll_overdue(cx);
        ready |= self.group.poll_gather(cx);
        if self.group.poll_deadline(cx) {
            gathered.deadline = true;
            ready = true;
        }
        if poll_timer(&mut self.pause, cx) {
            gathered.more = true;
            ready = true;
        }
        if ready {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    fn turn(&mut self) {
        let now = self.core.clock.now();
        if self.gathered.deadline {
            self.tick.bring_forward(now);
        }
        let tick = self.tick.take(now);
        self.core.stats.turn_begin(now);
        let has_synced = !self.gathered.done.is_empty();
        self.feed.begin_turn(
            &self.core.shard,
            self.core.demand.has_watches(self.core.shard.id()),
        );
        self.core.shard.begin_turn(now);
        self.core
            .shard
            .set_files_deleted(presence::is_deleted(), now);
        let mut steps = self
            .core
            .shard
            .turn_steps(self.gathered.requests.len() + self.group.event_count());
        let steps = &mut steps;
        // Before the completion of the last commit, so that the next commit contains these requests and entries.
        self.hand_in_messages(now, steps);
        // Also before it, for the same reason.
        self.release_writes(now);
        self.hand_in_log(now, steps);
        if !self.gathered.checkpoint.is_empty() {
            self.hand_in_checkpoints(now, steps);
        }
        if !self.gathered.results.is_empty() {
            self.hand_in_results(now, steps);
        }
        if std::mem::take(&mut self.gathered.deadline) || tick {
            self.hand_in_periodic(tick, now, steps);
        }
        self.hand_in_damage(now, steps);
        self.hand_in_shutdown(now, steps);
        let is_idle = tick && now.since(self.last_write) >= SEAL_IDLE;
        if (is_idle || self.stopped_at.is_some()) && self.core.shard.needs_seal() {
            self.hand_in(Event::LogIdle, now, steps);
        }
        if std::mem::take(&mut self.gathered.more) {
            self.hand_in(Event::Continue, now, steps);
            while self.core.shard.has_pressing_work()
                && self.core.clock.now().since(now) < SLICES_TIME
            {
                self.hand_in(Event::Continue, now, &mut self.core.shard.turn_steps(0));
            }
        }
        // The leader's own sync may have committed the entries.
        self.release_writes(now);
        let shard = &self.core.shard;
        let (term, loss) = (shard.raft().term(), shard.leader_loss());
        self.core.leaders.observe(shard.id(), term, loss, now);
        let (milestones, clock) = (&self.core.milestones, self.core.clock);
        self.notes.note_turn(milestones, shard, now, clock);
        // First, so that a request for progress that follows a response finds the revision of that response.
        self.offer_changes();
        if !self.outgoing.is_empty() {
            self.mail_answers();
        }
        self.group
            .release_held(&mut self.core.shard, &mut self.effects, now);
        self.send_awaited();
        if !self.offers.is_empty() {
            self.mail_changes();
        }
        // If the sync is complete already, its turn follows at once. That turn always flushes and does the bookkeeping.
        if has_synced || !self.core.writer.has_done() {
            self.group.peers.flush();
            self.end_turn(now);
        }
        if tick && !is_idle && self.is_between_requests() {
            heap::prefault();
        }
        let end = self.core.clock.now();
        self.waits.end_turn(&self.core.shard, tick, now, end);
        self.core.stats.turn_end(end);
    }

    /// Hands in the requests of clients, the responses of other shards and the events of peers.
    fn hand_in_messages(&mut self, now: Instant, steps: &mut Steps) {
        if !self.gathered.requests.is_empty() {
            let mut requests = std::mem::take(&mut self.gathered.requests);
            self.hand_in(Event::Requests(&mut requests), now, steps);
            self.gathered.requests = requests;
        }
        for answer in std::mem::take(&mut self.gathered.answers) {
            self.hand_in(Event::Answered(answer), now, steps);
        }
        while let Some(event) = self.group.next_event() {
            let is_last = self.group.event_count() == 0;
            if is_last {
                self.hand_in(event, now, steps);
            } else if let Some(event) = self.core.shard.queue_message(event, now) {
                self.hand_in(event, now, steps);
            }
        }
    }

    /// Hands in completed writes of the log, and prepared segments.
    fn hand_in_log(&mut self, now: Instant, steps: &mut Steps) {
        while let Some(done) = self.gathered.done.pop_front() {
            match done {
                LogDone::Durable {
                    bytes: LogBytes::Commit(commit),
                    ..
                } => {
                    self.last_write = now;
                    self.core.stats.count_sync(self.timing.commit_age(now));
                    self.hand_in(Event::CommitDurable(commit), now, steps);
                }
                LogDone::Durable {
                    bytes: LogBytes::Opening(opening),
                    ..
                } => {
                    self.hand_in(Event::SegmentOpened(opening), now, steps);
                    self.core.publish_files();
                }
                LogDone::Opened { .. } => {}
            }
        }
        while let Some(answer) = self.gathered.prepared.pop_front() {
            self.segment_prepared(answer, now, steps);
        }
    }

    /// Hands in the responses of the checkpoint thread.
    #[cold]
    fn hand_in_checkpoints(&mut self, now: Instant, steps: &mut Steps) {
        while let Some(answer) = self.gathered.checkpoint.pop_front() {
            let event = match answer {
                CheckpointResponse::Written => Event::CheckpointBlock,
                CheckpointResponse::Durable(id) => {
                    self.reserve.used();
                    self.hand_in(Event::CheckpointDurable(id), now, steps);
                    self.core.publish_files();
                    continue;
                }
                CheckpointResponse::Failed => {
                    self.reserve.used();
                    Event::CheckpointFailed
                }
                CheckpointResponse::Reserved(held_bytes) => {
                    self.reserve.responded(held_bytes, now);
                    continue;
                }
                CheckpointResponse::Read { read, bytes } => Event::CheckpointRead { read, bytes },
            };
            self.hand_in(event, now, steps);
        }
    }

    /// Hands in the results of workers.
    #[cold]
    fn hand_in_results(&mut self, now: Instant, steps: &mut Steps) {
        while let Some(result) = self.gathered.results.pop_front() {
            self.hand_in(Event::JobDone(result), now, steps);
        }
    }

    /// Hands in a tick or a deadline.
    #[cold]
    fn hand_in_periodic(&mut self, tick: bool, now: Instant, steps: &mut Steps) {
        if tick {
            self.measure_memory(now);
            let offloads = self.workers.are_needed(&self.core.stats, now);
            self.core.shard.set_offloading(offloads);
            self.core.shard.set_log_room(self.core.disk.room_bytes());
            let retransmission_ms = kontiki_runtime::io::retransmission::shortest_ms();
            self.core.shard.set_retransmission_ms(retransmission_ms);
        }
        let memory_used_bytes = self.heap.usage.used_bytes;
        self.core.shard.set_wall_time(kontiki_host::clock::wall());
        self.hand_in(Event::Tick { memory_used_bytes }, now, steps);
        if tick {
            while let Some(peer) = self.group.peers.take_stalled() {
                self.hand_in(Event::PeerStalled(peer), now, steps);
            }
            self.reserve_checkpoint(now, steps);
            self.core.recorder.observe(&self.core.shard);
        }
    }

    /// Hands in the findings of the scrub.
    fn hand_in_damage(&mut self, now: Instant, steps: &mut Steps) {
        while let Some(finding) = self.core.scrubbed.take_finding() {
            self.hand_in(finding.event(), now, steps);
        }
    }

    /// Hands in the steps of a shutdown that are due.
    fn hand_in_shutdown(&mut self, now: Instant, steps: &mut Steps) {
        let leaving = self.core.ending.leaving.get();
        if leaving && self.stopped_at.is_none() && self.core.shard.may_hand_over() {
            // Repeated as soon as an attempt has failed: its target may hang while another member can lead.
            // `handing_over` is read between turns only.
            self.hand_in(Event::HandOver, now, steps);
        }
        if self.core.ending.stopping.get() && self.stopped_at.is_none() {
            self.stopped_at = Some(now);
            self.hand_in(Event::Stop, now, steps);
        }
    }

    /// Sends what clients wait for, the most urgent first. Each send may hand this CPU to the receiver.
    fn send_awaited(&mut self) {
        let ShardCore { shard, writer, .. } = &self.core;
        let count = std::mem::take(&mut self.local_answer_count);
        if (1..=RESPONSES_FIRST_MAX).contains(&count) && !writer.is_busy() {
            run_first(Queue::Connections, count);
        }
        // The announcement of a queued write must leave in this turn.
        match shard.raft().lone_committer() {
            Some(follower) if shard.queued_write_count() == 0 => {
                self.group.peers.flush_to(follower)
            }
            _ => self.group.peers.flush(),
        }
        writer.flush();
    }

    /// Does the bookkeeping of a turn, after its bytes have left.
    fn end_turn(&mut self, now: Instant) {
        self.give_up_segments();
        let has_retries =
            self.feed.was_lost || !self.needless.is_empty() || !self.outgoing.is_empty();
        let is_dormant = self.core.shard.is_dormant() && !has_retries;
        self.tick.set_dormant(is_dormant, now);
        // A tick takes longer than a put, so it comes early only while no request waits.
        if self.is_between_requests() {
            self.tick.bring_forward(now);
        }
        self.group.end_turn(&self.core.shard, is_dormant, now);
        if self.has_left_cluster() {
            self.leave_group();
        }
        if self.core.ending.leaving.get() {
            let handing_over = self.core.shard.is_handing_over();
            self.core.ending.handing_over.set(handing_over);
        }
        if self.pause.is_none() && (self.core.shard.has_work() || self.feed.has_more) {
            let may_sleep = self.core.shard.waits_for_commit_only() && !self.feed.has_more;
            let pause = if may_sleep {
                COMMIT_PAUSE
            } else {
                Duration::ZERO
            };
            self.pause = Some(sleep(pause));
        }
        self.timing.end_turn(&self.core.shard, now);
    }

    fn is_between_requests(&self) -> bool {
        self.core.shard.is_answered() && !self.core.writer.is_busy()
    }

    fn release_writes(&mut self, now: Instant) {
        if let Some(mut steps) = self.core.shard.release_writes(now) {
            self.hand_in(Event::Continue, now, &mut steps);
        }
    }

    fn measure_memory(&mut self, now: Instant) {
        if self.heap.is_due(now) {
            let (used_bytes, shard) = ((self.core.memory_used_bytes)(), &mut self.core.shard);
            (self.core.apply_budget)(shard);
            let usage = self.heap.measure_shard(used_bytes, shard.keyspace(), now);
            self.heap.perform(shard.heap_measured(usage, now));
        }
    }

    /// Reads the committed changes while there are watches, and chooses the cores that get them.
    fn offer_changes(&mut self) {
        if self.core.shard.is_fenced() {
            self.feed = Feed::default();
            return;
        }
        let wants_previous = self.core.demand.wants_previous(self.core.shard.id());
        let mut steps = Steps::new(FEED_STEPS);
        let Some(batch) = self.feed.read(&self.core.shard, wants_previous, &mut steps) else {
            return;
        };
        self.core.demand.offer(batch, &self.lost, &mut self.offers);
        self.lost.clear();
    }

    fn mail_changes(&mut self) {
        for (core, offer) in self.offers.drain(..) {
            let Some(mailbox) = &self.core.cores[core.0 as usize] else {
                self.core.router.deliver_changes(offer);
                continue;
            };
            if mailbox.send(Mail::Changes(offer)).is_err() {
                self.lost.push(core);
                self.feed.was_lost = true;
            }
        }
    }

    fn hand_in(&mut self, event: Event<'_>, now: Instant, steps: &mut Steps) {
        self.timing.note_event(&event, &self.core.shard, now);
        let from = self.waits.before_event(&event, &self.core.shard, now);
        self.core.shard.handle(event, now, steps, &mut self.effects);
        self.waits.after_event(from, &self.core.shard, now);
        if let Some(from) = from {
            self.notes.after_event(from, &self.core.shard);
        }
        self.perform(now);
    }

    /// Keeps room on the disk for the next checkpoint, and tells the shard when there is none.
    fn reserve_checkpoint(&mut self, now: Instant, steps: &mut Steps) {
        let Some(needed) = self.core.shard.next_checkpoint_bytes() else {
            return;
        };
        if let Some(size_bytes) = self.reserve.next_request(needed, now)
            && let Err(error) = self.core.checkpoints.reserve(size_bytes)
        {
            fatal(error);
        }
        if let Some(has_room) = self.reserve.changed_room(needed) {
            self.hand_in(Event::CheckpointRoom(has_room), now, steps);
        }
    }

    #[cold]
    fn segment_prepared(&mut self, answer: DiskResponse, now: Instant, steps: &mut Steps) {
        match answer {
            DiskResponse::Ready(segment) => {
                let salt = match random_u64() {
                    Ok(random) => random.max(1),
                    Err(error) => fatal(format_args!("cannot read random bytes: {error}")),
                };
                let sequence = SegmentSequence(segment.sequence);
                self.spare = Some(segment);
                self.hand_in(
                    Event::SegmentPrepared(wal::PreparedSegment { sequence, salt }),
                    now,
                    steps,
                );
            }
            DiskResponse::OutOfSpace { .. } => self.hand_in(Event::SegmentRefused, now, steps),
            DiskResponse::Failed { error, .. } => {
                fatal(format_args!("cannot create the next log segment: {error}"));
            }
        }
    }
}
