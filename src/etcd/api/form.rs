//! Checks of a request's form, in etcd's order: everything that can be refused without looking at state.
//!
//! Pure functions of the decoded message and the limits. No input may make them panic. They run on the connection's
//! core before anything is sent to a shard.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_engine::base::MemberId;
use prost::encoding::encoded_len_varint;
use prost::{DecodeError, Message};

use super::nested::{self, TransactionError};
use super::pb::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, range_request, request_op,
};
use super::status::{self, Status};

/// Compares and operations of a transaction, with all nested ones. A higher `--max-txn-ops` raises it to three times that
/// flag. They are decoded, checked and encoded without slices.
const TXN_TOTAL_OPERATIONS_MAX: usize = 16_384;

/// Limits that the operator sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormLimits {
    /// `--max-request-bytes`: size of the largest write, in etcd's internal encoding.
    pub request_size_bytes_max: u64,
    /// `--max-txn-ops`: most operations in one branch, nested ones included.
    pub transaction_operations_max: usize,
    /// This member. Its request ids count towards the encoded size.
    pub member: MemberId,
}

/// Checks a read.
///
/// # Errors
/// The status the client gets.
pub fn check_range(request: &RangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if !range_request::SortOrder::is_valid(request.sort_order)
        || !range_request::SortTarget::is_valid(request.sort_target)
    {
        return Err(status::INVALID_SORT_OPTION);
    }
    Ok(())
}

/// Checks a streamed read. Orders and filters that pages cannot keep are refused.
///
/// # Errors
/// The status the client gets.
pub fn check_range_stream(request: &RangeRequest) -> Result<(), Status> {
    use range_request::{SortOrder, SortTarget};

    check_range(request)?;
    let by_key = request.sort_target == SortTarget::Key as i32;
    if request.sort_order != SortOrder::None as i32
        && !(request.sort_order == SortOrder::Ascend as i32 && by_key)
    {
        return Err(status::STREAM_SORT);
    }
    if request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
    {
        return Err(status::STREAM_FILTER);
    }
    Ok(())
}

/// Checks a put.
///
/// # Errors
/// The status the client gets.
pub fn check_put(request: &PutRequest, limits: &FormLimits) -> Result<(), Status> {
    check_put_operation(request)?;
    check_size(request, limits)
}

/// Checks a deletion.
///
/// # Errors
/// The status the client gets.
pub fn check_delete_range(request: &DeleteRangeRequest, limits: &FormLimits) -> Result<(), Status> {
    check_delete_operation(request)?;
    check_size(request, limits)
}

/// Checks a compaction. Only its size can be wrong before the state is known.
///
/// # Errors
/// The status the client gets.
pub fn check_compaction(request: &CompactionRequest, limits: &FormLimits) -> Result<(), Status> {
    check_size(request, limits)
}

/// Checks a transaction: first counts, keys and each operation, then overlaps, then the size.
///
/// # Errors
/// The status the client gets.
pub fn check_transaction(request: &TxnRequest, limits: &FormLimits) -> Result<(), Status> {
    check_level(request, limits.transaction_operations_max)?;
    check_overlap(&request.success)?;
    check_overlap(&request.failure)?;
    let ranges_only = (request.success.iter().chain(&request.failure))
        .all(|op| matches!(op.request, Some(request_op::Request::RequestRange(_))));
    if ranges_only {
        // Reads are in no log, so etcd never measures them.
        return Ok(());
    }
    check_size(request, limits)
}

fn check_put_operation(request: &PutRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(status::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(status::LEASE_PROVIDED);
    }
    Ok(())
}

fn check_delete_operation(request: &DeleteRangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    Ok(())
}

