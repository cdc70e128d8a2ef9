//! Large responses, measured and encoded piece by piece.
//!
//! A response of a hundred thousand keys takes its core many milliseconds, and no other connection would be served. So
//! it is encoded in pieces. First its size is added up, because a gRPC message begins with it. Then the keys are encoded
//! and dropped as they leave. The keys of a cursor arrive in pages meanwhile. Pure; the connection decides when the next
//! piece is due.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use kontiki_engine::base::limits::{KIB, READ_WHOLE_BYTES_MAX};
use kontiki_engine::keyspace::read::cursor::Cursor;
use kontiki_engine::keyspace::request::{
    DeleteRangeResponse, KeyRange, KeyValue, RangeResponse, RequestOp, ResponseOp, TxnRequest,
    TxnResponse,
};
use kontiki_engine::shard::event::{Header, Identity, Response, WriteRequest};
use prost::Message;
use prost::encoding::message;

use super::convert::{self, FRAME_PREFIX_BYTES, operation_header};
use super::nested::{field_size, put_message_key};
use super::pb::etcdserverpb as pb;
use super::status::Status;

/// Piece of a large response that is encoded at a time. Soft by one key with its value.
const EDGE_PIECE_BYTES: usize = 256 * KIB as usize;
/// Keys in such a piece.
const EDGE_PIECE_KEYS_MAX: usize = 2_048;

/// Large response, partly encoded.
#[derive(Default)]
pub struct Large {
    /// Parts that are left, in the order of the message.
    parts: VecDeque<Part>,
    /// Number of measured parts, and of measured keys in the next part.
    measured: (usize, usize),
    /// Inner messages that are being measured: the place of each [`Part::Begin`], its field, and the size before it.
    open: Vec<(usize, u32, usize)>,
    /// Memory that this response keeps allocated, as far as it was measured. The keyspace may drop its values at any time.
    own_bytes: usize,
    /// Encoded keys of the first part. Their places are freed with that part.
    spent_keys: usize,
    /// Plain size of the packed values that it began with, and of the largest of them.
    packed_bytes: (usize, usize),
    /// Size of the measured part. Once all is measured, size of the part that is left, with the prefix.
    size_bytes: usize,
}

enum Part {
    Encoded(Vec<u8>),
    /// Keys, with the number of their field.
    Keys(u32, std::vec::IntoIter<KeyValue>),
    /// Keys of a range that are still in the keyspace. Their size is known.
    Cursor(Box<Cursor>),
    /// Start of an inner message, with the number of its field. It is encoded once the size of the message is known.
    Begin(u32),
    End,
}

/// Number of the field `kvs` in etcd's `RangeResponse`.
const RANGE_KEYS: u32 = 2;

/// Returns whether a response has a cursor, or would take its core too long to encode at once.
#[must_use]
pub fn is_large(response: &Response) -> bool {
    Load::default().exceeds_in_response(response)
}

/// Returns the memory of a large response, as far as that is known without a look at each key.
#[must_use]
pub fn held_bytes_min(response: &Response) -> usize {
    let mut load = Load::default();
    load.exceeds_in_response(response);
    load.keys * size_of::<KeyValue>() + load.bytes
}

/// Returns the parts of a response that may have a cursor. A transaction that only reads has no inner ones.
pub fn ranges(response: &mut Response) -> impl Iterator<Item = &mut RangeResponse> {
    let (range, operations) = match response {
        Response::Range(range) => (Some(range), &mut [][..]),
        Response::Txn(txn) => (None, &mut txn.responses[..]),
        _ => (None, &mut [][..]),
    };
    let inner = operations
        .iter_mut()
        .filter_map(|operation| match operation {
            ResponseOp::Range { response, .. } => Some(response),
            _ => None,
        });
    range.into_iter().chain(inner)
}

