//! Messages of transactions, whose operations may be transactions again.
//!
//! prost refuses messages that nest more than 100 deep, which is some 50 transactions, and measures an inner message
//! again for each message around it. So transactions are walked here, each once, and prost handles what they contain. The
//! recursion of this module, and of all others that visit a transaction, is bounded by [`TXN_NESTING_MAX`].

use std::vec::IntoIter;

use bytes::{BufMut, Bytes, BytesMut};
use kontiki_engine::base::limits::TXN_NESTING_MAX;
use prost::encoding::{self, DecodeContext, WireType, encoded_len_varint, message};
use prost::{DecodeError, Message};

use super::convert;
use super::pb::etcdserverpb::{
    RequestOp, ResponseOp, TxnRequest, TxnResponse, request_op, response_op,
};
use super::status::Status;

/// Number of the field with a transaction in an operation, the same in requests and responses.
const NESTED_TAG: u32 = 4;
/// Number of the field with the compares of a transaction.
const COMPARE_TAG: u32 = 1;
/// Number of the field with the second branch of a transaction. The first branch lies between the two.
const FAILURE_TAG: u32 = 3;

/// Error of bytes that are no transaction.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TransactionError {
    /// More than [`TXN_NESTING_MAX`] transactions are inside each other.
    #[error("more than {TXN_NESTING_MAX} transactions inside each other")]
    TooDeep,
    /// The bytes are not that message.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Message of a transaction, or of the response to one.
pub(super) trait Transaction: Message + Default {
    /// Message of an operation, or of the response to one.
    type Operation: Message + Default;

    /// Returns the operations of a field; `None` for a field with something else.
    fn operations_mut(&mut self, tag: u32) -> Option<&mut Vec<Self::Operation>>;
    /// Returns all operations with the numbers of their fields, in ascending order.
    fn operations(&self) -> impl Iterator<Item = (u32, &Self::Operation)>;
    /// Returns the encoded size of the other fields. Their numbers are lower.
    fn others_size(&self) -> usize;
    /// Encodes the other fields.
    fn put_others(&self, out: &mut BytesMut);

    /// Returns the transaction in an operation.
    fn nested(operation: &Self::Operation) -> Option<&Self>;
    /// Takes the transaction out of an operation.
    fn take_nested(operation: &mut Self::Operation) -> Option<Self>;
    /// Makes an operation of a transaction.
    fn nest(self) -> Self::Operation;
}

impl Transaction for TxnRequest {
    type Operation = RequestOp;

    fn operations_mut(&mut self, tag: u32) -> Option<&mut Vec<RequestOp>> {
        match tag {
            2 => Some(&mut self.success),
            3 => Some(&mut self.failure),
            _ => None,
        }
    }

    fn operations(&self) -> impl Iterator<Item = (u32, &RequestOp)> {
        let success = self.success.iter().map(|operation| (2, operation));
        success.chain(self.failure.iter().map(|operation| (3, operation)))
    }

    fn others_size(&self) -> usize {
        message::encoded_len_repeated(COMPARE_TAG, &self.compare)
    }

    fn put_others(&self, out: &mut BytesMut) {
        message::encode_repeated(COMPARE_TAG, &self.compare, out);
    }

    fn nested(operation: &RequestOp) -> Option<&TxnRequest> {
        match &operation.request {
            Some(request_op::Request::RequestTxn(nested)) => Some(nested),
            _ => None,
        }
    }

    fn take_nested(operation: &mut RequestOp) -> Option<TxnRequest> {
        match operation.request.take() {
            Some(request_op::Request::RequestTxn(nested)) => Some(nested),
            _ => None,
        }
    }

    fn nest(self) -> RequestOp {
        RequestOp {
            request: Some(request_op::Request::RequestTxn(self)),
        }
    }
}

impl Transaction for TxnResponse {
    type Operation = ResponseOp;

    fn operations_mut(&mut self, tag: u32) -> Option<&mut Vec<ResponseOp>> {
        (tag == 3).then_some(&mut self.responses)
    }

    fn operations(&self) -> impl Iterator<Item = (u32, &ResponseOp)> {
        self.responses.iter().map(|operation| (3, operation))
    }

    fn others_size(&self) -> usize {
        self.without_operations().encoded_len()
    }

    fn put_others(&self, out: &mut BytesMut) {
        self.without_operations().encode_raw(out);
    }