/// Checks one level of a transaction. Its operations are subtracted from the allowance of nested ones, which bounds the
/// depth too.
fn check_level(request: &TxnRequest, allowance: usize) -> Result<(), Status> {
    let TxnRequest {
        compare,
        success,
        failure,
    } = request;
    let used = compare.len().max(success.len()).max(failure.len());
    let Some(rest) = allowance.checked_sub(used) else {
        return Err(status::TOO_MANY_OPERATIONS);
    };
    if compare.iter().any(|Compare { key, .. }| key.is_empty()) {
        return Err(status::EMPTY_KEY);
    }
    for operation in success.iter().chain(failure) {
        match &operation.request {
            Some(request_op::Request::RequestRange(range)) => check_range(range)?,
            Some(request_op::Request::RequestPut(put)) => check_put_operation(put)?,
            Some(request_op::Request::RequestDeleteRange(delete)) => {
                check_delete_operation(delete)?
            }
            Some(request_op::Request::RequestTxn(nested)) => check_level(nested, rest)?,
            None => return Err(status::KEY_NOT_FOUND),
        }
    }
    Ok(())
}

/// Keys that one branch changes, nested transactions included.
///
/// The smaller of two sets is moved into the larger one, and looked up in it. So the check of transactions inside each
/// other takes hardly longer than that of the same operations side by side.
#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Deletes<'a>,
}

/// Deleted keys.
#[derive(Default)]
struct Deletes<'a> {
    keys: BTreeSet<&'a [u8]>,
    /// Ends of deleted ranges by their begins. No two of them touch.
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Deletes<'a> {
    /// Adds the keys of a deletion. etcd reads a `range_end` of one zero byte as an ordinary end here, so open-ended
    /// deletions never overlap.
    fn add(&mut self, DeleteRangeRequest { key, range_end, .. }: &'a DeleteRangeRequest) {
        if range_end.is_empty() {
            self.keys.insert(key);
        } else {
            self.add_range(key, range_end);
        }
    }

    fn add_range(&mut self, mut start: &'a [u8], mut end: &'a [u8]) {
        if start >= end {
            return;
        }
        while let Some((&other, &other_end)) = self.ranges.range(..=end).next_back()
            && other_end >= start
        {
            self.ranges.remove(other);
            start = start.min(other);
            end = end.max(other_end);
        }
        self.ranges.insert(start, end);
    }

    fn len(&self) -> usize {
        self.keys.len() + self.ranges.len()
    }

    fn join(&mut self, mut other: Deletes<'a>) {
        if self.len() < other.len() {
            std::mem::swap(self, &mut other);
        }
        self.keys.extend(other.keys);
        for (start, end) in other.ranges {
            self.add_range(start, end);
        }
    }

    fn has(&self, key: &[u8]) -> bool {
        let range = self.ranges.range(..=key).next_back();
        self.keys.contains(key) || range.is_some_and(|(_, end)| key < *end)
    }

    fn has_any(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() < self.len() {
            return keys.iter().any(|key| self.has(key));
        }
        let has_key =
            |(start, end): (&&'a [u8], &&'a [u8])| keys.range(*start..*end).next().is_some();
        !self.keys.is_disjoint(keys) || self.ranges.iter().any(has_key)
    }
}

fn check_overlap(operations: &[RequestOp]) -> Result<(), Status> {
    // A single operation cannot overlap, and most transactions have one.
    if let [RequestOp { request }] = operations
        && !matches!(request, Some(request_op::Request::RequestTxn(_)))
    {
        return Ok(());
    }
    changes(operations).map(drop)
}

