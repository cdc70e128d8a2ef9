//! Streamed reads: the pages to read, and the pieces to send.
//!
//! All pages are read at the revision of the first one, so their keys joined are one response. Pages grow and shrink
//! with their encoded size, so a stream takes about as much memory as a request. Pure; the connection asks for a page
//! only after the last one has left.

use bytes::{BufMut, Bytes, BytesMut};
use kontiki_engine::keyspace::request::{
    KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget,
};
use kontiki_engine::shard::event::{Header, Identity};

use super::convert;
use super::large::Large;

/// The first chunk of a streamed read, in keys.
const RANGE_STREAM_FIRST_KEYS: i64 = 10;

/// Next step after a page.
pub enum Step {
    /// Send this piece, then ask for the next page.
    Piece(Large, RangeRequest),
    /// Send nothing so far, and ask this first.
    Ask(RangeRequest),
    /// Send this piece; the stream is complete.
    Last(Large),
}

/// Streamed read.
#[derive(Debug)]
pub struct Pager {
    /// Next question: the client's, after the keys that were sent.
    request: RangeRequest,
    /// Field by which each page is sorted before it is sent.
    sort_target: SortTarget,
    /// Whether pages are read with values only to sort by them.
    drops_values: bool,
    /// First key of the whole range.
    start: Bytes,
    /// Number of keys that the client wants; zero is no limit.
    limit: i64,
    /// Number of keys in the next page.
    page_keys: i64,
    /// Encoded size that pages aim at, in bytes.
    page_size_bytes: u64,
    /// Header of the first page. The last piece shows it, and all pages read its revision.
    first: Option<Header>,
    /// Number of keys sent so far.
    sent: i64,
    /// Keys of the last page, while the keys beyond the limit are counted.
    counting: Option<Vec<KeyValue>>,
}

impl Pager {
    /// Starts a read that has passed the checks. `page_size_bytes` is the size that pages aim at.
    #[must_use]
    pub fn new(request: RangeRequest, page_size_bytes: u64) -> Pager {
        let limit = request.limit.max(0);
        let start = request.range.key.clone();
        // The keyspace answers a read of one page as it answers Range.
        let is_one_page = (1..=RANGE_STREAM_FIRST_KEYS).contains(&limit);
        let (asked_target, sort_target) = if is_one_page {
            (request.sort_target, SortTarget::Key)
        } else {
            (SortTarget::Key, request.sort_target)
        };
        let drops_values = request.keys_only && sort_target == SortTarget::Value;
        Pager {
            // Pages follow each other in key order, whatever each of them is sorted by. A page in another order would
            // not tell where the next one begins.
            request: RangeRequest {
                sort_order: SortOrder::None,
                sort_target: asked_target,
                keys_only: request.keys_only && !drops_values,
                ..request
            },
            sort_target,
            drops_values,
            start,
            limit,
            page_keys: RANGE_STREAM_FIRST_KEYS,
            page_size_bytes,
            first: None,
            sent: 0,
            counting: None,
        }
    }

    /// Returns the next question.
    #[must_use]
    pub fn ask(&self) -> RangeRequest {
        if self.request.count_only {
            return self.request.clone();
        }
        let left = if self.limit == 0 {
            i64::MAX
        } else {
            self.limit - self.sent
        };
        RangeRequest {
            limit: self.page_keys.min(left),
            count_skipped: true,
            // So few keys share their values with the keyspace, or are small.
            whole_bytes_max: (self.page_keys > RANGE_STREAM_FIRST_KEYS)
                .then(|| u32::try_from(self.page_bytes_max()).unwrap_or(u32::MAX)),
            ..self.request.clone()
        }
    }

    /// Returns the most memory that a page takes. A larger one is asked for again, with fewer keys.
    #[must_use]
    pub fn page_bytes_max(&self) -> usize {
        // A sort expands the values of the first page, which is always whole, and of one further key.
        let sorts_values =
            [self.sort_target, self.request.sort_target].contains(&SortTarget::Value);
        let factor = if sorts_values {
            RANGE_STREAM_FIRST_KEYS as u64 + 1
        } else {
            4
        };
        usize::try_from(self.page_size_bytes.saturating_mul(factor)).unwrap_or(usize::MAX)
    }

