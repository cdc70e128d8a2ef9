//! Cuts the responses of a watch into fragments while they arrive, so that a response of any size needs little memory.
//!
//! A client could ask etcd for fragments. But etcd measures a fragment again for each event that it adds, which takes
//! minutes for a large deletion, and it continues after the client has left.

use bytes::{Buf as _, Bytes, BytesMut};
use kontiki_etcd::api::convert::FRAME_PREFIX_BYTES;
use prost::encoding::{self, DecodeContext};

use crate::ClientError;

/// Size of the events that completes a fragment.
const FRAGMENT_BYTES: usize = 1 << 20;
/// Fields of a `WatchResponse`. The events come last.
const FRAGMENT_TAG: u32 = 7;
const EVENTS_TAG: u32 = 11;

#[derive(Default)]
pub(crate) struct Fragments {
    /// Bytes that are not yet in `head` or `events`.
    received: BytesMut,
    /// Bytes of the present response that are in neither. `None` before its prefix.
    left_bytes: Option<usize>,
    /// Fields that each fragment repeats.
    head: Vec<u8>,
    events: Vec<u8>,
}

impl Fragments {
    /// Takes the next bytes of the stream. Adds each response or fragment that they complete to `messages`.
    /// `size_bytes_max` limits the head together with an incomplete field.
    pub(crate) fn take(
        &mut self,
        data: &[u8],
        size_bytes_max: u64,
        messages: &mut impl Extend<Bytes>,
    ) -> Result<(), ClientError> {
        self.received.extend_from_slice(data);
        loop {
            match self.left_bytes {
                None if self.received.len() < FRAME_PREFIX_BYTES => return Ok(()),
                None => match (self.received.get_u8(), self.received.get_u32()) {
                    (0, size) => self.left_bytes = Some(size as usize),
                    _ => return Err(ClientError::Nonsense),
                },
                Some(0) => {
                    messages.extend([self.message(false)]);
                    (self.left_bytes, self.head) = (None, Vec::new());
                }
                Some(left) => {
                    let arrived = &self.received[..left.min(self.received.len())];
                    let Some((tag, size)) = first_field(arrived) else {
                        let held = (self.head.len() + arrived.len()) as u64;
                        let may_complete = arrived.len() < left && held <= size_bytes_max;
                        return may_complete.then_some(()).ok_or(ClientError::Nonsense);
                    };
                    if tag == EVENTS_TAG && self.events.len() >= FRAGMENT_BYTES {
                        messages.extend([self.message(true)]);
                    }
                    let part = match tag {
                        EVENTS_TAG => &mut self.events,
                        _ => &mut self.head,
                    };
                    part.extend_from_slice(&self.received.split_to(size));
                    self.left_bytes = Some(left - size);
                }
            }
        }
    }

    fn message(&mut self, is_continued: bool) -> Bytes {
        // The order of fields does not matter to a decoder.
        let mut message = std::mem::take(&mut self.events);
        message.extend_from_slice(&self.head);
        if is_continued {
            encoding::bool::encode(FRAGMENT_TAG, &true, &mut message);
        }
        message.into()
    }
}

/// Returns the tag and the size of the first field, or `None` if that is incomplete or invalid.
fn first_field(bytes: &[u8]) -> Option<(u32, usize)> {
    let mut rest = bytes;
    let (tag, kind) = encoding::decode_key(&mut rest).ok()?;
    encoding::skip_field(kind, tag, &mut rest, DecodeContext::default()).ok()?;
    Some((tag, bytes.len() - rest.len()))
}

#[cfg(test)]
mod tests {
    use kontiki_etcd::api::convert::frame;
    use kontiki_etcd::api::pb::Message as _;
    use kontiki_etcd::api::pb::etcdserverpb::{ResponseHeader, WatchResponse};
    use kontiki_etcd::api::pb::mvccpb::{Event, KeyValue};

    use super::*;

    const VALUE_BYTES: usize = 300_000;
    const SIZE_BYTES_MAX: u64 = 400_000;

    fn response(event_count: i64, value_bytes: usize) -> WatchResponse {
        let event = |mod_revision| Event {
            kv: Some(KeyValue {
                mod_revision,
                value: vec![1; value_bytes].into(),
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        WatchResponse {
            header: Some(ResponseHeader::default()),
            watch_id: event_count,
            events: (0..event_count).map(event).collect(),
            ..WatchResponse::default()
        }
    }

    fn cut(stream: &[u8], step: usize) -> Result<Vec<Bytes>, ClientError> {
        let (mut fragments, mut messages) = (Fragments::default(), Vec::new());
        for data in stream.chunks(step) {
            fragments.take(data, SIZE_BYTES_MAX, &mut messages)?;
            assert!(fragments.received.len() + fragments.events.len() < 2 * FRAGMENT_BYTES);
        }
        Ok(messages)
    }

    /// Goal: the fragments are small and add up to the responses, wherever the stream is cut.
    #[test]
    fn fragments_add_up() {
        for (step, value_bytes) in [(1, 200), (16_384, VALUE_BYTES), (usize::MAX, VALUE_BYTES)] {
            let mut sent = Vec::from([0, 1, 4, 5, 20].map(|count| response(count, value_bytes)));
            sent.push(WatchResponse::default());
            let frames = sent.iter().map(|one| frame(one).unwrap());
            let mut joined = Vec::<WatchResponse>::new();
            for message in cut(&Vec::from_iter(frames).concat(), step).unwrap() {
                assert!(message.len() < 2 * FRAGMENT_BYTES);
                let mut next = WatchResponse::decode(message).unwrap();
                if let Some(begun) = joined.pop_if(|last| last.fragment) {
                    assert_eq!((begun.header, begun.watch_id), (next.header, next.watch_id));
                    assert!(!next.events.is_empty());
                    next.events.splice(..0, begun.events);
                }
                joined.push(next);
            }
            assert!(joined == sent);
        }
    }

    /// Goal: a compressed response, a field that exceeds its response, and an event above the limit are errors.
    #[test]
    fn rejects_invalid_responses() {
        let large = frame(&response(1, 2 * VALUE_BYTES)).unwrap();
        for stream in [&[1, 0, 0, 0, 0][..], &[0, 0, 0, 0, 2, 0x5a, 1, 0], &large] {
            assert!(cut(stream, 1_000).is_err());
        }
    }
}