/// Collects the changes of a branch, and refuses a key that is put twice, or put and deleted.
///
/// The order is etcd's, and clients can see it: first this level's deletions, then nested transactions one by one, then
/// this level's puts against all of them. So a put in a nested transaction is not compared with the deletions of a
/// later one.
fn changes(operations: &[RequestOp]) -> Result<Changes<'_>, Status> {
    let mut level = Changes::default();
    for operation in operations {
        if let Some(request_op::Request::RequestDeleteRange(delete)) = &operation.request {
            level.deletes.add(delete);
        }
    }
    for operation in operations {
        let Some(request_op::Request::RequestTxn(nested)) = &operation.request else {
            continue;
        };
        let success = changes(&nested.success)?;
        let failure = changes(&nested.failure)?;
        // Only one of the two branches runs, so both may put a key.
        let puts = joined(success.puts, failure.puts);
        if !level.puts.is_disjoint(&puts) || level.deletes.has_any(&puts) {
            return Err(status::DUPLICATE_KEY);
        }
        level.puts = joined(level.puts, puts);
        level.deletes.join(success.deletes);
        level.deletes.join(failure.deletes);
    }
    for operation in operations {
        if let Some(request_op::Request::RequestPut(put)) = &operation.request
            && (level.deletes.has(&put.key) || !level.puts.insert(&put.key))
        {
            return Err(status::DUPLICATE_KEY);
        }
    }
    Ok(level)
}

fn joined<'a>(mut one: BTreeSet<&'a [u8]>, mut other: BTreeSet<&'a [u8]>) -> BTreeSet<&'a [u8]> {
    if one.len() < other.len() {
        std::mem::swap(&mut one, &mut other);
    }
    one.extend(other);
    one
}

/// Checks the size of a write as etcd does, in the envelope of etcd's own log: a header with the request's id, and the
/// request as one field.
fn check_size(request: &impl Message, limits: &FormLimits) -> Result<(), Status> {
    let body = request.encoded_len() as u64;
    if body + envelope_size_bytes(body, limits.member) > limits.request_size_bytes_max {
        return Err(status::REQUEST_TOO_LARGE);
    }
    Ok(())
}

/// Returns the size of the envelope without the body: a two-byte tag, a length and a tagged id for the header; a
/// one-byte tag and a length for the body. Ids have the low 16 bits of the member's id on top and a time stamp below.
fn envelope_size_bytes(body: u64, member: MemberId) -> u64 {
    let id = (member.0 << 48) | (1 << 47);
    let header = 1 + encoded_len_varint(id);
    (2 + 1 + header + 1 + encoded_len_varint(body)) as u64
}

/// Decodes a message.
///
/// # Errors
/// The bytes are not that message.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| malformed(&error))
}

/// Decodes a transaction, which may nest deeper than other messages.
///
/// # Errors
/// The bytes are no transaction, or more than `TXN_NESTING_MAX` are inside each other. Then etcd finds too many operations
/// in one of the inner ones, unless its limit was raised.
pub fn decode_transaction(bytes: Bytes) -> Result<TxnRequest, Status> {
    Ok(nested::decode(bytes)?)
}

/// Checks the number of all compares and operations of an encoded transaction, before they take time and memory.
/// `--max-txn-ops` bounds each path through nested transactions only, so it admits as many as fit into a request.
///
/// # Errors
/// The status the client gets.
pub fn check_total_operations(bytes: &Bytes, limits: &FormLimits) -> Result<(), Status> {
    let level_max = limits.transaction_operations_max;
    let total_max = TXN_TOTAL_OPERATIONS_MAX.max(level_max.saturating_mul(3));
    // Each takes two bytes at least.
    if bytes.len() / 2 <= total_max {
        return Ok(());
    }
    let counts = nested::count_operations(bytes.clone(), total_max)?;
    if counts.outermost.iter().any(|count| *count > level_max) {
        return Err(status::TOO_MANY_OPERATIONS);
    }
    if counts.total > total_max {
        let message = format!(
            "kontiki: the transaction has more than {total_max} compares and operations, nested ones included: split it"
        );
        return Err(Status::new(status::Code::InvalidArgument, message));
    }
    Ok(())
}

impl From<TransactionError> for Status {
    fn from(error: TransactionError) -> Status {
        match error {
            TransactionError::TooDeep => status::TOO_MANY_OPERATIONS,
            TransactionError::Malformed(error) => malformed(&error),
        }
    }
}