    /// Takes the response to the last question.
    pub fn answer(&mut self, identity: &Identity, header: Header, mut page: RangeResponse) -> Step {
        let first = *self.first.get_or_insert(header);
        if let Some(kvs) = self.counting.take() {
            let whole = RangeResponse {
                kvs,
                more: true,
                count: page.count,
                rest: None,
            };
            return self.last(identity, first, whole);
        }
        if self.request.count_only {
            return self.last(identity, first, page);
        }
        if page.rest.is_some() {
            self.page_keys /= 2;
            return Step::Ask(self.ask());
        }
        self.sent += i64::try_from(page.kvs.len()).expect("a page is small");
        // A page that claims more keys but has none would repeat for ever.
        let last_key = page
            .kvs
            .last()
            .filter(|_| page.more)
            .map(|kv| kv.key.clone());
        let size_bytes = page.kvs.iter().map(KeyValue::wire_size).sum::<usize>() as u64;
        self.sort(&mut page.kvs);
        let Some(last_key) = last_key else {
            let whole = RangeResponse {
                kvs: page.kvs,
                more: false,
                count: self.sent,
                rest: None,
            };
            return self.last(identity, first, whole);
        };
        if self.request.revision <= 0 {
            self.request.revision = first.revision;
        }
        // The first page was linearizable, and the pinned revision is readable here.
        self.request.serializable = true;
        if self.limit != 0 && self.sent >= self.limit {
            self.counting = Some(page.kvs);
            let mut ask = self.request.clone();
            ask.range.key = self.start.clone();
            ask.count_only = true;
            ask.limit = 0;
            return Step::Ask(ask);
        }
        let mut next = BytesMut::with_capacity(last_key.len() + 1);
        next.extend_from_slice(&last_key);
        next.put_u8(0);
        self.request.range.key = next.freeze();
        let piece = RangeResponse {
            kvs: page.kvs,
            ..RangeResponse::default()
        };
        self.adapt(size_bytes);
        Step::Piece(Large::of_stream(None, piece), self.ask())
    }

    fn last(&self, identity: &Identity, first: Header, whole: RangeResponse) -> Step {
        let header = convert::header(identity, &first);
        Step::Last(Large::of_stream(header, whole))
    }

    /// Sorts a page as Range sorts its response: ascending, with equal keys in key order.
    fn sort(&self, kvs: &mut [KeyValue]) {
        match self.sort_target {
            SortTarget::Key => {}
            SortTarget::Version => kvs.sort_by_key(|kv| kv.version),
            SortTarget::Create => kvs.sort_by_key(|kv| kv.create_revision),
            SortTarget::Mod => kvs.sort_by_key(|kv| kv.mod_revision),
            SortTarget::Value => kvs.sort_by_cached_key(|kv| kv.value.clone().expand()),
        }
        if self.drops_values {
            for kv in kvs {
                kv.value = Default::default();
            }
        }
    }

