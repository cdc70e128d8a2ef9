//! Messages of watch streams: form of the requests, and responses with events that are encoded once for all watches.

use std::borrow::Cow;
use std::rc::Rc;

use bytes::Bytes;
use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_engine::keyspace::read::events::Event;
use kontiki_engine::keyspace::request::KeyRange;
use kontiki_engine::keyspace::value::Value;
use kontiki_engine::shard::event::{Header, Identity, Refusal};
use prost::encoding::{self, int64, message};

use super::convert::{self, FRAME_PREFIX_BYTES};
use super::form;
use super::method::{Call, Context};
use super::nested::field_size;
use super::pb::etcdserverpb as pb;
use super::pb::mvccpb;
use super::status::{Code, Status};

/// Number of the field with the header.
const HEADER_TAG: u32 = 1;
const WATCH_ID_TAG: u32 = 2;
const FRAGMENT_TAG: u32 = 7;
/// Number of the field with the events.
const EVENTS_TAG: u32 = 11;

/// End of a stream whose client does not read while memory for watches is short. Clients resume after this code.
pub const STALLED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed(
        "kontiki: watch stream closed: its client does not read, and other watches need the memory",
    ),
};
/// End of a stream inside a large response.
pub const INTERRUPTED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed(
        "kontiki: watch stream closed: a revision was compacted while its events were being sent",
    ),
};

/// Watch id that selects the root shard; the following ids select the prefix shards. With such an id, a watch whose keys
/// lie in several shards gets the events of the selected one, and is not cancelled.
pub const SHARD_WATCH_ID_FIRST: i64 = 1 << 62;

/// Filter by which a backup asks for the users and roles, and type of the event that has them. etcd ignores the filter.
///
/// The event's `version` is that of the table, and its value has the table's rows. Each version is sent once: before any
/// change that was committed after it, or upon a request for progress.
pub const USERS: i32 = 10_000;

/// Returns the shard that a watch id selects.
#[must_use]
pub fn selected_shard(watch_id: i64, shard_count: usize) -> Option<ShardId> {
    let shard = ShardId(
        watch_id
            .checked_sub(SHARD_WATCH_ID_FIRST)?
            .try_into()
            .ok()?,
    );
    (shard.place() < shard_count).then_some(shard)
}

/// Decodes a message of a watch stream.
///
/// # Errors
/// The status for a message that cannot be decoded.
pub fn request(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    form::decode(message).map(Call::WatchStream)
}

/// Checked request for a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Keys to watch.
    pub range: KeyRange,
    /// First revision; zero begins with the next one.
    pub start: i64,
    /// Whether puts are reported.
    pub puts: bool,
    /// Whether deletions are reported.
    pub deletions: bool,
    /// Whether events have the key before them.
    pub with_previous: bool,
    /// Whether empty responses are sent while nothing happens.
    pub notifies: bool,
    /// Whether large responses may be split.
    pub fragments: bool,
    /// Whether the watch has the filter [`USERS`].
    pub with_users: bool,
}

impl Wanted {
    /// Returns whether the filters let an event pass.
    #[must_use]
    pub fn reports(&self, event: &Event) -> bool {
        if event.deleted {
            self.deletions
        } else {
            self.puts
        }
    }

    /// Returns the size in a response of the events that pass the filters, without encoding them.
    #[must_use]
    pub fn encoded_size(&self, events: &[Event]) -> usize {
        // Each field has a key of one byte.
        let size = |event: &Event| {
            let previous = event.prev_kv.iter().filter(|_| self.with_previous);
            let kvs = previous.chain([&event.kv]).map(|kv| kv.wire_size());
            field_size(2 * usize::from(event.deleted) + kvs.map(field_size).sum::<usize>())
        };
        events
            .iter()
            .filter(|event| self.reports(event))
            .map(size)
            .sum()
    }
}

/// Error in a request for a watch, which ends only that watch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchRefusal {
    /// The end of the range is not behind its begin.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The client's own id is taken on this stream.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// The revision is negative.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    NegativeRevision,
    /// The server has no room for a further watch.
    #[error("etcdserver: too many requests")]
    TooMany,
    /// The caller may not read the keys. Clients compare the text, which is that of an error of Go's gRPC.
    #[error("rpc error: code = {:?} desc = {}", Status::from(*.0).code, Status::from(*.0).message)]
    Auth(AuthError),
    /// The keys lie in several shards.
    #[error("kontiki: {0}")]
    Shards(Refusal),
}

