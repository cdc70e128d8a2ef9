//! One gRPC call, and what it waits for.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use kontiki_engine::base::fair_queue::Turn;
use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::keyspace::request::RangeRequest;
use kontiki_engine::shard::LeaderLoss;
use kontiki_engine::shard::event::{Caller, Request};
use kontiki_engine::shard::renewal_stream::RenewalStream;
use kontiki_etcd::api::method::{Method, Recipe, Shape};
use kontiki_etcd::api::status::Status;
use kontiki_stalls::Stages;

use super::large::LargeResponse;
use super::recipes::Handle;
use crate::budget::Share;
use crate::budget::stall::StallClock;
use crate::limits::EDGE_CALL_BYTES;
use crate::wire::grpc::{Assembler, Head, RequestFields, Token};

/// Call from the head of its request to the end of its response.
pub(super) struct Call<S = State> {
    /// Tells successive calls in one slot apart.
    pub(super) generation: u16,
    /// Stream of the connection.
    pub(super) stream: u32,
    pub(super) method: Method,
    pub(super) caller: Caller,
    /// Token of a watch stream. It may expire before a later watch is created.
    pub(super) token: Option<Token>,
    /// Set if the call waits for memory. Other calls are rejected when their share is full.
    pub(super) may_wait: bool,
    /// Request of a read, or of a write that returns values, until its response has room.
    pub(super) message: Option<Bytes>,
    /// Fields of a call that may be passed to the source of a migration, until its message has room.
    pub(super) to_pass: Option<Box<(Head, RequestFields)>>,
    pub(super) state: S,
    /// Shard that was asked. Before that, the one that the client names for a snapshot, a hash or a compaction.
    pub(super) shard: ShardId,
    /// Set if the client has named a shard.
    pub(super) names_shard: bool,
    /// Set if the call is to fail while there is no leader.
    pub(super) needs_leader: bool,
    /// Time without a leader from which pending renewals are sent to another member.
    pub(super) moves_at: Option<LeaderLoss>,
    /// Set once a write was submitted. From then on, no error of the connection may say that it was rejected.
    pub(super) is_write: bool,
    /// Token of a large write. Dropping it cancels the write, if that still waits for its turn.
    pub(super) interest: Option<Arc<()>>,
    /// Content type of the response, if it is not the plain one.
    pub(super) content_type: Option<Box<[u8]>>,
    /// Set once the response has begun.
    pub(super) has_begun: bool,
    /// Deadline of the client, if it has sent one.
    pub(super) deadline: Option<Instant>,
    pub(super) began: Instant,
    /// Begin of its wait for memory, or for the shard.
    pub(super) asked: Instant,
    /// Times at which the shard began to work on it, and at which the response was back.
    pub(super) executed: Option<(Instant, Instant)>,
    /// Lengths of the stages before `asked`. A call may wait for memory before and after a visit to the shard.
    pub(super) earlier: Stages,
    pub(super) stall: StallClock,
    /// Bytes counted for it, and their share.
    pub(super) held: (Share, u64),
    /// Set while the call waits in a queue for its share of a turn.
    pub(super) in_line: bool,
}

impl Call {
    /// Returns whether the call holds this many bytes in a share, beside what every call costs.
    pub(super) fn has_booked(&self, share: Share, bytes: u64) -> bool {
        self.held.0 == share && self.held.1 >= EDGE_CALL_BYTES + bytes
    }

    /// Returns whether a message has begun, and its client has a window for the rest.
    pub(super) fn is_uploading(&self) -> bool {
        match &self.state {
            State::Receiving(assembler) => assembler.received_bytes() > 0,
            State::Passed(passed) => passed.0.received_bytes() > 0,
            State::Queued(queued) => queued.missing_bytes > 0 && queued.has_window,
            _ => false,
        }
    }

    /// Ends the stage of the present state.
    pub(super) fn end_stage(&mut self, now: Instant) {
        if self.asked != now {
            (self.earlier, self.asked) = (self.stages(now), now);
        }
    }

    /// Returns the stages up to `now`.
    pub(super) fn stages(&self, now: Instant) -> Stages {
        let mut stages = self.earlier;
        let add = |stage: &mut u32, begin, end: Instant| {
            let micros = u32::try_from(end.since(begin).as_micros());
            *stage = stage.saturating_add(micros.unwrap_or(u32::MAX));
        };
        match (self.executed, &self.state) {
            (Some((begun, answered)), _) => {
                add(&mut stages.queued_us, self.asked, begun);
                add(&mut stages.executing_us, begun, answered);
                add(&mut stages.sending_us, answered, now);
            }
            (None, State::Receiving(_)) => add(&mut stages.receiving_us, self.asked, now),
            (None, State::Queued(_)) => add(&mut stages.memory_us, self.asked, now),
            (None, _) => add(&mut stages.executing_us, self.asked, now),
        }
        stages
    }

    pub(super) fn token_bytes(&self) -> u64 {
        self.token.as_ref().map_or(0, Token::size_bytes)
    }