impl Large {
    /// Takes a response that [`is_large`]. Its cursors have been measured.
    #[must_use]
    pub fn new(identity: &Identity, header: &Header, response: Response) -> Large {
        let header = convert::header(identity, header);
        let mut large = Large::default();
        match response {
            Response::Range(range) => large.add_range(header, range),
            Response::DeleteRange(deletion) => large.add_deletion(header, deletion),
            Response::Txn(txn) => large.add_txn(header, txn),
            _ => {}
        }
        large.own_bytes += large.parts.len() * size_of::<Part>();
        large
    }

    /// Returns a message of a streamed read: etcd's `RangeStreamResponse`.
    pub(super) fn of_stream(header: Option<pb::ResponseHeader>, range: RangeResponse) -> Large {
        let mut large = Large::default();
        large.parts.push_back(Part::Begin(1));
        large.add_range(header, range);
        large.parts.push_back(Part::End);
        large
    }

    fn add_range(&mut self, header: Option<pb::ResponseHeader>, range: RangeResponse) {
        let RangeResponse {
            kvs,
            more,
            count,
            rest,
        } = range;
        self.add_fields(&pb::RangeResponse {
            header,
            ..Default::default()
        });
        self.add_keys(RANGE_KEYS, kvs);
        self.parts.extend(rest.map(Part::Cursor));
        self.add_fields(&pb::RangeResponse {
            more,
            count,
            ..Default::default()
        });
    }

    fn add_deletion(&mut self, header: Option<pb::ResponseHeader>, deletion: DeleteRangeResponse) {
        self.add_fields(&pb::DeleteRangeResponse {
            header,
            deleted: deletion.deleted,
            prev_kvs: Vec::new(),
        });
        self.add_keys(3, deletion.prev_kvs);
    }

    /// The field numbers are those of `TxnResponse`, `ResponseOp` and `PutResponse` in etcd's rpc.proto.
    fn add_txn(&mut self, header: Option<pb::ResponseHeader>, txn: TxnResponse) {
        self.add_fields(&pb::TxnResponse {
            header,
            succeeded: txn.succeeded,
            responses: Vec::new(),
        });
        for operation in txn.responses {
            self.parts.push_back(Part::Begin(3));
            match operation {
                ResponseOp::Range { revision, response } => {
                    self.parts.push_back(Part::Begin(1));
                    self.add_range(operation_header(revision), response);
                }
                ResponseOp::Put { revision, response } => {
                    self.parts.push_back(Part::Begin(2));
                    self.add_fields(&pb::PutResponse {
                        header: operation_header(revision),
                        prev_kv: None,
                    });
                    self.add_keys(2, Vec::from_iter(response.prev_kv.map(|kv| *kv)));
                }
                ResponseOp::DeleteRange { revision, response } => {
                    self.parts.push_back(Part::Begin(3));
                    self.add_deletion(operation_header(revision), response);
                }
                ResponseOp::Txn(nested) => {
                    self.parts.push_back(Part::Begin(4));
                    self.add_txn(operation_header(0), nested);
                }
            }
            self.parts.extend([Part::End, Part::End]);
        }
    }

    fn add_fields(&mut self, fields: &impl Message) {
        self.parts.push_back(Part::Encoded(fields.encode_to_vec()));
    }

    fn add_keys(&mut self, tag: u32, kvs: Vec<KeyValue>) {
        if !kvs.is_empty() {
            self.own_bytes += size_of_val(&*kvs);
            self.parts.push_back(Part::Keys(tag, kvs.into_iter()));
        }
    }