/// Checks a request for a watch.
///
/// # Errors
/// The reason that the response gives.
pub fn check(request: pb::WatchCreateRequest) -> Result<Wanted, WatchRefusal> {
    use pb::watch_create_request::FilterType;
    let filters: Vec<_> = request.filters().collect();
    let key = match request.key {
        key if key.is_empty() => Bytes::from_static(&[0]),
        // Copies, because a part of the request would keep all of it in memory.
        key => Bytes::copy_from_slice(&key),
    };
    let range_end = Bytes::copy_from_slice(&request.range_end);
    if !range_end.is_empty() && *range_end != [0] && range_end <= key {
        return Err(WatchRefusal::EmptyRange);
    }
    if request.start_revision < 0 {
        return Err(WatchRefusal::NegativeRevision);
    }
    Ok(Wanted {
        range: KeyRange { key, range_end },
        start: request.start_revision,
        puts: !filters.contains(&FilterType::Noput),
        deletions: !filters.contains(&FilterType::Nodelete),
        with_previous: request.prev_kv,
        notifies: request.progress_notify,
        fragments: request.fragment,
        with_users: request.filters.contains(&USERS),
    })
}

/// Event in the form that responses contain.
#[derive(Clone, Debug)]
pub struct EncodedEvent {
    /// Main revision.
    pub revision: i64,
    /// A shared slice would take another copy.
    field: Rc<Vec<u8>>,
}

impl EncodedEvent {
    /// Encodes an event, with or without the key before it.
    #[must_use]
    pub fn new(event: &Event, with_previous: bool) -> EncodedEvent {
        use mvccpb::event::EventType;
        let previous = event.prev_kv.clone().filter(|_| with_previous);
        let kind = if event.deleted {
            EventType::Delete
        } else {
            EventType::Put
        };
        let kv = convert::key_value(event.kv.clone());
        let expand = |value: Value| value.expand_beside(&event.kv.value, &kv.value);
        let message = mvccpb::Event {
            r#type: kind.into(),
            prev_kv: previous.map(|previous| convert::key_value_with(previous, expand)),
            kv: Some(kv),
        };
        let mut field = Vec::with_capacity(message::encoded_len(EVENTS_TAG, &message));
        message::encode(EVENTS_TAG, &message, &mut field);
        EncodedEvent {
            revision: event.revision.main,
            field: field.into(),
        }
    }

    /// Returns the bytes that a response contains.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.field
    }
}

/// Header in the form that responses contain.
#[derive(Debug)]
pub struct EncodedHeader {
    field: Vec<u8>,
}

impl EncodedHeader {
    /// Encodes a header.
    #[must_use]
    pub fn new(identity: &Identity, header: &Header) -> EncodedHeader {
        let message = convert::header(identity, header).expect("there is always one");
        let mut field = Vec::with_capacity(message::encoded_len(HEADER_TAG, &message));
        message::encode(HEADER_TAG, &message, &mut field);
        EncodedHeader { field }
    }

    /// Returns the size of a response with this header, without its events.
    #[must_use]
    pub fn head_bytes(&self, watch: i64, is_fragment: bool) -> usize {
        self.field.len()
            + usize::from(watch != 0) * int64::encoded_len(WATCH_ID_TAG, &watch)
            + usize::from(is_fragment) * encoding::bool::encoded_len(FRAGMENT_TAG, &true)
    }
}

/// Buffers for encoded responses.
pub trait Frames {
    /// Returns the buffer to which a response of `size` bytes is appended.
    fn next(&mut self, size: usize) -> &mut Vec<u8>;
}

/// Encodes a response without events, with its gRPC prefix.
#[must_use]
pub fn response(identity: &Identity, header: &Header, response: pb::WatchResponse) -> Bytes {
    let response = pb::WatchResponse {
        header: convert::header(identity, header),
        ..response
    };
    convert::frame(&response).expect("a response without events is small")
}

/// Encodes a response with events into `frames`. If `split_above` is given, the events of each fragment stay below it.
/// With `is_continued`, the last one is a fragment too.
///
/// # Errors
/// A response is too large for gRPC. The client can get these events only in parts.
pub fn events(
    header: &EncodedHeader,
    watch: i64,
    events: &[EncodedEvent],
    split_above: Option<usize>,
    is_continued: bool,
    frames: &mut impl Frames,
) -> Result<(), Status> {
    let mut rest = events;
    while !rest.is_empty() {
        let (part, after) = rest.split_at(first_fragment_count(rest, split_above));
        rest = after;
        let size: usize = part.iter().map(|event| event.field.len()).sum();
        let is_fragment = is_continued || !rest.is_empty();
        let frame = begin_events(header, watch, is_fragment, size, |head| {
            frames.next(head + size)
        })?;
        for event in part {
            frame.extend_from_slice(&event.field);
        }
    }
    Ok(())
}

/// Returns the place of the first event in the last response that [`events`] makes.
#[must_use]
pub fn last_fragment_start(events: &[EncodedEvent], split_above: Option<usize>) -> usize {
    let mut start = 0;
    loop {
        let end = start + first_fragment_count(&events[start..], split_above);
        if end >= events.len() {
            return start;
        }
        start = end;
    }
}

fn first_fragment_count(events: &[EncodedEvent], split_above: Option<usize>) -> usize {
    let mut bytes = 0;
    let fits = |event: &&EncodedEvent| {
        bytes += event.field.len();
        split_above.is_none_or(|most| bytes < most)
    };
    events.iter().take_while(fits).count().max(1)
}

