//! Record of a run's history. Request and outcome of each operation are decoded from their bytes.
//!
//! The load itself has no part in this, so a run without a record has no cost.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::Instant;

use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::{RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use prost::Message as _;

use crate::history::{
    self, Answer, Base, Entry, Header, Operation, Outcome, RecordBuffer, RecordWriter, WatchEntry,
    WatchNotice,
};
use crate::wire::{CallError, End, Method};
use crate::workload::{Kind, messages};

use super::{Reached, RunError, RunSpec};

/// gRPC codes of a read of all keys by a restricted user, and across shards.
const PERMISSION_DENIED: u32 = 7;
const FAILED_PRECONDITION: u32 = 9;

/// File and header of a record.
#[derive(Clone, Debug)]
pub struct RecordSpec {
    pub path: PathBuf,
    /// Whether all writes of the store are in this record, or in one that is judged with it.
    pub exclusive: bool,
    pub clock: RecordClock,
}

/// Clock of the records of this process. Only operations of one clock can be ordered.
#[derive(Clone, Copy, Debug)]
pub struct RecordClock {
    /// Identity in the record's header.
    pub id: [u8; 16],
    pub zero: Instant,
}

impl RecordClock {
    /// Starts a new clock with a random identity.
    pub fn start() -> RecordClock {
        RecordClock {
            id: fastrand::u128(..).to_le_bytes(),
            zero: Instant::now(),
        }
    }

    /// Returns the current time of the clock.
    pub fn now_ns(&self) -> u64 {
        super::whole_ns(self.zero.elapsed())
    }
}

impl RecordSpec {
    /// Creates the file. An error names its path.
    pub fn create(&self) -> io::Result<RecordWriter<File>> {
        let named = |error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", self.path.display()))
        };
        let header = Header {
            clock: self.clock.id,
            exclusive: self.exclusive,
        };
        // A record has keys and values.
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(&self.path).map_err(named)?;
        RecordWriter::new(file, &header).map_err(named)
    }
}

/// Starts a record with the state before the load.
pub(super) fn start(
    record: &RecordSpec,
    spec: &RunSpec,
    member: &Reached,
) -> Result<RecordWriter<File>, RunError> {
    let (writer, endpoint) = (record.create()?, &member.endpoint);
    let read = |key: &[u8], end: &[u8]| {
        let request = messages::range(key, end, false);
        spec.access
            .call::<RangeResponse>(endpoint, Method::Range, &request, spec.timeout)
    };
    let prefix = &spec.workload.prefix;
    // Records with different prefixes can be checked together only if each begins with all keys.
    let state = match read(b"\0", b"\0") {
        Err(CallError::Refused {
            code: PERMISSION_DENIED | FAILED_PRECONDITION,
            ..
        }) => {
            check_leases(spec, member)?;
            read(prefix.as_bytes(), &messages::prefix_end(prefix))
        }
        state => state,
    };
    let remedy = "--record needs a readable --prefix within one shard";
    let state = state.map_err(|error| {
        RunError::Preparation(format!("reading the initial state: {error}; {remedy}"))
    })?;
    let state = history::answer(Method::Range.path(), &state.encode_to_vec()[..]);
    let Some((revision, Answer::Range(state))) = state else {
        return Err(RunError::Preparation(
            "reading the initial state: malformed response".into(),
        ));
    };
    writer.recorder().entry(&Entry::Base(Base {
        revision,
        kvs: state.kvs,
    }));
    Ok(writer)
}

/// Rejects leases beside the keys of a prefix shard. Their responses have revisions of the root shard, which the check
/// would report as violations.
fn check_leases(spec: &RunSpec, member: &Reached) -> Result<(), RunError> {
    let workload = &spec.workload;
    if ![Kind::Grant, Kind::Renew, Kind::Expiry]
        .into_iter()
        .any(|kind| workload.does(kind))
    {
        return Ok(());
    }
    Err(RunError::Preparation(
        match member.prefix_shard(&spec.access, &workload.prefix, spec.timeout) {
            Ok(None) => return Ok(()),
            Ok(Some(_)) => "--record with leases needs a --prefix in the root shard".to_owned(),
            Err(error) => format!("cannot list the shards: {error}"),
        },
    ))
}

/// Recorder of one thread.
#[derive(Debug)]
pub(super) struct Recorder {
    recorder: RecordBuffer<File>,
    /// Number of this thread's first connection among all.
    first_client: u32,
    /// Stream number and id of each open watcher.
    living: BTreeSet<(usize, i64)>,
}

impl Recorder {
    pub(super) fn new(recorder: RecordBuffer<File>, first_client: u32) -> Recorder {
        Recorder {
            recorder,
            first_client,
            living: BTreeSet::new(),
        }
    }

    /// Records a completed operation.
    pub(super) fn over(
        &mut self,
        link: usize,
        method: Method,
        request: &[u8],
        times: (u64, u64),
        outcome: Outcome,
    ) {
        // Requests come from this program, and can be decoded.
        let Some(request) = history::request(method.path(), request) else {
            return;
        };
        self.recorder.operation(&Operation {
            client: self.first_client + link as u32,
            invoked: times.0,
            returned: times.1,
            request,
            outcome,
        });
    }