    fn nested(operation: &ResponseOp) -> Option<&TxnResponse> {
        match &operation.response {
            Some(response_op::Response::ResponseTxn(nested)) => Some(nested),
            _ => None,
        }
    }

    fn take_nested(operation: &mut ResponseOp) -> Option<TxnResponse> {
        match operation.response.take() {
            Some(response_op::Response::ResponseTxn(nested)) => Some(nested),
            _ => None,
        }
    }

    fn nest(self) -> ResponseOp {
        ResponseOp {
            response: Some(response_op::Response::ResponseTxn(self)),
        }
    }
}

impl TxnResponse {
    fn without_operations(&self) -> TxnResponse {
        TxnResponse {
            header: self.header,
            succeeded: self.succeeded,
            responses: Vec::new(),
        }
    }
}

/// Decodes a transaction.
///
/// # Errors
/// The bytes are none, or it nests too deep.
pub(super) fn decode<T: Transaction>(bytes: Bytes) -> Result<T, TransactionError> {
    // Nearly all are shallow, and then prost alone is faster.
    if let Ok(transaction) = T::decode(bytes.clone()) {
        return Ok(transaction);
    }
    let mut transaction = T::default();
    merge(&mut transaction, bytes, 1)?;
    Ok(transaction)
}

/// Adds the fields in `bytes` to a transaction. `depth` counts the transactions around it, and itself.
fn merge<T: Transaction>(
    transaction: &mut T,
    mut bytes: Bytes,
    depth: usize,
) -> Result<(), TransactionError> {
    if depth > TXN_NESTING_MAX {
        return Err(TransactionError::TooDeep);
    }
    while !bytes.is_empty() {
        let (tag, wire_type) = encoding::decode_key(&mut bytes)?;
        match transaction.operations_mut(tag) {
            Some(operations) => {
                operations.push(operation::<T>(content(wire_type, &mut bytes)?, depth)?);
            }
            None => {
                transaction.merge_field(tag, wire_type, &mut bytes, DecodeContext::default())?
            }
        }
    }
    Ok(())
}

fn operation<T: Transaction>(
    mut bytes: Bytes,
    depth: usize,
) -> Result<T::Operation, TransactionError> {
    let mut operation = T::Operation::default();
    while !bytes.is_empty() {
        let (tag, wire_type) = encoding::decode_key(&mut bytes)?;
        if tag == NESTED_TAG {
            // Protobuf merges a message that comes twice.
            let mut nested = T::take_nested(&mut operation).unwrap_or_default();
            merge(&mut nested, content(wire_type, &mut bytes)?, depth + 1)?;
            operation = nested.nest();
        } else {
            operation.merge_field(tag, wire_type, &mut bytes, DecodeContext::default())?;
        }
    }
    Ok(operation)
}

/// Counts the compares and operations of an encoded request and of the transactions in it, without decoding them. Stops
/// above `count_max`.
///
/// # Errors
/// The bytes are no transaction, or it nests too deep.
pub(super) fn count_operations(bytes: Bytes, count_max: usize) -> Result<Counts, TransactionError> {
    let mut counts = Counts::default();
    counts.add(bytes, 1, count_max)?;
    Ok(counts)
}

/// Numbers of compares and operations.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) total: usize,
    /// Of the outermost transaction: its compares, and each of its branches.
    pub(super) outermost: [usize; 3],
}

