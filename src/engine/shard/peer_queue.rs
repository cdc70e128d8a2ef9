//! Messages that wait for a connection to a peer: their path, their order and their bounds.
//!
//! Messages wait unencoded, so that consensus overtakes clients. A message without room is dropped, but a response to a
//! client becomes one that says that the outcome is unknown. Each driver keeps a queue for each path to each peer.

use std::collections::VecDeque;
use std::fmt;

use super::event::{LeaseRequest, LeaseResponse, PeerMessage, Refusal, Response, WriteRequest};
use super::size::{REQUEST_OVERHEAD_BYTES, answer_bytes, request_bytes};
use crate::base::limits::{
    PEER_BULK_QUEUED_BYTES_MAX, PEER_CLIENT_QUEUED_BYTES_MAX, PEER_PROMPT_QUEUED_BYTES_MAX,
    PEER_QUEUED_BYTES_MAX, PEER_QUEUED_MESSAGES_MAX,
};
use crate::frame::FRAME_HEADER_BYTES;
use crate::raft::Body;

/// Bytes that a message counts for beside its variable parts: header of the frame and small fields.
const FIXED_BYTES: usize = FRAME_HEADER_BYTES + 96;
// A forward must not weigh more here than in the shard, so that the shard's lower bound applies first.
const _: () = assert!(FIXED_BYTES as u64 <= REQUEST_OVERHEAD_BYTES);

/// Messages that share a connection. Each path has its own connection, so that small messages never wait for large
/// ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Path {
    /// Heartbeats, votes and reads.
    Prompt = 1,
    /// Entries and their acknowledgements, forwarded requests and their responses.
    Ordered = 2,
    /// Blocks of checkpoints.
    Bulk = 3,
}

impl Path {
    pub const ALL: [Path; 3] = [Path::Prompt, Path::Ordered, Path::Bulk];

    pub fn from_byte(byte: u8) -> Option<Path> {
        Path::ALL.into_iter().find(|path| *path as u8 == byte)
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Path::Prompt => "prompt",
            Path::Ordered => "ordered",
            Path::Bulk => "bulk",
        })
    }
}

/// Returns the path of a message and its class there. The queues are those to its receiver.
pub fn path_of(message: &PeerMessage, prompt: &PeerQueue, ordered: &PeerQueue) -> (Path, Class) {
    match message {
        PeerMessage::Raft { message, .. } => match message.body {
            Body::Append(_) | Body::AppendResponse(_) | Body::DurableNotice(_) => {
                (Path::Ordered, Class::Consensus)
            }
            _ => (Path::Prompt, Class::Consensus),
        },
        PeerMessage::Late | PeerMessage::Priority(_) | PeerMessage::Memory(_) => {
            (Path::Prompt, Class::Consensus)
        }
        PeerMessage::CheckpointOffer { .. } | PeerMessage::CheckpointPosition { .. } => {
            (Path::Ordered, Class::Consensus)
        }
        // The prompt path has small segments and buffers. So a flood of renewals continues on the ordered path, unless
        // that has a backlog.
        _ if is_renewal(message)
            && (prompt.others.size_bytes + weight(message) <= PEER_PROMPT_QUEUED_BYTES_MAX
                || ordered.backlog_bytes > PEER_PROMPT_QUEUED_BYTES_MAX) =>
        {
            (Path::Prompt, Class::Client)
        }
        PeerMessage::Introduce(_) | PeerMessage::Forward { .. } | PeerMessage::Forwarded { .. } => {
            (Path::Ordered, Class::Client)
        }
        // Behind the forwards and responses that they ask about.
        PeerMessage::ForwardsOverdue(_) | PeerMessage::ForwardsClosed { .. } => {
            (Path::Ordered, Class::Client)
        }
        PeerMessage::CheckpointBlock { .. } => (Path::Bulk, Class::Bulk),
    }
}

/// Returns whether a message is a forwarded renewal of leases, or its response.
pub fn is_renewal(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::Forward {
            body: WriteRequest::Lease(LeaseRequest::KeepAlive(_)),
            ..
        } | PeerMessage::Forwarded {
            result: Ok(Response::Lease(LeaseResponse::KeptAlive(_))),
            ..
        }
    )
}

/// Messages that share a bound on one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Consensus. Overtakes the other classes, but takes turns with renewals.
    Consensus,
    /// Forwarded requests and their responses.
    Client,
    /// Checkpoints.
    Bulk,
}

/// Messages that wait for one connection.
pub struct PeerQueue {
    consensus: Queue,
    others: Queue,
    client_bytes_max: usize,
    /// Bytes of all messages but renewals.
    backlog_bytes: usize,
    /// Bytes of consensus that may leave before the next renewal.
    consensus_credit_bytes: usize,
}

impl Default for PeerQueue {
    fn default() -> PeerQueue {
        PeerQueue::new(PEER_CLIENT_QUEUED_BYTES_MAX)
    }
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<(PeerMessage, usize)>,
    size_bytes: usize,
}