/// Encodes a response up to its events, which take `events_bytes`. `buffer` gets the size of that part, and its result is
/// returned.
///
/// # Errors
/// The response is too large for gRPC.
pub fn begin_events<'a>(
    header: &EncodedHeader,
    watch: i64,
    is_fragment: bool,
    events_bytes: usize,
    buffer: impl FnOnce(usize) -> &'a mut Vec<u8>,
) -> Result<&'a mut Vec<u8>, Status> {
    let head_bytes = header.head_bytes(watch, is_fragment);
    let prefix = convert::frame_prefix(head_bytes + events_bytes)?;
    let frame = buffer(FRAME_PREFIX_BYTES + head_bytes);
    frame.extend_from_slice(&prefix);
    // The header has the lowest number of all fields, and events have the highest.
    frame.extend_from_slice(&header.field);
    if watch != 0 {
        int64::encode(WATCH_ID_TAG, &watch, frame);
    }
    if is_fragment {
        encoding::bool::encode(FRAGMENT_TAG, &true, frame);
    }
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::{ClusterId, MemberId, Term};
    use kontiki_engine::keyspace::request::KeyValue;
    use kontiki_engine::keyspace::revision::Revision;
    use prost::Message;

    use super::*;

    impl Frames for Vec<Vec<u8>> {
        fn next(&mut self, _: usize) -> &mut Vec<u8> {
            self.push(Vec::new());
            self.last_mut().expect("just pushed")
        }
    }

    /// Goal: a response with events is the message that a protobuf library would have made, whole and in parts.
    #[test]
    fn events_in_responses() {
        let identity = Identity {
            cluster: ClusterId(1),
            member: MemberId(2),
        };
        let header = Header {
            revision: 9,
            term: Term(3),
        };
        let event = |number: u8| Event {
            revision: Revision {
                main: i64::from(number),
                sub: 0,
            },
            deleted: number == 2,
            kv: KeyValue {
                key: vec![number].into(),
                ..KeyValue::default()
            },
            prev_kv: Some(KeyValue::default()),
        };
        let encoded: Vec<EncodedEvent> = (0..5)
            .map(|number| EncodedEvent::new(&event(number), number % 2 == 0))
            .collect();
        for (number, encoded) in (0..).zip(&encoded) {
            let wanted = Wanted {
                puts: true,
                deletions: true,
                with_previous: number % 2 == 0,
                ..Wanted::default()
            };
            assert_eq!(wanted.encoded_size(&[event(number)]), encoded.bytes().len());
        }
        let check = |split_above, expected: &[usize]| {
            let encoded_header = EncodedHeader::new(&identity, &header);
            let mut frames: Vec<Vec<u8>> = Vec::new();
            events(
                &encoded_header,
                7,
                &encoded,
                split_above,
                false,
                &mut frames,
            )
            .expect("small");
            let responses = frames.iter().map(|frame| {
                let (prefix, message) = frame.split_at(FRAME_PREFIX_BYTES);
                assert_eq!(convert::frame_prefix(message.len()).unwrap(), prefix);
                pb::WatchResponse::decode(message).expect("a response")
            });
            let responses: Vec<pb::WatchResponse> = responses.collect();
            let counts: Vec<usize> = responses.iter().map(|part| part.events.len()).collect();
            assert_eq!(counts, expected);
            for (number, part) in responses.iter().enumerate() {
                assert_eq!(part.fragment, number + 1 < responses.len());
                assert_eq!(part.header, convert::header(&identity, &header));
                assert_eq!(part.watch_id, 7);
            }
            let all: Vec<_> = responses.into_iter().flat_map(|part| part.events).collect();
            let has_previous: Vec<bool> = all.iter().map(|event| event.prev_kv.is_some()).collect();
            assert_eq!(has_previous, [true, false, true, false, true]);
            assert_eq!(all[2].r#type, 1);
        };
        check(None, &[5]);
        check(Some(1), &[1, 1, 1, 1, 1]);
        check(Some(25), &[2, 2, 1]);
    }

    /// Goal: events that are too large for one response are refused, and leave in parts for a client that takes parts.
    #[test]
    fn too_large_for_a_response() {
        let event = EncodedEvent {
            revision: 1,
            field: vec![0; 1 << 20].into(),
        };
        // They share their memory.
        let many = vec![event; 1 << 12];
        let identity = Identity {
            cluster: ClusterId(1),
            member: MemberId(2),
        };
        let header = EncodedHeader::new(&identity, &Header::default());
        let mut frames: Vec<Vec<u8>> = Vec::new();
        let refused = events(&header, 7, &many, None, false, &mut frames).unwrap_err();
        assert_eq!((refused.code, frames.len()), (Code::ResourceExhausted, 0));
        events(&header, 7, &many[..3], Some(1 << 20), false, &mut frames).expect("small");
        assert_eq!(frames.len(), 3);
    }
}