impl Counts {
    fn add(
        &mut self,
        mut bytes: Bytes,
        depth: usize,
        count_max: usize,
    ) -> Result<(), TransactionError> {
        if depth > TXN_NESTING_MAX {
            return Err(TransactionError::TooDeep);
        }
        while !bytes.is_empty() && self.total <= count_max {
            let (tag, wire_type) = encoding::decode_key(&mut bytes)?;
            if !(COMPARE_TAG..=FAILURE_TAG).contains(&tag) {
                encoding::skip_field(wire_type, tag, &mut bytes, DecodeContext::default())?;
                continue;
            }
            self.total += 1;
            self.outermost[(tag - COMPARE_TAG) as usize] += usize::from(depth == 1);
            let mut item = content(wire_type, &mut bytes)?;
            while tag != COMPARE_TAG && !item.is_empty() {
                match encoding::decode_key(&mut item)? {
                    (NESTED_TAG, wire_type) => {
                        self.add(content(wire_type, &mut item)?, depth + 1, count_max)?;
                    }
                    (tag, wire_type) => {
                        encoding::skip_field(wire_type, tag, &mut item, DecodeContext::default())?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Takes the bytes of a message in a field.
fn content(wire_type: WireType, bytes: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut content = Bytes::new();
    encoding::bytes::merge(wire_type, &mut content, bytes, DecodeContext::default())?;
    Ok(content)
}

/// Encodes a transaction.
pub(super) fn encode(transaction: &impl Transaction) -> Bytes {
    put_all(transaction, Sizes::of(transaction), &[])
}

/// Encodes a transaction with its gRPC prefix.
///
/// # Errors
/// It is too large for gRPC.
pub(super) fn frame(transaction: &impl Transaction) -> Result<Bytes, Status> {
    let sizes = Sizes::of(transaction);
    let prefix = convert::frame_prefix(sizes.outermost())?;
    Ok(put_all(transaction, sizes, &prefix))
}

/// Encoded sizes of a transaction and of all inside it. Each comes before those that it contains.
struct Sizes(Vec<usize>);

impl Sizes {
    fn of(transaction: &impl Transaction) -> Sizes {
        let mut sizes = Sizes(Vec::new());
        sizes.add(transaction);
        sizes
    }

    fn outermost(&self) -> usize {
        self.0[0]
    }

    fn add<T: Transaction>(&mut self, transaction: &T) -> usize {
        let place = self.0.len();
        self.0.push(0);
        let mut size = transaction.others_size();
        for (_, operation) in transaction.operations() {
            size += field_size(match T::nested(operation) {
                Some(nested) => field_size(self.add(nested)),
                None => operation.encoded_len(),
            });
        }
        self.0[place] = size;
        size
    }
}

/// Returns the size of a field with a message of `size` bytes. All such fields here have a key of one byte.
pub(super) fn field_size(size: usize) -> usize {
    1 + encoded_len_varint(size as u64) + size
}

fn put_all(transaction: &impl Transaction, sizes: Sizes, prefix: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(prefix.len() + sizes.outermost());
    out.put_slice(prefix);
    let mut inner = sizes.0.into_iter();
    inner.next();
    put(transaction, &mut inner, &mut out);
    out.freeze()
}

/// Encodes a transaction. `sizes` are those of the transactions inside it, and then of later ones.
fn put<T: Transaction>(transaction: &T, sizes: &mut IntoIter<usize>, out: &mut BytesMut) {
    transaction.put_others(out);
    for (tag, operation) in transaction.operations() {
        let Some(nested) = T::nested(operation) else {
            message::encode(tag, operation, out);
            continue;
        };
        let size = sizes.next().expect("all transactions were measured");
        put_message_key(tag, field_size(size), out);
        put_message_key(NESTED_TAG, size, out);
        put(nested, sizes, out);
    }
}

/// Encodes what precedes a message of `size` bytes in its field.
pub(super) fn put_message_key(tag: u32, size: usize, out: &mut impl BufMut) {
    encoding::encode_key(tag, WireType::LengthDelimited, out);
    encoding::encode_varint(size as u64, out);
}

#[cfg(test)]
mod tests {
    use kontiki_engine::shard::event::WriteRequest;
    use kontiki_engine::shard::size;

    use super::*;
    use crate::api::form::{self, FormLimits};
    use crate::api::pb::etcdserverpb::{Compare, PutRequest, RangeResponse, ResponseHeader};
    use crate::api::pb::mvccpb::KeyValue;
    use crate::api::{forward, status, test::CONTEXT};

    /// Returns transactions inside each other, with operations before and after the inner one.
    fn requests(depth: usize) -> TxnRequest {
        let put = |key: usize| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: key.to_string().into(),
                value: Bytes::from_static(b"value"),
                ..PutRequest::default()
            })),
        };
        let mut transaction = TxnRequest::default();
        for level in 1..depth {
            let compare = Compare {
                key: Bytes::from_static(b"compared"),
                ..Compare::default()
            };
            transaction = TxnRequest {
                compare: vec![compare],
                success: vec![put(2 * level), transaction.nest(), put(2 * level + 1)],
                failure: vec![TxnRequest::default().nest()],
            };
        }
        transaction
    }

    fn responses(depth: usize) -> TxnResponse {
        let range = ResponseOp {
            response: Some(response_op::Response::ResponseRange(RangeResponse {
                header: Some(ResponseHeader::default()),
                kvs: vec![KeyValue::default(); 3],
                ..RangeResponse::default()
            })),
        };
        let mut transaction = TxnResponse::default();
        for level in 1..depth {
            transaction = TxnResponse {
                header: Some(ResponseHeader::default()),
                succeeded: level % 2 == 0,
                responses: vec![transaction.nest(), range.clone()],
            };
        }
        transaction
    }

    /// Returns the encoded fields of as many transactions inside each other, the outermost one's first.
    fn deep(depth: usize) -> Bytes {
        let (mut keys, mut size) = (Vec::new(), 0);
        for _ in 1..depth {
            for tag in [NESTED_TAG, 2] {
                let mut key = BytesMut::new();
                put_message_key(tag, size, &mut key);
                size += key.len();
                keys.push(key);
            }
        }
        keys.into_iter().rev().flatten().collect()
    }

    /// Runs a test with half the stack that a core has.
    fn on_small_stack(test: impl FnOnce() + Send + 'static) {
        let thread = std::thread::Builder::new().stack_size(1 << 20);
        thread
            .spawn(test)
            .expect("a thread")
            .join()
            .expect("a pass");
    }

    /// Goal: the bytes are those of prost at every depth, and the same message comes back.
    #[test]
    fn same_bytes_as_prost() {
        fn check<T: Transaction + PartialEq>(transaction: &T) {
            let encoded = encode(transaction);
            assert!(encoded == transaction.encode_to_vec());
            assert!(frame(transaction).expect("small")[convert::FRAME_PREFIX_BYTES..] == encoded);
            assert!(decode::<T>(encoded).as_ref() == Ok(transaction));
        }
        for depth in [1, 2, 3, 49, 50, 51, 120, TXN_NESTING_MAX] {
            check(&requests(depth));
            check(&responses(depth));
        }
    }

    /// Goal: everything that visits a transaction of the greatest depth needs less than half the stack of a core.
    #[test]
    fn deepest_transaction() {
        on_small_stack(|| {
            let request: TxnRequest = decode(encode(&requests(TXN_NESTING_MAX))).expect("sound");
            let limits = FormLimits {
                transaction_operations_max: 3 * TXN_NESTING_MAX,
                ..*CONTEXT.limits
            };
            assert_eq!(form::check_transaction(&request, &limits), Ok(()));
            let write = WriteRequest::Txn(convert::transaction(request));
            assert!(size::request_bytes(&write) > 0);
            let (method, message) = forward::encode_write(&write);
            let forwarded = forward::decode_write(method.path(), message.clone()).expect("sound");
            assert!(forward::encode_write(&forwarded) == (method, message));

            let response = encode(&responses(TXN_NESTING_MAX));
            let response = forward::decode_response(method.path(), response).expect("sound");
            let (_, message) = forward::encode_response(&response).expect("a response to a write");
            assert!(size::answer_bytes(&Ok(response)) > 0);
            let forwarded = forward::decode_response(method.path(), message.clone());
            let again = forward::encode_response(&forwarded.expect("sound"));
            assert!(again == Some((method, message)));
        });
    }

    /// Goal: a message that nests deeper is refused as one with too many operations, whatever its size.
    #[test]
    fn too_deep() {
        on_small_stack(|| {
            assert!(form::decode_transaction(deep(TXN_NESTING_MAX)).is_ok());
            for depth in [TXN_NESTING_MAX + 1, 10_000, 200_000] {
                let refused = form::decode_transaction(deep(depth));
                assert_eq!(refused.err(), Some(status::TOO_MANY_OPERATIONS));
                let refused = decode::<TxnResponse>(deep(depth));
                assert!(refused.is_err());
            }
        });
    }

    /// Goal: unknown fields that nest, and bytes that end early, are malformed at every depth.
    #[test]
    fn malformed() {
        on_small_stack(|| {
            let groups = decode::<TxnRequest>(vec![0x7b; 1_500_000].into());
            assert!(matches!(groups, Err(TransactionError::Malformed(_))));
            let whole = encode(&requests(60));
            for size in (1..whole.len()).step_by(7) {
                // Some parts are messages themselves.
                let part = whole.slice(..size);
                let by_prost = TxnRequest::decode(part.clone()).is_ok();
                assert!(
                    decode::<TxnRequest>(part).is_ok() || !by_prost,
                    "{size} bytes"
                );
            }
            let nothing = decode::<TxnRequest>(whole.slice(..whole.len() - 1));
            assert!(matches!(nothing, Err(TransactionError::Malformed(_))));
        });
    }
}
