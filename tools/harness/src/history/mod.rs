//! History of a store as observed by its clients, and the rules that it must obey.
//!
//! Each thread of a load generator fills a [`RecordBuffer`]. `kontiki-load check` reads the records and gives them to a
//! [`Checker`], which is pure: any test can call it with a list of [`Entry`].
//!
//! # What is proved
//!
//! A store gives each write that changes something the next main revision. So the revisions are the only possible order
//! of the writes, and no search is needed. Let a record be *exclusive* (it contains every write and compaction of the
//! store after its base) and *closed*, and let every write in it have a response. Let `rev(o)` be the revision in the
//! header of the response to `o`, and let `a < b` mean that `a` returned before `b` was invoked, on the same clock. The
//! checker accepts if and only if
//!
//! 1. the revisions of the writes are distinct and fill (base, newest] without a hole;
//! 2. each response agrees with the replay of the writes from the base in that order: that of a write with the state
//!    before it (previous versions, counts, compares, inner ranges), that of a read with the state at `rev`, or at the
//!    requested past revision;
//! 3. `a < b` implies `rev(a) <= rev(b)`, and `rev(a) < rev(b)` if `b` is a write. Serializable reads are exempt as
//!    `b`.
//!
//! **This is the case exactly if the history is linearizable**, with serializable reads as reads of some earlier state.
//! The order is by revision; at one revision the write comes first, then the reads by invocation. By 3 this order
//! agrees with real time, and by 2 with the store. Conversely, 1 to 3 hold in every linearizable history of a store
//! that counts its writes. Failed compares and deletions of nothing count as reads.
//!
//! # Writes without a response
//!
//! Such a write may have taken effect at any time after its invocation, or never. Each unacknowledged revision of
//! (base, newest] needs one of these writes, or the end of a lease not before its time to live. Responses and events
//! that show such a revision tell what it wrote. The revision is *settled* if only one write can have made it, or if
//! all candidates have the same effect. Its effects are then judged like all others. If several candidates remain, the
//! keys that they may have changed are uncertain until their next write. Judgements that depend on this are counted as
//! `unjudged`, not made. So every reported violation is one. Conversely, if `revisions_unsettled` and `unjudged` are
//! zero in the report, the theorem above holds.
//!
//! # Watches
//!
//! Events are compared with the same replay. They must come in the order of revisions and, within one revision, of the
//! writes. None may come twice, or be missing between the start revision and the last event or bookmark. All events of
//! a revision must be in one response (parts of a fragmented one count as one), and none may come at or below an
//! earlier bookmark. Contents and previous versions must be those of the writes. A resumed watch is judged from its own
//! start revision. Events that were still to come at the end of a watch or of the record are not expected.
//!
//! # Not judged
//!
//! Sorted and filtered ranges, transactions inside transactions, compares of intervals, and puts that keep value or
//! lease cannot be recorded. Values are hashes, so only their equality can be compared. Times of different clocks are
//! not compared. A lease may end late.
//!
//! # Cost
//!
//! O(n log n) time in operations and shown keys. The highest memory is the encoded record (about 40 bytes for a put),
//! about 100 bytes for each operation and 200 for each key. The bench `check` of the load tool measures both.

mod check;
mod codec;
mod convert;
#[allow(
    missing_docs,
    reason = "most fields and variants have the names of etcd's API"
)]
mod operation;
mod record;

pub use check::{Checker, Report, Rule, SourceId, Unjudgeable, Violation};
pub use convert::{answer, request};
pub use operation::*;
pub use record::*;
