//! The side of a shard's core that serves the other members of its group.
//!
//! Owns the connections to the peers, the timer for heartbeats and elections, reads of the log for followers that lag,
//! and the writes of known members and of the identity. Must never wait: slow work runs on background threads, and its
//! results are events of a later turn.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kontiki_datadir::directory::DirectoryError;
use kontiki_datadir::diverged;
use kontiki_datadir::identity::IdentityFiles;
use kontiki_datadir::known;
use kontiki_datadir::log::WriteMode;
use kontiki_datadir::presence;
use kontiki_engine::base::{FeatureLevel, Incarnation, Instant, MemberId};
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::event::{
    Admission, Effects, EndReason, Event, KnownMembers, LogRead, PeerMessage,
};
use kontiki_host::clock::{Clock, pause};
use kontiki_runtime::io::background::spawn_background;
use kontiki_runtime::io::executor::{Sleep, poll_timer, sleep};
use kontiki_runtime::io::fatal::fatal;
use kontiki_runtime::io::mailbox::{Receiver, Sender, mailbox};

use super::announce::{self, Announcer};
use super::log_reads::LogReads;

/// Shortest time to the next deadline: a shard that cannot act on one that has passed must not keep the core.
const DEADLINE_PAUSE: Duration = Duration::from_millis(1);
/// Pause between two attempts to store a file on a full disk.
const SPACE_RETRY: Duration = Duration::from_secs(1);
/// Events from other members that one turn of a shard handles.
const PEER_EVENTS_PER_TURN_MAX: usize = 256;

/// Connections to the other members. Nothing in it blocks, and messages may be lost.
pub trait Peers {
    /// Sets the peer URLs of all other members: connects to new members and disconnects removed ones.
    fn set_peers(&mut self, peers: &[(MemberId, Vec<String>)]);
    /// Sets which connections are accepted from now on.
    fn set_admission(&mut self, admission: Admission);
    /// Queues a message; it leaves with the next flush.
    fn send(&mut self, to: MemberId, message: PeerMessage);
    /// Sends the queued messages. Called at the end of each turn.
    fn flush(&mut self);
    /// Sends the queued messages for one peer.
    fn flush_to(&mut self, peer: MemberId);
    /// Returns whether flushed messages still wait for a background thread. That thread never waits for a peer.
    fn is_offloading(&self) -> bool;
    /// Returns the next peer whose connection for entries has stalled since it was last returned.
    fn take_stalled(&mut self) -> Option<MemberId>;
    /// Returns the next event; events of one peer come in order.
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<PeerEvent>;
}

/// An event on the connection to a peer.
#[derive(Debug)]
pub enum PeerEvent {
    /// A message. The connection has authenticated its sender.
    Received {
        /// The sender.
        from: MemberId,
        /// Data directory of the sender.
        incarnation: Incarnation,
        /// Highest feature level that its build knows.
        level: FeatureLevel,
        /// The message.
        message: PeerMessage,
    },
    /// The connection was closed: messages in flight are lost. Reported once, until the next message of the member.
    Disconnected(MemberId),
    /// The connection ended after a long silence. The member may still run, and its other connections may work.
    Silent(MemberId),
}

/// Content of a small file that is durable.
enum Stored {
    Known(KnownMembers),
    Level(FeatureLevel),
}

/// A member's side of its group.
pub(super) struct Group {
    pub(super) peers: Box<dyn Peers>,
    clock: Clock,
    log_directory: PathBuf,
    events: VecDeque<PeerEvent>,
    log_reads: LogReads,
    /// Parts of the log that were read, until the next turn.
    reads: VecDeque<(LogRead, Vec<u8>)>,
    identity: Arc<IdentityFiles>,
    /// Results of the threads that store small files; one write of each kind is in flight at a time.
    stored_sender: Sender<Stored>,
    stored: Receiver<Stored>,
    stored_events: VecDeque<Stored>,
    /// Peer URLs as last handed to `peers`.
    others: Vec<(MemberId, Vec<String>)>,
    /// Timer that fires at the shard's next deadline or earlier.
    deadline: Option<(Instant, Sleep)>,
    /// Timer for the writes and messages that the shard holds.
    held_due: Option<Sleep>,
    announcer: Announcer,
    /// Whether this member was removed.
    removed: bool,
}

impl Group {
    pub(super) fn new(
        peers: Box<dyn Peers>,
        clock: Clock,
        log_directory: PathBuf,
        identity: Arc<IdentityFiles>,
        mode: WriteMode,
    ) -> Group {
        let (stored_sender, stored) = mailbox(2);
        Group {
            peers,
            clock,
            log_reads: LogReads::start(log_directory.clone(), mode),
            log_directory,
            identity,
            events: VecDeque::new(),
            reads: VecDeque::new(),
            stored_sender,
            stored,
            stored_events: VecDeque::new(),
            others: Vec::new(),
            deadline: None,
            held_due: None,
            announcer: Announcer::default(),
            removed: false,
        }
    }