    /// Measures some keys. Returns true once all are measured.
    ///
    /// # Errors
    /// The response is too large for gRPC.
    pub fn measure(&mut self) -> Result<bool, Status> {
        for _ in 0..EDGE_PIECE_KEYS_MAX {
            let (place, key) = self.measured;
            self.measured = (place + 1, 0);
            match self.parts.get(place) {
                Some(Part::Encoded(bytes)) => self.size_bytes += bytes.len(),
                Some(Part::Keys(_, kvs)) => {
                    if let Some(kv) = kvs.as_slice().get(key) {
                        self.own_bytes += own_bytes(kv);
                        if kv.value.is_packed() {
                            let ((sum, largest), size) = (self.packed_bytes, kv.value.len());
                            self.packed_bytes = (sum + size, largest.max(size));
                        }
                        self.size_bytes += field_size(kv.wire_size());
                        self.measured = (place, key + 1);
                    }
                }
                Some(Part::Cursor(cursor)) => {
                    self.size_bytes += cursor.size_bytes().expect("the caller has measured it");
                }
                Some(Part::Begin(tag)) => self.open.push((place, *tag, self.size_bytes)),
                Some(Part::End) => {
                    let (begin, tag, before) = self.open.pop().expect("each end has a begin");
                    let mut bytes = Vec::new();
                    put_message_key(tag, self.size_bytes - before, &mut bytes);
                    self.size_bytes += bytes.len();
                    self.parts[begin] = Part::Encoded(bytes);
                }
                None => {
                    let prefix = convert::frame_prefix(self.size_bytes)?;
                    self.parts.push_front(Part::Encoded(prefix.into()));
                    self.size_bytes += FRAME_PREFIX_BYTES;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the memory of this response beside a piece of `piece_bytes`. It includes room to expand the next piece.
    pub fn held_bytes(&self, piece_bytes: usize) -> usize {
        let (sum, largest) = self.packed_bytes;
        self.own_bytes + piece_bytes.max(sum.min(EDGE_PIECE_BYTES + largest))
    }

    /// Returns the number of bytes that are not encoded.
    pub fn left_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Returns whether the rest of a measured response is larger than a piece.
    pub fn has_several_pieces(&self) -> bool {
        self.size_bytes > EDGE_PIECE_BYTES
    }

    /// Takes the cursor whose keys come next, if any. Its next page is for [`Large::add_page`].
    pub fn take_cursor(&mut self) -> Option<Box<Cursor>> {
        match self
            .parts
            .pop_front_if(|part| matches!(part, Part::Cursor(_)))
        {
            Some(Part::Cursor(cursor)) => Some(cursor),
            _ => None,
        }
    }

    pub fn add_page(&mut self, page: RangeResponse) {
        if let Some(cursor) = page.rest {
            self.parts.push_front(Part::Cursor(cursor));
        }
        if !page.kvs.is_empty() {
            let own = page.kvs.iter().map(own_bytes);
            self.own_bytes += own.sum::<usize>() + size_of_val(&*page.kvs);
            self.parts
                .push_front(Part::Keys(RANGE_KEYS, page.kvs.into_iter()));
        }
    }

    /// Encodes the next piece of a measured response, up to the next cursor.
    pub fn next_piece(&mut self) -> Bytes {
        let capacity = self.size_bytes.min(EDGE_PIECE_BYTES + EDGE_PIECE_BYTES / 4);
        let mut piece = BytesMut::with_capacity(capacity);
        for _ in 0..EDGE_PIECE_KEYS_MAX {
            match self.parts.front_mut() {
                _ if piece.len() >= EDGE_PIECE_BYTES => break,
                Some(Part::Encoded(bytes)) => piece.put_slice(bytes),
                Some(Part::Keys(tag, kvs)) => {
                    if let Some(kv) = kvs.next() {
                        self.own_bytes -= own_bytes(&kv);
                        self.spent_keys += 1;
                        message::encode(*tag, &convert::key_value(kv), &mut piece);
                    }
                    if kvs.len() > 0 {
                        continue;
                    }
                    self.own_bytes -= std::mem::take(&mut self.spent_keys) * size_of::<KeyValue>();
                }
                Some(Part::Cursor(_)) => break,
                Some(Part::Begin(_) | Part::End) => {}
                None => {
                    assert_eq!(piece.len(), self.size_bytes, "the size was announced");
                    break;
                }
            }
            self.parts.pop_front();
        }
        self.size_bytes -= piece.len();
        piece.freeze()
    }
}

/// Returns the bytes that a response keeps allocated for this key, without the fields themselves.
fn own_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.kept_bytes()
}

/// Keys of a response that were counted so far.
#[derive(Default)]
struct Load {
    keys: usize,
    bytes: usize,
}

impl Load {
    /// Adds keys, and returns whether encoding all would take the core too long. A single key is as small as a request.
    fn exceeds(&mut self, kvs: &[KeyValue]) -> bool {
        self.keys += kvs.len();
        if self.keys > EDGE_PIECE_KEYS_MAX {
            return true;
        }
        let sizes = kvs.iter().map(|kv| kv.key.len() + kv.value.len());
        self.bytes += sizes.sum::<usize>();
        self.keys > 1 && self.bytes > EDGE_PIECE_BYTES
    }

    fn exceeds_in_response(&mut self, response: &Response) -> bool {
        match response {
            Response::Range(range) => self.exceeds_in_range(range),
            Response::DeleteRange(deletion) => self.exceeds(&deletion.prev_kvs),
            Response::Txn(txn) => self.exceeds_in(txn),
            _ => false,
        }
    }

    fn exceeds_in_range(&mut self, range: &RangeResponse) -> bool {
        // A cursor comes with the keys that it has sorted so far.
        let sort_bytes = range.rest.as_ref().map_or(0, |cursor| cursor.sort_bytes());
        self.bytes += sort_bytes.min(READ_WHOLE_BYTES_MAX as usize);
        range.rest.is_some() || self.exceeds(&range.kvs)
    }

    fn exceeds_in(&mut self, txn: &TxnResponse) -> bool {
        let results = txn.responses.iter().map(|operation| match operation {
            ResponseOp::Range { response, .. } => self.exceeds_in_range(response),
            ResponseOp::Put { response, .. } => self.exceeds(response.prev_kvs()),
            ResponseOp::DeleteRange { response, .. } => self.exceeds(&response.prev_kvs),
            ResponseOp::Txn(nested) => self.exceeds_in(nested),
        });
        // Every operation is counted.
        results.filter(|exceeds| *exceeds).count() > 0
    }
}

/// Stored values that the response to a write may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Returned {
    Nothing,
    /// One value for each operation at most.
    SingleKeys,
    /// Any number of values.
    Ranges,
}

impl Returned {
    #[must_use]
    pub fn by(write: &WriteRequest) -> Returned {
        match write {
            WriteRequest::Put(put) if put.prev_kv => Returned::SingleKeys,
            WriteRequest::DeleteRange(deletion) if deletion.prev_kv => {
                Returned::of(&deletion.range)
            }
            WriteRequest::Txn(txn) => Returned::by_txn(txn),
            _ => Returned::Nothing,
        }
    }

    fn by_txn(txn: &TxnRequest) -> Returned {
        let operations = txn.success.iter().chain(&txn.failure);
        let returned = operations.map(|operation| match operation {
            RequestOp::Range(read) => Returned::of(&read.range),
            RequestOp::Put(put) if put.prev_kv => Returned::SingleKeys,
            RequestOp::DeleteRange(deletion) if deletion.prev_kv => Returned::of(&deletion.range),
            RequestOp::Txn(nested) => Returned::by_txn(nested),
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => Returned::Nothing,
        });
        returned.max().unwrap_or(Returned::Nothing)
    }

    fn of(range: &KeyRange) -> Returned {
        match range.range_end.is_empty() {
            true => Returned::SingleKeys,
            false => Returned::Ranges,
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::limits::TXN_NESTING_MAX;
    use kontiki_engine::base::{ClusterId, LeaseId, MemberId, Term};
    use kontiki_engine::keyspace::request::PutResponse;

    use super::*;

    const IDENTITY: Identity = Identity {
        cluster: ClusterId(1),
        member: MemberId(2),
    };
    const HEADER: Header = Header {
        revision: 7,
        term: Term(3),
    };

    fn kvs(count: usize, value_bytes: usize) -> Vec<KeyValue> {
        let kv = |number: usize| KeyValue {
            key: format!("key-{number}").into(),
            create_revision: number as i64,
            mod_revision: 1 << (number % 63),
            version: (number % 3) as i64 - 1,
            value: vec![
                7;
                if number.is_multiple_of(5) {
                    0
                } else {
                    value_bytes
                }
            ]
            .into(),
            lease: LeaseId(number as i64 % 2),
        };
        (0..count).map(kv).collect()
    }

    /// Goal: the joined pieces are the bytes of the whole message, and no piece is too large.
    #[track_caller]
    fn check(response: Response, whole: &Bytes, pieces_min: usize) {
        assert!(is_large(&response));
        let mut large = Large::new(&IDENTITY, &HEADER, response);
        while !large.measure().unwrap() {}
        assert_eq!(large.left_bytes(), whole.len());
        let mut joined = BytesMut::new();
        let mut pieces = 0;
        while large.left_bytes() > 0 {
            let piece = large.next_piece();
            assert!(!piece.is_empty() && piece.len() < 2 * EDGE_PIECE_BYTES);
            joined.extend_from_slice(&piece);
            pieces += 1;
        }
        assert!(pieces >= pieces_min, "{pieces} pieces");
        assert!(joined == whole, "the bytes differ");
    }

    /// Goal: responses to ranges and deletions, with many small keys and with few large ones.
    #[test]
    fn pieces_are_the_whole() {
        for (count, value_bytes, pieces_min) in [(10_000, 3, 5), (2_049, 0, 2), (40, 100_000, 10)] {
            let range = RangeResponse {
                kvs: kvs(count, value_bytes),
                more: true,
                count: 1 << 40,
                rest: None,
            };
            let header = convert::header(&IDENTITY, &HEADER);
            let message = convert::range_response(header, range.clone());
            let whole = convert::frame(&message).unwrap();
            check(Response::Range(range), &whole, pieces_min);

            let deleted = DeleteRangeResponse {
                deleted: count as i64,
                prev_kvs: kvs(count, value_bytes),
            };
            let message = convert::delete_range_response(header, deleted.clone());
            let whole = convert::frame(&message).unwrap();
            check(Response::DeleteRange(deleted), &whole, pieces_min);
        }
    }

    /// Goal: responses to transactions, with every kind of operation, nested, and with the keys in one operation or many.
    #[test]
    fn transactions_are_the_whole() {
        let txn = |responses| TxnResponse {
            succeeded: true,
            responses,
        };
        let operations = |count, value_bytes| {
            let (kvs, revision) = (kvs(count, value_bytes), 7);
            let put = |prev_kv: Option<KeyValue>| ResponseOp::Put {
                revision,
                response: PutResponse {
                    prev_kv: prev_kv.map(Box::new),
                },
            };
            let range = RangeResponse {
                kvs: kvs.clone(),
                more: true,
                count: 9,
                rest: None,
            };
            let deletion = DeleteRangeResponse {
                deleted: 3,
                prev_kvs: kvs.clone(),
            };
            vec![
                put(None),
                ResponseOp::Range {
                    revision,
                    response: range,
                },
                ResponseOp::Txn(TxnResponse::default()),
                put(kvs.last().cloned()),
                ResponseOp::DeleteRange {
                    revision,
                    response: deletion,
                },
            ]
        };
        let deep = (2..TXN_NESTING_MAX).fold(txn(operations(3_000, 3)), |inner, _| {
            txn(vec![ResponseOp::Txn(inner)])
        });
        let wide = txn((0..1_000).flat_map(|_| operations(2, 10)).collect());
        for response in [txn(operations(20, 100_000)), deep, wide] {
            let response = Response::Txn(response);
            let whole = crate::api::method::encode(&IDENTITY, &HEADER, response.clone());
            check(response, &whole.unwrap(), 3);
        }
    }

    /// Goal: small responses are encoded at once.
    #[test]
    fn others_are_not_large() {
        for kvs in [
            kvs(2_048, 10),
            kvs(2, 100_000),
            kvs(2, 1_000_000).split_off(1),
        ] {
            let response = Response::Range(RangeResponse {
                kvs,
                ..RangeResponse::default()
            });
            assert!(!is_large(&response));
        }
        assert!(!is_large(&Response::Compact));
    }
}