impl PeerQueue {
    /// Returns an empty queue with this bound for [`Class::Client`].
    pub fn new(client_bytes_max: usize) -> PeerQueue {
        PeerQueue {
            consensus: Queue::default(),
            others: Queue::default(),
            client_bytes_max,
            backlog_bytes: 0,
            consensus_credit_bytes: 0,
        }
    }

    /// Queues a message, or drops it and returns `false` if there is no room. A single message of any size is accepted
    /// while no other waits, because it is in memory already. A response without room is replaced by
    /// [`Refusal::TimedOut`], which is small, because the write may have happened.
    pub fn push(&mut self, class: Class, mut message: PeerMessage) -> bool {
        let (queue, size_bytes_max) = match class {
            Class::Consensus => (&mut self.consensus, PEER_QUEUED_BYTES_MAX),
            Class::Client => (&mut self.others, self.client_bytes_max),
            Class::Bulk => (&mut self.others, PEER_BULK_QUEUED_BYTES_MAX),
        };
        if queue.messages.len() >= PEER_QUEUED_MESSAGES_MAX {
            return false;
        }
        let mut size_bytes = weight(&message);
        if !queue.messages.is_empty() && queue.size_bytes + size_bytes > size_bytes_max {
            let PeerMessage::Forwarded { result, .. } = &mut message else {
                return false;
            };
            if result.is_ok() {
                *result = Err(Refusal::TimedOut);
            }
            size_bytes = weight(&message);
        }
        queue.size_bytes += size_bytes;
        self.backlog_bytes += size_bytes * usize::from(!is_renewal(&message));
        queue.messages.push_back((message, size_bytes));
        true
    }

    /// Returns the next message, consensus first. The heartbeats of reads can fill a narrow link for good, so a renewal
    /// at the head of its queue waits only until consensus has sent as many bytes as the last renewal had.
    pub fn pop(&mut self) -> Option<PeerMessage> {
        let first_other = self.others.messages.front();
        let yields =
            self.consensus_credit_bytes == 0 && first_other.is_some_and(|it| is_renewal(&it.0));
        let is_consensus = !yields && !self.consensus.messages.is_empty();
        let queue = match is_consensus {
            true => &mut self.consensus,
            false => &mut self.others,
        };
        let (message, size_bytes) = queue.messages.pop_front()?;
        queue.size_bytes -= size_bytes;
        if is_consensus {
            self.consensus_credit_bytes = self.consensus_credit_bytes.saturating_sub(size_bytes);
        }
        match is_renewal(&message) {
            true => self.consensus_credit_bytes = size_bytes,
            false => self.backlog_bytes -= size_bytes,
        }
        Some(message)
    }

    pub fn is_empty(&self) -> bool {
        self.consensus.messages.is_empty() && self.others.messages.is_empty()
    }

    /// Drops all messages.
    pub fn clear(&mut self) {
        *self = PeerQueue::new(self.client_bytes_max);
    }
}

