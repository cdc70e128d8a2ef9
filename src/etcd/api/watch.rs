//! Messages of watch streams: form of the requests, and responses with events that are encoded once for all watches.

use std::rc::Rc;

use bytes::Bytes;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_engine::keyspace::events::Event;
use kontiki_engine::keyspace::request::KeyRange;
use kontiki_engine::shard::event::{Header, Identity, Refusal};
use prost::encoding::{self, int64, message};

use super::convert::{self, FRAME_PREFIX_BYTES};
use super::form;
use super::method::{Call, Context};
use super::pb::etcdserverpb as pb;
use super::pb::mvccpb;
use super::status::Status;

/// Number of the field with the header.
const HEADER_TAG: u32 = 1;
const WATCH_ID_TAG: u32 = 2;
const FRAGMENT_TAG: u32 = 7;
/// Number of the field with the events.
const EVENTS_TAG: u32 = 11;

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
}

/// Error in a request for a watch, which ends only that watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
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
    })
}

/// Event in the form that responses contain.
#[derive(Clone, Debug)]
pub struct EncodedEvent {
    /// Main revision.
    pub revision: i64,
    field: Rc<[u8]>,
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
        let message = mvccpb::Event {
            r#type: kind.into(),
            kv: Some(convert::key_value(event.kv.clone())),
            prev_kv: previous.map(convert::key_value),
        };
        let mut field = Vec::with_capacity(message::encoded_len(EVENTS_TAG, &message));
        message::encode(EVENTS_TAG, &message, &mut field);
        EncodedEvent {
            revision: event.revision.main,
            field: field.into(),
        }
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

/// Encodes a response with events into `frames`. Splits it into responses below `split_above` bytes, if that is given.
///
/// # Errors
/// A response is too large for gRPC. The client can get these events only in parts.
pub fn events(
    header: &EncodedHeader,
    watch: i64,
    events: &[EncodedEvent],
    split_above: Option<usize>,
    frames: &mut impl Frames,
) -> Result<(), Status> {
    let mut rest = events;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |event: &&EncodedEvent| {
            bytes += event.field.len();
            split_above.is_none_or(|most| bytes < most)
        };
        let count = rest.iter().take_while(fits).count().max(1);
        let (part, after) = rest.split_at(count);
        rest = after;
        let (has_id, is_fragment) = (watch != 0, !rest.is_empty());
        let between = usize::from(has_id) * int64::encoded_len(WATCH_ID_TAG, &watch)
            + usize::from(is_fragment) * encoding::bool::encoded_len(FRAGMENT_TAG, &true);
        let events_bytes: usize = part.iter().map(|event| event.field.len()).sum();
        let size = header.field.len() + between + events_bytes;
        let prefix = convert::frame_prefix(size)?;
        let frame = frames.next(FRAME_PREFIX_BYTES + size);
        frame.extend_from_slice(&prefix);
        // The header has the lowest number of all fields, and events have the highest.
        frame.extend_from_slice(&header.field);
        if has_id {
            int64::encode(WATCH_ID_TAG, &watch, frame);
        }
        if is_fragment {
            encoding::bool::encode(FRAGMENT_TAG, &true, frame);
        }
        for event in part {
            frame.extend_from_slice(&event.field);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::{ClusterId, MemberId, Term};
    use kontiki_engine::keyspace::request::KeyValue;
    use kontiki_engine::keyspace::revision::Revision;
    use prost::Message;

    use super::*;
    use crate::api::status::Code;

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
        let check = |split_above, expected: &[usize]| {
            let encoded_header = EncodedHeader::new(&identity, &header);
            let mut frames: Vec<Vec<u8>> = Vec::new();
            events(&encoded_header, 7, &encoded, split_above, &mut frames).expect("small");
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
        let refused = events(&header, 7, &many, None, &mut frames).unwrap_err();
        assert_eq!((refused.code, frames.len()), (Code::ResourceExhausted, 0));
        events(&header, 7, &many[..3], Some(1 << 20), &mut frames).expect("small");
        assert_eq!(frames.len(), 3);
    }
}