    /// Doubles the next page when this one was small, halves it when it was large.
    fn adapt(&mut self, size_bytes: u64) {
        if size_bytes < self.page_size_bytes / 2 {
            self.page_keys = self.page_keys.saturating_mul(2);
        } else if size_bytes > self.page_size_bytes.saturating_mul(2) {
            self.page_keys = (self.page_keys / 2).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::{ClusterId, MemberId, Term};
    use kontiki_engine::keyspace::request::KeyRange;

    use prost::Message;

    use super::*;
    use crate::api::pb::etcdserverpb as pb;

    const IDENTITY: Identity = Identity {
        cluster: ClusterId(1),
        member: MemberId(2),
    };

    fn decode(mut piece: Large) -> pb::RangeResponse {
        while !piece.measure().unwrap() {}
        let mut framed = BytesMut::new();
        while piece.left_bytes() > 0 {
            framed.extend(piece.next_piece());
        }
        let message = convert::next_message(&mut framed.freeze()).unwrap();
        pb::RangeStreamResponse::decode(message)
            .unwrap()
            .range_response
            .unwrap()
    }

    /// Returns a page of a store with `count` keys.
    fn page(count: u16, ask: &RangeRequest) -> RangeResponse {
        let all: Vec<KeyValue> = (0..count)
            .map(|number| KeyValue {
                key: number.to_be_bytes().to_vec().into(),
                ..KeyValue::default()
            })
            .filter(|kv| kv.key >= ask.range.key)
            .collect();
        let total = all.len();
        if ask.count_only {
            return RangeResponse {
                kvs: vec![],
                more: false,
                count: total as i64,
                rest: None,
            };
        }
        let kvs: Vec<_> = all.into_iter().take(ask.limit as usize).collect();
        RangeResponse {
            more: kvs.len() < total,
            count: kvs.len() as i64,
            kvs,
            rest: None,
        }
    }

    fn check(count: u16, limit: i64, count_only: bool, expected: (usize, bool, i64)) {
        let request = RangeRequest {
            range: KeyRange {
                key: Bytes::from_static(&[0]),
                range_end: Bytes::from_static(&[0]),
            },
            limit,
            count_only,
            ..RangeRequest::default()
        };
        let mut pager = Pager::new(request, 4_096);
        let mut ask = pager.ask();
        assert!(!ask.serializable, "the first page sees a quorum");
        let mut kvs = Vec::new();
        let mut pages = 0;
        let last = loop {
            pages += 1;
            let header = Header {
                revision: 70 + pages,
                term: Term(3),
            };
            if pages > 1 {
                assert_eq!(
                    (ask.revision, ask.serializable),
                    (71, true),
                    "pages read one revision"
                );
            }
            match pager.answer(&IDENTITY, header, page(count, &ask)) {
                Step::Piece(piece, next) => {
                    let piece = decode(piece);
                    assert_eq!((piece.header, piece.more, piece.count), (None, false, 0));
                    kvs.extend(piece.kvs);
                    ask = next;
                }
                Step::Ask(next) => ask = next,
                Step::Last(piece) => break decode(piece),
            }
        };
        kvs.extend(last.kvs);
        assert!(kvs.is_sorted_by_key(|kv| kv.key.clone()));
        assert_eq!((kvs.len(), last.more, last.count), expected);
        assert_eq!(last.header.unwrap().revision, 71);
    }

    /// Goal: the joined pieces are the response to the whole range, with exact count and `more`.
    #[test]
    fn pieces_are_the_whole() {
        check(0, 0, false, (0, false, 0));
        check(1, 0, false, (1, false, 1));
        check(10, 0, false, (10, false, 10));
        check(11, 0, false, (11, false, 11));
        check(5_000, 0, false, (5_000, false, 5_000));
        check(5_000, 7, false, (7, true, 5_000));
        check(5_000, 10, false, (10, true, 5_000));
        check(5_000, 1_234, false, (1_234, true, 5_000));
        check(50, 50, false, (50, false, 50));
        check(50, 0, true, (0, false, 50));
        check(50, 3, true, (0, false, 50));
    }

    /// Goal: etcd 3.7 sorts each chunk ascending by the target when no order is given, and loses and repeats
    /// keys from the second chunk on. Here chunks are sorted too, and every key comes once.
    #[test]
    fn chunks_without_an_order_are_sorted_by_their_target() {
        let check = |sort_target, keys_only, target: fn(&KeyValue) -> i64| {
            let request = RangeRequest {
                sort_target,
                keys_only,
                ..RangeRequest::default()
            };
            let mut pager = Pager::new(request, 4_096);
            let kv = |number: u8| KeyValue {
                key: vec![number].into(),
                version: i64::from(number % 3),
                create_revision: i64::from(number % 4),
                mod_revision: i64::from(number % 5),
                value: vec![number % 6].into(),
                ..KeyValue::default()
            };
            let all: Vec<KeyValue> = (0..20).map(kv).collect();
            let mut keys = Vec::new();
            for (chunk, more) in [(&all[..10], true), (&all[10..], false)] {
                assert!(!pager.ask().keys_only || sort_target != SortTarget::Value);
                let page = RangeResponse {
                    kvs: chunk.to_vec(),
                    more,
                    count: 10,
                    rest: None,
                };
                let piece = match pager.answer(&IDENTITY, Header::default(), page) {
                    Step::Piece(piece, next) => {
                        assert_eq!(
                            &*next.range.key,
                            [9, 0],
                            "the next page begins behind this one"
                        );
                        piece
                    }
                    Step::Last(piece) => piece,
                    Step::Ask(_) => panic!("nothing is left to ask"),
                };
                let sent = decode(piece).kvs;
                assert!(!keys_only || sent.iter().all(|kv| kv.value.is_empty()));
                let mut expected = chunk.to_vec();
                expected.sort_by_key(|kv| (target(kv), kv.key.clone()));
                let order = |key: &Bytes| key[0];
                let sent: Vec<u8> = sent.iter().map(|kv| order(&kv.key)).collect();
                let expected: Vec<u8> = expected.iter().map(|kv| order(&kv.key)).collect();
                assert_eq!(sent, expected, "{sort_target:?}");
                keys.extend(sent);
            }
            keys.sort_unstable();
            assert_eq!(keys, (0..20).collect::<Vec<u8>>());
        };
        check(SortTarget::Key, false, |_| 0);
        check(SortTarget::Version, false, |kv| kv.version);
        check(SortTarget::Create, false, |kv| kv.create_revision);
        check(SortTarget::Mod, false, |kv| kv.mod_revision);
        check(SortTarget::Value, false, |kv| {
            i64::from(kv.value.clone().expand()[0])
        });
        check(SortTarget::Value, true, |kv| {
            i64::from(kv.value.clone().expand()[0])
        });

        let request = RangeRequest {
            limit: 5,
            sort_target: SortTarget::Mod,
            ..RangeRequest::default()
        };
        let ask = Pager::new(request, 4_096).ask();
        assert_eq!((ask.limit, ask.sort_target), (5, SortTarget::Mod));
    }

    /// Goal: pages follow the size of what they carry, and never reach zero.
    #[test]
    fn pages_adapt() {
        let mut pager = Pager::new(RangeRequest::default(), 1_000);
        pager.adapt(499);
        assert_eq!(pager.page_keys, 20);
        pager.adapt(500);
        pager.adapt(2_000);
        assert_eq!(pager.page_keys, 20);
        for _ in 0..9 {
            pager.adapt(2_001);
        }
        assert_eq!(pager.page_keys, 1);
    }
}