    /// Collects the results of background threads.
    pub(super) fn poll_threads(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(stored)) = self.stored.poll_receive(cx) {
            self.stored_events.push_back(stored);
        }
        while let Poll::Ready(read) = self.log_reads.poll_done(cx) {
            self.reads.push_back(read);
        }
    }

    /// Collects messages of peers. Returns whether there is any event, or held messages are due.
    pub(super) fn poll_gather(&mut self, cx: &mut Context<'_>) -> bool {
        while self.events.len() < PEER_EVENTS_PER_TURN_MAX
            && let Poll::Ready(event) = self.peers.poll_event(cx)
        {
            self.events.push_back(event);
        }
        poll_timer(&mut self.held_due, cx)
            || !(self.events.is_empty() && self.stored_events.is_empty() && self.reads.is_empty())
    }

    /// Returns whether the shard's deadline has passed.
    pub(super) fn poll_deadline(&mut self, cx: &mut Context<'_>) -> bool {
        self.deadline
            .take_if(|(_, timer)| Pin::new(timer).poll(cx).is_ready())
            .is_some()
    }

    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    /// Returns the next event for the shard.
    pub(super) fn next_event(&mut self) -> Option<Event<'static>> {
        if let Some(event) = self.events.pop_front() {
            self.announcer.elections.note(&event);
            return Some(match event {
                PeerEvent::Received {
                    from,
                    incarnation,
                    level,
                    message,
                } => Event::Peer {
                    from,
                    incarnation,
                    level,
                    message,
                },
                PeerEvent::Disconnected(peer) => Event::PeerDisconnected(peer),
                PeerEvent::Silent(peer) => Event::PeerSilent(peer),
            });
        }
        if let Some(stored) = self.stored_events.pop_front() {
            return Some(match stored {
                Stored::Known(known) => Event::KnownMembersStored(known),
                Stored::Level(level) => Event::LevelStored(level),
            });
        }
        let (read, bytes) = self.reads.pop_front()?;
        Some(Event::LogRead { read, bytes })
    }

    /// Performs the effects that concern other members, except for messages. Called only if [`Effects::has_rare`].
    pub(super) fn perform(&mut self, effects: &mut Effects, shard: &Shard) {
        if let Some(admission) = effects.admission.take() {
            self.peers.set_admission(admission);
            // Each change of the members comes with an admission.
            self.follow_membership(shard);
        }
        for read in effects.log_reads.drain(..) {
            self.log_reads.request(read);
        }
        if let Some(known) = effects.known_members.take() {
            self.store(Stored::Known(known));
        }
        if let Some(level) = effects.store_level.take() {
            self.store(Stored::Level(level));
        }
        match effects.end {
            None => {}
            Some(reason @ EndReason::Diverged { outcome, .. }) => {
                diverged::end(&self.log_directory, reason, outcome)
            }
            // Messages and responses about the removal leave first.
            Some(EndReason::Removed) => self.removed = true,
            Some(reason) => fatal(reason),
        }
    }

    /// Returns whether the group has removed this member, which must then stop in order.
    pub(super) fn is_removed(&self) -> bool {
        self.removed
    }

    /// Queues the held messages that are due.
    pub(super) fn release_held(&mut self, shard: &mut Shard, effects: &mut Effects, now: Instant) {
        let due = shard.end_turn(now, effects);
        self.send(effects);
        self.held_due = due.map(|due| sleep(due.since(self.clock.now())));
    }

    /// Ends a turn: arms the timer, and logs changes.
    pub(super) fn end_turn(&mut self, shard: &Shard, is_dormant: bool, now: Instant) {
        self.arm(shard.next_deadline().filter(|_| !is_dormant), now);
        // A removed member knows no leader any more, and needs none.
        if !self.removed {
            self.announcer.observe(shard, now);
        }
    }

    /// Queues the messages. [`Self::perform`] comes first, so that their receivers are known.
    pub(super) fn send(&mut self, effects: &mut Effects) {
        for (to, message) in effects.messages.drain(..) {
            self.peers.send(to, message);
        }
    }

    fn follow_membership(&mut self, shard: &Shard) {
        let own = shard.raft().id();
        let members = shard.members_at_head().into_iter();
        let others: Vec<(MemberId, Vec<String>)> = members
            .filter(|member| member.id != own)
            .map(|member| (member.id, member.peer_urls))
            .collect();
        // Most changes leave the addresses as they are.
        if self.others != others {
            self.peers.set_peers(&others);
            announce::members(&self.others, &others);
            self.others = others;
        }
    }

    /// Arms the timer. Each message of the leader postpones the deadline. The timer is replaced only after a third of its
    /// time: often enough that it does not fire between heartbeats.
    fn arm(&mut self, due: Option<Instant>, now: Instant) {
        let Some(due) = due else {
            return;
        };
        let suffices = |at: Instant| at <= due && due.since(at) <= at.since(now) / 2;
        if self.deadline.as_ref().is_some_and(|(at, _)| suffices(*at)) {
            return;
        }
        // The turn took a while since `now`.
        let span = due.since(self.clock.now().max(now)).max(DEADLINE_PAUSE);
        self.deadline = Some((due, sleep(span)));
    }

    /// Stores a small file on a background thread, because that waits for the disk twice.
    fn store(&self, content: Stored) {
        let (directory, identity) = (self.log_directory.clone(), Arc::clone(&self.identity));
        let done = self.stored_sender.clone();
        let thread = spawn_background("small-file", move || {
            store_patiently(|| match &content {
                Stored::Known(known) => known::store(&directory, known),
                Stored::Level(level) => identity.raise(*level),
            });
            done.send_waiting(content);
        });
        if let Err(error) = thread {
            fatal(format_args!("cannot start a thread: {error}"));
        }
    }
}

/// Stores a file, and waits while the disk is full or the files are deleted: the shard acts on it only afterwards.
fn store_patiently(store: impl Fn() -> Result<(), DirectoryError>) {
    loop {
        match store() {
            Ok(()) => return,
            Err(error) if error.is_out_of_space() || presence::check_deleted() => {
                pause(SPACE_RETRY);
            }
            Err(error) => fatal(error),
        }
    }
}