fn malformed(error: &DecodeError) -> Status {
    Status::new(
        status::Code::Internal,
        format!("grpc: error unmarshalling request: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::pb::etcdserverpb::request_op::Request;

    const LIMITS: FormLimits = FormLimits {
        request_size_bytes_max: 1_572_864,
        transaction_operations_max: 128,
        member: MemberId(0x8e9e_05c5_2164_694d),
    };

    fn put(key: &'static str) -> RequestOp {
        op(Request::RequestPut(PutRequest {
            key: key.into(),
            ..PutRequest::default()
        }))
    }

    fn delete(key: &'static str, range_end: &'static str) -> RequestOp {
        op(Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: false,
        }))
    }

    fn range(key: &'static str) -> RequestOp {
        op(Request::RequestRange(RangeRequest {
            key: key.into(),
            ..RangeRequest::default()
        }))
    }

    fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        op(Request::RequestTxn(TxnRequest {
            compare: vec![],
            success,
            failure,
        }))
    }

    fn op(request: Request) -> RequestOp {
        RequestOp {
            request: Some(request),
        }
    }

    fn check(success: Vec<RequestOp>, expected: Result<(), Status>) {
        let request = TxnRequest {
            compare: vec![],
            success: success.clone(),
            failure: vec![],
        };
        assert_eq!(
            check_transaction(&request, &LIMITS),
            expected,
            "{success:?}"
        );
        let request = TxnRequest {
            compare: vec![],
            success: vec![],
            failure: success,
        };
        assert_eq!(
            check_transaction(&request, &LIMITS),
            expected,
            "{request:?}"
        );
    }

    /// Goal: the rules of a put come in etcd's order.
    #[test]
    fn put_rules_in_order() {
        let check =
            |key: &'static str, value: &'static str, lease, expected: Result<(), Status>| {
                let request = PutRequest {
                    key: key.into(),
                    value: value.into(),
                    lease,
                    ignore_value: true,
                    ignore_lease: true,
                    ..PutRequest::default()
                };
                assert_eq!(check_put(&request, &LIMITS), expected);
            };
        check("", "v", 1, Err(status::EMPTY_KEY));
        check("k", "v", 1, Err(status::VALUE_PROVIDED));
        check("k", "", 1, Err(status::LEASE_PROVIDED));
        check("k", "", 0, Ok(()));
    }

    /// Goal: unknown sort numbers are refused, after the key.
    #[test]
    fn range_rules_in_order() {
        let check = |key: &'static str, sort_order, sort_target, expected: Result<(), Status>| {
            let request = RangeRequest {
                key: key.into(),
                sort_order,
                sort_target,
                ..RangeRequest::default()
            };
            assert_eq!(check_range(&request), expected);
        };
        check("", 9, 0, Err(status::EMPTY_KEY));
        check("k", 3, 0, Err(status::INVALID_SORT_OPTION));
        check("k", 0, -1, Err(status::INVALID_SORT_OPTION));
        check("k", 2, 4, Ok(()));
    }

    /// Goal: a streamed read refuses orders and filters it cannot page, after the rules of a read.
    #[test]
    fn stream_rules_in_order() {
        let check = |sort_order, sort_target, max_mod_revision, expected: Result<(), Status>| {
            let request = RangeRequest {
                key: "k".into(),
                sort_order,
                sort_target,
                max_mod_revision,
                ..RangeRequest::default()
            };
            assert_eq!(check_range_stream(&request), expected);
        };
        check(7, 0, 1, Err(status::INVALID_SORT_OPTION));
        check(2, 0, 1, Err(status::STREAM_SORT));
        check(1, 4, 0, Err(status::STREAM_SORT));
        check(1, 0, 1, Err(status::STREAM_FILTER));
        check(0, 3, 0, Ok(()));
        check(1, 0, 0, Ok(()));
    }

    /// Goal: counts are checked per level, and a nested transaction has what its parent left.
    #[test]
    fn operations_are_counted_per_level() {
        let many = |count: usize| vec![range("k"); count];
        check(many(128), Ok(()));
        check(many(129), Err(status::TOO_MANY_OPERATIONS));
        let with_nested = |outer: usize, inner: usize| {
            let mut operations = many(outer - 1);
            operations.push(nested(many(inner), vec![]));
            operations
        };
        check(with_nested(100, 28), Ok(()));
        check(with_nested(100, 29), Err(status::TOO_MANY_OPERATIONS));
        let request = TxnRequest {
            compare: vec![Compare::default(); 129],
            ..TxnRequest::default()
        };
        assert_eq!(
            check_transaction(&request, &LIMITS),
            Err(status::TOO_MANY_OPERATIONS)
        );
        let request = TxnRequest {
            compare: vec![Compare::default()],
            success: vec![RequestOp { request: None }],
            failure: vec![],
        };
        assert_eq!(check_transaction(&request, &LIMITS), Err(status::EMPTY_KEY));
    }

    /// Goal: the operations of all nested transactions count together. A transaction of 64,000 puts stalled its shard.
    #[test]
    fn operations_are_counted_in_total() {
        let check = |success: Vec<RequestOp>, limits: &FormLimits| {
            let request = TxnRequest {
                success,
                ..TxnRequest::default()
            };
            let checked = check_total_operations(&request.encode_to_vec().into(), limits);
            checked.map_err(|status| status.message)
        };
        let wide = |operation, count| nested(vec![operation; count], Vec::new());
        let cube = wide(wide(wide(put("k"), 40), 40), 40);
        let too_many = check(vec![cube.clone()], &LIMITS).unwrap_err();
        assert!(too_many.contains("more than 16384"), "{too_many}");
        let raised = FormLimits {
            transaction_operations_max: 30_000,
            ..LIMITS
        };
        assert_eq!(check(vec![cube], &raised), Ok(()));
        let limit = TXN_TOTAL_OPERATIONS_MAX;
        assert_eq!(check(vec![wide(put("k"), limit - 1)], &LIMITS), Ok(()));
        assert_eq!(check(vec![wide(put("k"), limit)], &LIMITS), Err(too_many));
        let flat = check(vec![put("k"); limit + 1], &LIMITS);
        assert_eq!(flat, Err(status::TOO_MANY_OPERATIONS.message));
    }

    /// Goal: an operation's own rules come before overlaps, and an empty operation is "key not found".
    #[test]
    fn operations_are_checked_before_overlaps() {
        check(
            vec![put("a"), put("a"), RequestOp { request: None }],
            Err(status::KEY_NOT_FOUND),
        );
        check(vec![put("a"), put("a"), range("")], Err(status::EMPTY_KEY));
        check(vec![put("a"), put("a")], Err(status::DUPLICATE_KEY));
    }

    /// Goal: which puts and deletions may meet in one transaction.
    #[test]
    fn overlaps() {
        let duplicate = || Err(status::DUPLICATE_KEY);
        check(vec![put("a"), put("b")], Ok(()));
        check(vec![put("b"), delete("b", "")], duplicate());
        check(vec![delete("a", "c"), put("b")], duplicate());
        check(vec![delete("a", "b"), put("b")], Ok(()));
        check(vec![delete("a", "c"), delete("b", "d")], Ok(()));
        check(vec![delete("a", "\0"), put("b")], Ok(()));
        check(vec![put("a"), range("a")], Ok(()));
        check(vec![nested(vec![put("a")], vec![put("a")])], Ok(()));
        check(
            vec![nested(vec![put("a")], vec![put("a")]), put("a")],
            duplicate(),
        );
        check(
            vec![
                nested(vec![put("a")], vec![]),
                nested(vec![], vec![put("a")]),
            ],
            duplicate(),
        );
        check(vec![nested(vec![put("a"), put("a")], vec![])], duplicate());
        check(
            vec![put("a"), nested(vec![], vec![delete("a", "")])],
            duplicate(),
        );
        check(
            vec![
                nested(vec![delete("a", "")], vec![]),
                nested(vec![put("a")], vec![]),
            ],
            duplicate(),
        );
        check(
            vec![
                nested(vec![put("a")], vec![]),
                nested(vec![delete("a", "")], vec![]),
            ],
            Ok(()),
        );
    }

    /// Goal: the size limit counts the envelope, to the byte; reads have none.
    #[test]
    fn sizes_are_etcds() {
        let put = |size: usize| PutRequest {
            key: "k".into(),
            value: vec![0; size].into(),
            ..PutRequest::default()
        };
        // Tag 2, length 1, id tag 1 + 9 or 10, body tag 1 + length 3; the body: 3 for the key, 4 for the value.
        let largest = 1_572_864 - (2 + 1 + 1 + 9 + 1 + 3) - 7;
        assert_eq!(check_put(&put(largest), &LIMITS), Ok(()));
        assert_eq!(
            check_put(&put(largest + 1), &LIMITS),
            Err(status::REQUEST_TOO_LARGE)
        );
        let limits = FormLimits {
            member: MemberId(0x8000),
            ..LIMITS
        };
        assert_eq!(
            check_put(&put(largest), &limits),
            Err(status::REQUEST_TOO_LARGE)
        );
        let tiny = FormLimits {
            request_size_bytes_max: 1,
            ..LIMITS
        };
        let reads = TxnRequest {
            success: vec![range("k")],
            ..TxnRequest::default()
        };
        assert_eq!(check_transaction(&reads, &tiny), Ok(()));
        let request = CompactionRequest {
            revision: 1,
            physical: false,
        };
        assert_eq!(
            check_compaction(&request, &tiny),
            Err(status::REQUEST_TOO_LARGE)
        );
        let request = DeleteRangeRequest {
            key: "k".into(),
            ..DeleteRangeRequest::default()
        };
        assert_eq!(
            check_delete_range(&request, &tiny),
            Err(status::REQUEST_TOO_LARGE)
        );
    }

    /// Goal: deleted keys are found alone and in sets, however their ranges overlap and are joined.
    #[test]
    fn deleted_keys() {
        let ends: [&'static str; 6] = ["", "a", "b", "c", "d", "e"];
        let mut all = Vec::new();
        for key in &ends[1..5] {
            for range_end in ends {
                all.push(DeleteRangeRequest {
                    key: (*key).into(),
                    range_end: range_end.into(),
                    prev_kv: false,
                });
            }
        }
        let is_in = |delete: &DeleteRangeRequest, key: &[u8]| match &*delete.range_end {
            b"" => key == delete.key,
            end => *delete.key <= *key && key < end,
        };
        for (first, second, third) in (all.iter())
            .flat_map(|first| all.iter().map(move |second| (first, second)))
            .flat_map(|(first, second)| all.iter().map(move |third| (first, second, third)))
        {
            let mut deletes = Deletes::default();
            let mut others = Deletes::default();
            deletes.add(first);
            others.add(second);
            others.add(third);
            deletes.join(others);
            let mut without: BTreeSet<&[u8]> = BTreeSet::new();
            for key in ["a", "aa", "b", "bb", "c", "cc", "d", "dd", "e"] {
                let key = key.as_bytes();
                let expected = [first, second, third]
                    .iter()
                    .any(|delete| is_in(delete, key));
                assert_eq!(deletes.has(key), expected, "{first:?} {second:?} {third:?}");
                assert_eq!(deletes.has_any(&BTreeSet::from([key])), expected);
                if !expected {
                    without.insert(key);
                }
            }
            assert!(!deletes.has_any(&without));
        }
    }
}