/// Returns about how many bytes a message takes, in memory and in its frame.
pub fn weight(message: &PeerMessage) -> usize {
    let of_client =
        |bytes: u64| usize::try_from(bytes).expect("what is in memory fits in an address");
    FIXED_BYTES
        + match message {
            PeerMessage::Raft { records, .. } => records
                .iter()
                .map(|batch| size_of_val(batch) + batch.bytes().len())
                .sum::<usize>(),
            PeerMessage::CheckpointBlock { block, .. } => block.bytes.len(),
            PeerMessage::Forward { body, .. } => of_client(request_bytes(body)),
            PeerMessage::Forwarded { result, .. } => of_client(answer_bytes(result)),
            PeerMessage::Introduce(_)
            | PeerMessage::Late
            | PeerMessage::Memory(_)
            | PeerMessage::Priority(_)
            | PeerMessage::ForwardsOverdue(_)
            | PeerMessage::ForwardsClosed { .. }
            | PeerMessage::CheckpointOffer { .. }
            | PeerMessage::CheckpointPosition { .. } => 0,
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Incarnation, Index, LeaseId, Term};
    use crate::checkpoint::{Block, CheckpointId};
    use crate::keyspace::request::{KeyValue, PutResponse};
    use crate::raft::Message;
    use crate::shard::event::{Header, Member};

    fn consensus() -> PeerMessage {
        PeerMessage::Raft {
            message: Message {
                term: Term(1),
                incarnation: Incarnation(2),
                body: Body::TimeoutNow,
            },
            records: Vec::new(),
        }
    }

    fn block(size: usize) -> PeerMessage {
        PeerMessage::CheckpointBlock {
            term: Term(1),
            attempt: 1,
            id: CheckpointId {
                index: Index(1),
                term: Term(1),
            },
            block: Block {
                ordinal: 0,
                bytes: vec![0; size].into(),
                is_last: false,
            },
        }
    }

    /// Goal: consensus overtakes clients, and a full queue drops new messages, each class by its own bound.
    #[test]
    fn overtaken_and_bounded() {
        let client = || PeerMessage::Introduce(Member::default());
        let mut waiting = PeerQueue::default();
        assert!(waiting.push(Class::Client, client()));
        assert!(waiting.push(Class::Consensus, consensus()));
        assert!(matches!(waiting.pop(), Some(PeerMessage::Raft { .. })));
        assert!(matches!(waiting.pop(), Some(PeerMessage::Introduce(_))));
        assert!(waiting.is_empty());

        let size = PEER_BULK_QUEUED_BYTES_MAX / 4;
        let taken = (0..10).filter(|_| waiting.push(Class::Bulk, block(size)));
        assert_eq!(taken.count(), 3);
        let taken = (0..2 * PEER_QUEUED_MESSAGES_MAX)
            .filter(|_| waiting.push(Class::Consensus, consensus()));
        assert_eq!(taken.count(), PEER_QUEUED_MESSAGES_MAX);
        waiting.clear();
        assert!(waiting.push(Class::Bulk, block(size)));
    }

    /// Response that counts for `size_bytes` and a little.
    fn answer(request: u64, size_bytes: usize) -> PeerMessage {
        let kv = KeyValue {
            value: vec![0; size_bytes].into(),
            ..KeyValue::default()
        };
        PeerMessage::Forwarded {
            request,
            index: Index(1),
            header: Header::default(),
            result: Ok(Response::Put(PutResponse {
                prev_kv: Some(Box::new(kv)),
            })),
        }
    }

    fn renewal(leases: usize) -> PeerMessage {
        PeerMessage::Forward {
            request: 0,
            patience: Default::default(),
            term: None,
            user: None,
            body: WriteRequest::Lease(LeaseRequest::KeepAlive(vec![LeaseId(1); leases])),
        }
    }

    /// Goal: while both wait, consensus and renewals each get half of a link, whatever the size of a renewal.
    #[test]
    fn renewals_take_turns_with_consensus() {
        for leases in [0, 1024] {
            let mut waiting = PeerQueue::default();
            let turn = weight(&renewal(leases)).div_ceil(weight(&consensus()));
            for _ in 0..3 {
                assert!(waiting.push(Class::Client, renewal(leases)));
                assert!((0..turn).all(|_| waiting.push(Class::Consensus, consensus())));
            }
            let sent = std::iter::from_fn(|| waiting.pop()).map(|message| is_renewal(&message));
            let round = [vec![true], vec![false; turn]].concat();
            assert_eq!(Vec::from_iter(sent), round.repeat(3));
        }
    }

    /// Goal: renewals beyond the room of the prompt path never queue behind a backlog.
    #[test]
    fn renewals_avoid_a_backlog() {
        let renewal = renewal(0);
        let (mut prompt, mut ordered) = (PeerQueue::default(), PeerQueue::default());
        while path_of(&renewal, &prompt, &ordered).0 == Path::Prompt {
            assert!(prompt.push(Class::Client, renewal.clone()));
        }
        assert!(ordered.push(Class::Client, answer(1, PEER_PROMPT_QUEUED_BYTES_MAX)));
        assert_eq!(path_of(&renewal, &prompt, &ordered).0, Path::Prompt);
        ordered.pop();
        assert_eq!(path_of(&renewal, &prompt, &ordered).0, Path::Ordered);
    }

    /// Goal: a single message may be larger than the whole queue. A response without room is not lost, but says that
    /// the outcome is unknown. A refusal stays what it was.
    #[test]
    fn answers_are_never_lost() {
        let mut waiting = PeerQueue::default();
        let large = PEER_CLIENT_QUEUED_BYTES_MAX + 1;
        assert!(waiting.push(Class::Client, answer(1, large)));
        assert!(waiting.push(Class::Client, answer(2, 0)));
        let mut refused = answer(3, 0);
        if let PeerMessage::Forwarded { result, .. } = &mut refused {
            *result = Err(Refusal::NoSpace);
        }
        assert!(waiting.push(Class::Client, refused));
        let introduction = PeerMessage::Introduce(Member::default());
        assert!(!waiting.push(Class::Client, introduction));
        let sent = std::iter::from_fn(|| waiting.pop()).map(|message| match message {
            PeerMessage::Forwarded {
                request, result, ..
            } => (request, result.err()),
            other => panic!("not put in: {other:?}"),
        });
        let expected = [
            (1, None),
            (2, Some(Refusal::TimedOut)),
            (3, Some(Refusal::NoSpace)),
        ];
        assert_eq!(sent.collect::<Vec<_>>(), expected);
        assert_eq!(waiting.others.size_bytes, 0);
        assert!(waiting.push(Class::Bulk, block(2 * PEER_BULK_QUEUED_BYTES_MAX)));
        assert!(!waiting.push(Class::Bulk, block(0)));
    }
}