    /// Returns whether this is a stream of watches or renewals whose first message has not begun. It has no time limit.
    pub(super) fn is_unused_stream(&self) -> bool {
        matches!(&self.state, State::Receiving(assembler) if assembler.held_bytes() == 0)
            && self.method.shape() == Shape::BothStreams
    }
}

impl<S> Call<S> {
    /// Returns the same call with another form of its state.
    pub(super) fn map_state<T>(self, map: impl FnOnce(S) -> T) -> Call<T> {
        Call {
            generation: self.generation,
            stream: self.stream,
            method: self.method,
            shard: self.shard,
            names_shard: self.names_shard,
            caller: self.caller,
            token: self.token,
            may_wait: self.may_wait,
            message: self.message,
            to_pass: self.to_pass,
            state: map(self.state),
            needs_leader: self.needs_leader,
            moves_at: self.moves_at,
            is_write: self.is_write,
            interest: self.interest,
            content_type: self.content_type,
            has_begun: self.has_begun,
            deadline: self.deadline,
            began: self.began,
            asked: self.asked,
            executed: self.executed,
            earlier: self.earlier,
            stall: self.stall,
            held: self.held,
            in_line: self.in_line,
        }
    }
}

/// Condition that a call waits for.
pub(super) enum State {
    /// The rest of its message.
    Receiving(Assembler),
    /// Memory for its message, or for its response.
    Queued(Box<Queued>),
    /// The shard's response to a unary call.
    Waiting,
    /// The next piece of a large response or a streamed read, or windows for the present one.
    Large(Box<(LargeResponse, Body)>),
    /// Windows for the rest of its only message.
    Sending(Body),
    /// The end of the server, or of the client's interest.
    Watching(Body),
    /// Messages in both directions.
    Stream(Box<Stream>),
    /// Renewals of leases, in both directions.
    KeepAlives(Box<KeepAlives>),
    /// The end of a recipe. It may send messages before.
    Recipe(Box<RecipeCall>),
    /// The source of a migration, through the relay.
    Passed(Box<(Assembler, Body)>),
    /// The shard's response, after the client has cancelled the call.
    Cancelled,
}

/// Request for a shard.
pub(super) enum Question {
    /// With one response.
    Unary(Request),
    /// For a streamed read.
    Pages(RangeRequest),
    /// For a lock, an election, a hash or a snapshot.
    Recipe(Recipe),
}

/// Call that waits for memory.
pub(super) struct Queued {
    pub(super) share: Share,
    /// Place in the queue of its connection.
    pub(super) turn: Turn,
    pub(super) assembler: Assembler,
    /// Bytes of the request that the assembler has not got, and whether they are the last.
    pub(super) received: Vec<u8>,
    pub(super) has_ended: bool,
    /// Bytes of the message that the client has yet to send.
    pub(super) missing_bytes: usize,
    /// Set once the client may send them.
    pub(super) has_window: bool,
}

/// Stream of watches.
pub(super) struct Stream {
    /// Number among the watch streams of the core.
    pub(super) number: u32,
    /// Further messages of the client.
    pub(super) assembler: Assembler,
    pub(super) body: Body,
    /// Set once the client sends no further message.
    pub(super) has_ended: bool,
}

/// Stream of renewals.
pub(super) struct KeepAlives {
    pub(super) assembler: Assembler,
    pub(super) renewals: RenewalStream,
    /// Responses that the client has not got.
    pub(super) body: Body,
    /// The body as it began, which tells where its messages end.
    pub(super) whole: Bytes,
    /// Received bytes for which the client gets its window back once the stream has room.
    pub(super) withheld_bytes: usize,
    /// Status that follows the body, which is then the rest of one message.
    pub(super) end: Option<Status>,
    /// Set once the client sends no further message.
    pub(super) has_ended: bool,
}

/// Call for a lock or an election.
pub(super) struct RecipeCall {
    pub(super) recipe: Handle,
    pub(super) body: Body,
    /// Bytes counted for the recipe itself, and their share.
    pub(super) recipe_held: (Share, u64),
    /// Set once the client has cancelled the call, while the recipe cleans up.
    pub(super) is_cancelled: bool,
}

/// Rest of a response's message.
#[derive(Default)]
pub(super) struct Body {
    pub(super) frame: Bytes,
}

/// Progress of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    /// All of it was sent.
    Done,
    /// The client's windows are full. HTTP/2 reports when they open.
    Blocked,
    /// This turn's share is used up.
    NoRoom,
}

impl Body {
    /// Returns the memory that is freed once the body has left.
    pub(super) fn held_bytes(&self) -> u64 {
        self.frame.len() as u64
    }

    /// Sends through `send`, which returns the number of bytes that the windows allowed. `room` shrinks by what was sent.
    pub(super) fn send(&mut self, room: &mut usize, mut send: impl FnMut(&[u8]) -> usize) -> Sent {
        while !self.frame.is_empty() {
            let part = self.frame.len().min(*room);
            if part == 0 {
                return Sent::NoRoom;
            }
            let sent = send(&self.frame[..part]);
            self.frame.advance(sent);
            *room -= sent;
            if sent < part {
                return Sent::Blocked;
            }
        }
        // An empty slice would keep its allocation.
        self.frame = Bytes::new();
        Sent::Done
    }
}