    /// Records a message of a watch stream. `asked` is the request for the watcher that the message creates, if any. A
    /// refusal to create a watcher has the id of no open one.
    pub(super) fn watch_message(
        &mut self,
        stream: usize,
        asked: Option<&[u8]>,
        message: &[u8],
        at: u64,
    ) {
        let Ok(response) = WatchResponse::decode(message) else {
            return;
        };
        let watch = response.watch_id;
        let notice = WatchNotice::of_response(response, || {
            // The load sends only requests for new watchers.
            let asked = WatchRequest::decode(asked.unwrap_or_default()).unwrap_or_default();
            match asked.request_union {
                Some(RequestUnion::CreateRequest(create)) => create.into(),
                _ => WatchCreateRequest::default().into(),
            }
        });
        match notice {
            WatchNotice::Created { .. } => drop(self.living.insert((stream, watch))),
            WatchNotice::Cancelled { .. } => drop(self.living.remove(&(stream, watch))),
            _ => {}
        }
        self.watch(stream, watch, at, notice);
    }

    /// Records the end of all open watchers of a stream.
    pub(super) fn watch_ended(&mut self, stream: usize, at: u64) {
        let own = (stream, i64::MIN)..=(stream, i64::MAX);
        for (_, watch) in Vec::from_iter(self.living.extract_if(own, |_| true)) {
            self.watch(stream, watch, at, WatchNotice::Ended);
        }
    }

    fn watch(&mut self, stream: usize, watch: i64, at: u64, notice: WatchNotice) {
        self.recorder.entry(&Entry::Watch(WatchEntry {
            // Numbers collide only after 65536 reconnections.
            stream: self.first_client << 16 | stream as u32 & 0xffff,
            watch,
            at,
            notice,
        }));
    }
}

/// Returns the outcome of an operation. Only the server's own status, or a refused stream, proves that there was no
/// effect. A reset or a proxy's response does not.
pub(super) fn outcome(method: Method, end: Option<&End>, answer: Option<&[u8]>) -> Outcome {
    match (end, answer) {
        (Some(End::Ok), Some(message)) => Outcome::of_answer(method.path(), message),
        (Some(End::Status(code, message)), _) => Outcome::of_status(*code, message),
        (Some(End::NotTaken(_)), _) => Outcome::not_taken(),
        (Some(End::Ok | End::NoStatus(..) | End::Broken(_)) | None, _) => Outcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Seek as _;

    use crate::history::{Checker, PutAnswer, RecordReader, Refusal};

    use super::*;

    /// A message of a watch stream: watcher, created, cancelled, header's revision; all below 128.
    fn notice(watcher: i64, created: u8, cancelled: u8, revision: u8) -> Vec<u8> {
        let mut message = vec![0x0a, 2, 0x18, revision, 0x10];
        prost::encoding::encode_varint(watcher.cast_unsigned(), &mut message);
        message.extend_from_slice(&[0x18, created, 0x20, cancelled]);
        message
    }

    /// Goal: a watcher that the server cancelled or refused is not said to end again, so that nothing is wrong with it.
    #[test]
    fn only_living_watchers_end() {
        let file = tempfile::tempfile().expect("a file");
        let header = Header {
            clock: [1; 16],
            exclusive: true,
        };
        let writer = RecordWriter::new(file, &header).expect("the header");
        let mut recorder = Recorder::new(writer.recorder(), 3);
        let base = Base {
            revision: 1,
            kvs: Vec::new(),
        };
        recorder.recorder.entry(&Entry::Base(base));
        for watcher in 0..3 {
            recorder.watch_message(0, Some(&[]), &notice(watcher, 1, 0, 1), 10);
        }
        recorder.watch_message(1, Some(&[]), &notice(0, 1, 0, 1), 11);
        // Refused, and cancelled.
        recorder.watch_message(0, Some(&[]), &notice(-1, 1, 1, 1), 12);
        recorder.watch_message(0, None, &notice(1, 0, 1, 1), 13);
        recorder.watch_ended(0, 14);
        recorder.watch_ended(0, 15);
        recorder.watch_ended(1, 16);
        drop(recorder);
        let mut file = writer.finish().expect("the end");
        file.rewind().expect("a file");
        let mut reader = RecordReader::new(file).expect("a record");
        let mut checker = Checker::new();
        let source = checker.source(&reader.header());
        let mut ended = Vec::new();
        while let Some(entry) = reader.read().expect("an entry") {
            if let Entry::Watch(WatchEntry {
                stream,
                watch,
                at,
                notice: WatchNotice::Ended,
            }) = &entry
            {
                ended.push((*stream & 0xffff, *watch, *at));
            }
            checker.add(source, entry);
        }
        assert_eq!(ended, [(0, 0, 14), (0, 2, 14), (1, 0, 16)]);
        let report = checker.check().expect("a base");
        assert!(report.is_clean(), "{}", report.violations[0]);
    }

    /// Goal: only the server's own word makes an operation certainly without effect.
    #[test]
    fn certain_outcomes() {
        let check = |end: Option<&End>, expected: Outcome| {
            assert_eq!(outcome(Method::Put, end, None), expected);
        };
        for code in [7, 8, 12, 16] {
            let text = || "no".to_owned();
            let refused = Outcome::Refused(Refusal::Code(code));
            check(Some(&End::Status(code, text())), refused);
            check(Some(&End::NoStatus(code, text())), Outcome::Unknown);
        }
        let not_taken = Outcome::Refused(Refusal::Code(14));
        check(Some(&End::NotTaken("farewell".into())), not_taken);
        check(Some(&End::Broken("gone".into())), Outcome::Unknown);
        check(None, Outcome::Unknown);
        // A put's answer with revision 5 in its header.
        let answered = Outcome::Ok {
            revision: 5,
            answer: Answer::Put(PutAnswer::default()),
        };
        let of = |answer: &[u8]| outcome(Method::Put, Some(&End::Ok), Some(answer));
        assert_eq!(of(&[0x0a, 2, 0x18, 5]), answered);
        assert_eq!(of(&[0x0a, 9]), Outcome::Unknown);
    }
}
