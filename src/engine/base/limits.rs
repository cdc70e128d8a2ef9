//! Limits of the engine, tied together at compile time, and those that the simulator or several crates share.

mod clients;
mod differences;
mod heap;
mod v2;
mod watches;

use std::time::Duration;

pub use self::clients::*;
pub use self::differences::*;
pub use self::heap::*;
pub use self::v2::*;
pub use self::watches::*;

/// The size of one log segment on disk.
pub const SEGMENT_SIZE_BYTES: u64 = 64 * MIB;
/// The unit in which commits are padded and copied: one page, one sector multiple.
pub const PAGE_SIZE_BYTES: u64 = 4 * KIB;
/// A commit stops taking further records above this, so that one burst does not hold up the next.
/// Soft: a commit always holds at least one whole record.
pub const COMMIT_SIZE_SOFT_BYTES: u64 = 256 * KIB;
/// The largest encoded entry. Below a quarter of a segment, so that no entry wastes much of one.
pub const ENTRY_SIZE_BYTES_MAX: u64 = 15 * MIB;
/// etcd's default for `--max-request-bytes`.
pub const REQUEST_SIZE_BYTES_DEFAULT: u64 = 1_572_864;
/// Bytes that a gRPC message may have above `--max-request-bytes`, as in etcd.
pub const GRPC_OVERHEAD_BYTES: u64 = 524_288;
/// etcd's default for `--max-txn-ops`.
pub const TXN_OPERATIONS_DEFAULT: u64 = 128;
/// Transactions inside each other, the outermost one included. Whatever visits them may recurse. Each one around another
/// counts as an operation too, so only a higher `--max-txn-ops` lets clients come here.
pub const TXN_NESTING_MAX: usize = 256;
/// Default of `--max-write-keys`: keys that one write may read, and keys of one lease. Other writes wait about 50 ms for so
/// many.
pub const WRITE_KEYS_DEFAULT: usize = 100_000;
/// Response to one write. While the responses that wait for a commit have this size, no further write begins.
pub const WRITE_RESPONSE_BYTES_MAX: u64 = 64 * MIB;
/// etcd's default for `--quota-backend-bytes`.
pub const QUOTA_BYTES_DEFAULT: i64 = 2_147_483_648;
/// Share of the quota or of the memory budget above which the log and `explain` warn.
pub const SPACE_WARNING_PERCENT: u64 = 80;

/// Time limit of a request, beside two election timeouts, as in etcd.
pub const REQUEST_TIME: Duration = Duration::from_secs(5);
/// Requests a shard holds that are waiting for evaluation. Above it: `too many requests`.
pub const SHARD_QUEUE_REQUESTS_MAX: usize = 65_536;
/// Shards of a cluster, the root shard included.
pub const SHARDS_MAX: usize = 32;
/// Length of the prefix of a shard.
pub const SHARD_PREFIX_BYTES_MAX: usize = 256;
/// Ended leases that the root shard remembers. A prefix shard that has missed more compares all its leases.
pub const ENDED_LEASES_MAX: usize = 16_384;
/// Leases, or tokens, after which a question to the root shard is full.
pub const ROOT_QUESTION_ITEMS_MAX: usize = 1_024;
/// Rows of the table that maps revisions of the root shard to those of a prefix shard.
pub const REVISION_PAIRS_MAX: usize = 512;
/// Entries proposed and not yet committed. etcd refuses above 5,000; a batch here is far larger.
pub const SHARD_UNCOMMITTED_ENTRIES_MAX: usize = 65_536;
/// Their rebuilt bytes. Above either, requests wait in the queue until their deadlines.
pub const SHARD_UNCOMMITTED_BYTES_MAX: u64 = 256 * MIB;
/// Bytes staged and not yet durable. Above it requests wait in the queue.
pub const SHARD_STAGED_BYTES_MAX: u64 = 32 * MIB;
/// Reads that are walked in slices at the same time on one shard.
pub const SHARD_RANGE_JOBS_MAX: usize = 4_096;
/// Steps (see `keyspace/steps.rs`) of all writes, reads and reclaim in one turn: about 170 puts of one key
/// each, or 340 deletions. Chosen so that a turn stays below a millisecond also with cold memory.
pub const SLICE_STEPS_MAX: usize = 1_024;
/// Steps that writes leave to reads with work.
pub const SLICE_READS_STEPS: usize = SLICE_STEPS_MAX / 4;
/// Steps that writes and reads leave to reclaim with work, beside those that versions pay for
/// ([`RECLAIM_UNPAID_CHANGES_MAX`]).
pub const SLICE_RECLAIM_STEPS: usize = SLICE_STEPS_MAX / 8;

/// Interval of a shard's ticks, in milliseconds.
pub const TICK_MILLIS: u64 = 100;
/// Idle time after which the next tick seals the last commit of a log. A seal costs a sync, so writes at everyday rates
/// must follow each other within this time.
pub const SEAL_IDLE: Duration = Duration::from_millis(50);

/// Bytes of the newest entries that a shard keeps in memory for followers that lag. Fewer near the memory budget.
pub const RECENT_ENTRIES_BYTES_MAX: usize = 16 * MIB as usize;
/// Bytes of the newest entries that a shard always keeps, because a follower may lack them after an election.
pub const RECENT_ENTRIES_BYTES_MIN: usize = 2 * MIB as usize;

/// Bytes of the log that are read at a time for a follower that lags; more if one commit is larger.
pub const LOG_READ_BYTES: u64 = MIB;
/// Requests that a member has sent to one leader, and answers of it that wait here. Above it requests wait here.
pub const SHARD_FORWARDED_REQUESTS_MAX: usize = 16_384;

/// One kibibyte.
pub const KIB: u64 = 1_024;
/// One mebibyte.
pub const MIB: u64 = 1_024 * KIB;

const _: () = assert!(ENTRY_SIZE_BYTES_MAX < SEGMENT_SIZE_BYTES / 4);
const _: () = assert!(REQUEST_SIZE_BYTES_DEFAULT < ENTRY_SIZE_BYTES_MAX);
// The innermost one may be empty.
const _: () = assert!(TXN_OPERATIONS_DEFAULT + 1 < TXN_NESTING_MAX as u64);
const _: () = assert!(SLICE_READS_STEPS + SLICE_RECLAIM_STEPS < SLICE_STEPS_MAX);
const _: () = assert!(COMMIT_SIZE_SOFT_BYTES.is_multiple_of(PAGE_SIZE_BYTES));
const _: () = assert!(SEGMENT_SIZE_BYTES.is_multiple_of(PAGE_SIZE_BYTES));

// The log.

/// Scratch memory an encoder keeps between two entries; what one large entry needed beyond it is freed.
pub const ENCODER_SCRATCH_BYTES_MAX: usize = 256 * KIB as usize;
/// Memory that consecutive entries of a leader share.
pub const STAGING_CHUNK_BYTES: usize = 64 * KIB as usize;
/// Log bytes between two marks of where an index lies: what a reader may have to skip, against memory.
pub const LOCATION_STRIDE_BYTES: u64 = 64 * KIB;

/// Largest type that is cheap to move several times for each request. The compiler calls `memcpy` for a larger one.
pub const MOVED_BYTES_MAX: usize = 128;

// The keyspace.

/// Values of an answer at least this long are shared with the keyspace instead of copied.
pub const ANSWER_VALUE_SHARED_BYTES_MIN: usize = 1_024;

/// Digests of committed indexes that are kept for comparing members. A member further behind than this
/// is compared later.
pub const KEYSPACE_DIGESTS_KEPT_MAX: usize = 4_096;

// The process of a member.

/// The largest configuration file that is read.
pub const CONFIG_FILE_SIZE_BYTES_MAX: u64 = MIB;

/// Longest time that a stopping member waits for calls in flight, in seconds.
pub const CONNECTION_DRAIN_SECONDS_MAX: u64 = 5;

/// Descriptors that client connections leave to the log, the rings, the sockets and the log lines.
pub const DESCRIPTORS_RESERVED: u64 = 128;

// Consensus.

/// Entries of one message to a follower, unless one entry alone is larger. Consensus counts the rebuilt size of entries,
/// because the follower must apply all that it is sent.
pub const RAFT_APPEND_BYTES_MAX: u64 = 512 * KIB;
/// Bytes sent to one follower and not yet acknowledged. Soft by one message.
pub const RAFT_INFLIGHT_BYTES_MAX: u64 = 16 * MIB;
/// Messages with entries sent to one follower and not yet acknowledged.
pub const RAFT_INFLIGHT_FRAMES_MAX: usize = 256;
/// Log bytes between two marks of how long the log is: what a window may be off by.
pub const RAFT_SIZE_STRIDE_BYTES: u64 = 16 * KIB;
/// Members of one Raft group, learners included.
pub const RAFT_MEMBERS_MAX: usize = 64;

const _: () = assert!(RAFT_SIZE_STRIDE_BYTES * 4 <= RAFT_APPEND_BYTES_MAX);
const _: () = assert!(RAFT_APPEND_BYTES_MAX <= RAFT_INFLIGHT_BYTES_MAX);

/// Entries that a follower acknowledges before it has applied them, in units of [`RAFT_APPEND_BYTES_MAX`].
pub const UNAPPLIED_APPENDS_MAX: u64 = 2;
/// Shortest time between two samples of a follower's progress. Below a tick, so that an early tick is not skipped.
pub const PACE_INTERVAL: Duration = Duration::from_millis(TICK_MILLIS * 3 / 4);
/// Samples after which a follower is late if it has not acknowledged what was committed before them.
pub const PACE_LATE_INTERVALS: usize = 5;
/// Entries that a leader may write between two samples, however slow a follower is.
pub const PACE_ENTRIES_MIN: u64 = 200;

// Checkpoints.

/// One block of a checkpoint, its header included: what is checked, handed on and written as one.
pub const CHECKPOINT_BLOCK_BYTES: usize = 64 * KIB as usize;
/// Bytes of entries since the last checkpoint, at least, before the next one is taken.
pub const CHECKPOINT_PAYLOAD_BYTES_MIN: u64 = 256 * MIB;
/// Bytes of the log on disk from which on a checkpoint is due however few entries are in them.
pub const LOG_BYTES_MAX: u64 = 2 * 1_024 * MIB;
/// Bytes of the log's segments since the last checkpoint from which on the next one is due, if they are also
/// [`LOG_PER_STATE`] times the state: a small state needs no long log.
pub const LOG_BYTES_PER_CHECKPOINT_MIN: u64 = 512 * MIB;
/// Size of the log between two checkpoints, as a multiple of the state's size.
pub const LOG_PER_STATE: u64 = 4;
/// Size of the log of a large state, as a multiple of its checkpoint's size. A longer log costs fewer writes, and a
/// longer restart.
pub const LOG_PER_CHECKPOINT: u64 = 2;
/// Room on the disk that is reserved for the next checkpoint beyond what it needs now.
pub const CHECKPOINT_RESERVE_HEADROOM_BYTES: u64 = 8 * MIB;
/// Between a checkpoint that could not be written and the next attempt.
pub const CHECKPOINT_RETRY_SECONDS: u64 = 10;
/// Blocks of a checkpoint that wait for the disk.
pub const CHECKPOINT_BLOCKS_WAITING_MAX: usize = 16;
/// Blocks that a worker encodes in one job. The shard gathers the handles of the next job meanwhile.
pub const CHECKPOINT_JOB_BLOCKS: usize = 16;
/// Largest value in a checkpoint. Only etcd's data brings values that exceed an entry: no write here can make them.
pub const IMPORTED_VALUE_BYTES_MAX: u64 = 64 * MIB;
/// Largest key with its value, in a checkpoint or a snapshot, and room for the fields around them.
pub const VERSION_BYTES_MAX: u64 = ENTRY_SIZE_BYTES_MAX + IMPORTED_VALUE_BYTES_MAX + KIB;
/// One row of a table without versions, in a checkpoint: what fits into an entry fits into a row.
pub const CHECKPOINT_ROW_BYTES_MAX: usize = (ENTRY_SIZE_BYTES_MAX + KIB / 2) as usize;
/// All such rows of one checkpoint.
pub const CHECKPOINT_ROWS_BYTES_MAX: usize = 256 * MIB as usize;
/// Steps that writes and reads leave to a checkpoint that is being taken.
pub const SLICE_CHECKPOINT_STEPS: usize = SLICE_STEPS_MAX / 8;
/// The same while that checkpoint, and no earlier read, keeps more than [`RECLAIM_UNPAID_CHANGES_MAX`] changes from
/// being reclaimed: then writes get no more than it does. It keeps everything from its floor on until it has one
/// version of each live key, then the rest of the history. With values of a few hundred bytes a live key takes as many
/// steps as a put, and a further change half as many again. So over L live keys and K changes from the floor on it
/// keeps at most 8,192 + L + K / 2, as long as it does not wait for the disk.
pub const SLICE_AWAITED_CHECKPOINT_STEPS: usize = SLICE_STEPS_MAX / 2;

const _: () = assert!(LOG_BYTES_MAX >= 4 * SEGMENT_SIZE_BYTES);
const _: () = assert!(SLICE_CHECKPOINT_STEPS <= SLICE_AWAITED_CHECKPOINT_STEPS);
// Something is left to writes.
const _: () = assert!(
    SLICE_READS_STEPS + SLICE_RECLAIM_STEPS + SLICE_AWAITED_CHECKPOINT_STEPS < SLICE_STEPS_MAX
);

// Backups in etcd's format.

/// Part of a snapshot in one message, as etcd sends it.
pub const SNAPSHOT_BLOB_BYTES: usize = 32 * KIB as usize;
/// Part of a snapshot that a thread encodes at a time. Soft by one value.
pub const SNAPSHOT_CHUNK_BYTES: usize = 16 * SNAPSHOT_BLOB_BYTES;
/// Sum of the times for which writes wait for a snapshot that waits for its client.
pub const SNAPSHOT_WRITE_WAIT_MAX: Duration = Duration::from_secs(1);
/// Longest time for which one write waits for a snapshot that reads ahead. Below the usual deadline of 5 s.
pub const SNAPSHOT_AHEAD_WAIT_MAX: Duration = Duration::from_secs(3);
/// Snapshots and hashes that a member computes at a time.
pub const BACKUPS_MAX: usize = 4;
/// Longest wait for work that grows with the data: a checkpoint, a rebuild before a snapshot, a physical compaction.
pub const WHOLE_STATE_TIME_MAX: Duration = Duration::from_hours(1);
/// Open snapshots of a shard, and requests that wait for a snapshot or a checkpoint.
pub const SHARD_BACKUPS_MAX: usize = 64;

// Checkpoints on their way to a follower.

/// Blocks sent to one follower that it has not taken; as many wait there for those before them.
pub const TRANSFER_WINDOW_BLOCKS: u32 = 32;
/// Blocks of one read of the file.
pub const TRANSFER_READ_BLOCKS: u32 = 16;
/// Steps of reading a block into a state: as many versions as fit in one.
pub const TRANSFER_BLOCK_STEPS: usize = 512;
/// A slowed leader waits no longer for a follower that takes no block.
pub const TRANSFER_PACE_PATIENCE: Duration = Duration::from_secs(5);

const _: () = assert!(TRANSFER_READ_BLOCKS <= TRANSFER_WINDOW_BLOCKS);

// The simulator.

/// Members of one run, those that were removed and those that never joined included.
pub const SIM_MEMBERS_MAX: usize = 60;

// Members of a group.

/// Longest time that a stopping member waits for another leader, in seconds.
pub const HAND_OVER_SECONDS_MAX: u64 = 5;
/// Longest time that a stopping member of a group waits for responses that depend on other members, in seconds.
pub const STOP_SECONDS_MAX: u64 = 2;

// Damaged logs.

/// Cuts of one start: the damage, and what it leaves to be cut.
pub const RECOVERY_CUTS_MAX: usize = 4;

// Between members.

/// One frame: an append of one entry of the largest size fits twice.
pub const PEER_FRAME_BYTES_MAX: usize = 2 * ENTRY_SIZE_BYTES_MAX as usize;

const _: () = assert!(RAFT_APPEND_BYTES_MAX + ENTRY_SIZE_BYTES_MAX < PEER_FRAME_BYTES_MAX as u64);
/// Bytes of messages of consensus that wait for the connection to one peer.
pub const PEER_QUEUED_BYTES_MAX: usize = 2 * RAFT_INFLIGHT_BYTES_MAX as usize;
/// Bytes of forwarded requests and their answers that wait for the connection to one peer.
pub const PEER_CLIENT_QUEUED_BYTES_MAX: usize = 32 * MIB as usize;
/// Bytes of lease renewals and their responses that wait for the prompt path; further ones take the ordered path. Also
/// the unsent bytes that the kernel holds for that path.
pub const PEER_PROMPT_QUEUED_BYTES_MAX: usize = 32 * KIB as usize;
/// Bytes of checkpoints that wait for the connection to one peer.
pub const PEER_BULK_QUEUED_BYTES_MAX: usize = 4 * MIB as usize;
/// Messages of one of these kinds that wait, whatever their size.
pub const PEER_QUEUED_MESSAGES_MAX: usize = 2 * SHARD_FORWARDED_REQUESTS_MAX;
/// Encoded bytes that one connection holds for the kernel. Soft by one frame.
pub const PEER_UNSENT_BYTES_MAX: usize = 512 * KIB as usize;
/// Largest batch of records that is copied for the kernel. A larger one is gathered from its own memory.
pub const PEER_COPIED_BYTES_MAX: usize = 4 * KIB as usize;
/// One frame from a directory that is not known to be the member's: an append of one entry, or a forwarded request, of
/// the usual largest size fits. One connection at a time may have a longer one under way, if its directory says that
/// the group has agreed on it.
pub const PEER_UNKNOWN_FRAME_BYTES_MAX: usize = 2 * MIB as usize;
/// Pause between two rounds of its questions.
pub const JOIN_PAUSE: Duration = Duration::from_millis(250);

const _: () = assert!(PEER_COPIED_BYTES_MAX < PEER_UNSENT_BYTES_MAX);
const _: () = assert!(PEER_FRAME_BYTES_MAX < PEER_QUEUED_BYTES_MAX);
const _: () = assert!(REQUEST_SIZE_BYTES_DEFAULT + KIB < PEER_UNKNOWN_FRAME_BYTES_MAX as u64);
const _: () = assert!(RAFT_APPEND_BYTES_MAX + KIB < PEER_UNKNOWN_FRAME_BYTES_MAX as u64);

// Membership on request.

/// Changes of the membership that wait for the one before.
pub const SHARD_MEMBERSHIP_REQUESTS_MAX: usize = 64;
/// Requests to move the leader that wait for it to move.
pub const SHARD_MOVE_REQUESTS_MAX: usize = 64;
/// `--max-learners`, unless it says otherwise.
pub const LEARNERS_MAX: usize = 1;

// Linearizable reads.

/// Confirmed rounds that wait for the index they rest on, each by itself. Above it the newest wait together.
pub const SHARD_ROUNDS_WAITING_MAX: usize = 1_024;

// What is said of other members.

/// Members of which it is said that their messages are refused.
pub const SHARD_REFUSED_PEERS_MAX: usize = 64;

// Peers that are no members.

/// Directories stored for unknown peers, and as many more that are only remembered. Of the latter, the one silent for
/// longest is replaced.
pub const RAFT_UNKNOWN_PEERS_MAX: usize = 64;

// What one member may make another one hold.

/// Room for staged records that a leader's entries leave: for a cut before them, and for what this member
/// writes of its own accord when it is elected.
pub const SHARD_STAGED_RESERVE_BYTES: u64 = 64 * KIB;
/// Bytes of answers of the leader that wait until this member has committed what they rest on. Above half of it
/// nothing more is forwarded; an answer above the whole is given up, unless it is the only one.
pub const SHARD_FORWARDED_ANSWERS_BYTES_MAX: u64 = 64 * MIB;

// What an honest leader sends is taken whenever any entries are.
const _: () = assert!(
    SHARD_STAGED_BYTES_MAX / 2 + ENTRY_SIZE_BYTES_MAX + 2 * SHARD_STAGED_RESERVE_BYTES
        <= SHARD_STAGED_BYTES_MAX
);
const _: () = assert!(PEER_FRAME_BYTES_MAX as u64 <= SHARD_FORWARDED_ANSWERS_BYTES_MAX / 2);

// Commands of operators that ask a member.

/// For a member to take the connection.
pub const CLIENT_CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// From the first attempt to connect to its answer, without looking up its name: longer than a member waits for its group, with usual settings.
pub const CLIENT_CALL_TIME_MAX: Duration = Duration::from_secs(15);

// Reclaim of what compaction gave up.

/// Changes that may wait for reclaim without slowing writes. Beyond them, each version that a member applies, as
/// leader, as follower or in a replay, pays with steps of the same turn for looking at [`RECLAIM_CHANGES_PER_VERSION`]
/// of them. So the backlog shrinks with every write.
///
/// Derivation of the bound: N versions are written between two compactions, and each compaction gives up N changes. A
/// changes belong to the revision at a floor (one, unless it was a large transaction) and are looked at once more below
/// the next floor. If W wait right after a compaction, at most max(8,192, W - 2 N) are left before the next one, which
/// adds N + A; and A is at most N. So no more than **8,192 + N + A** ever wait, plus the writes of the turns until a
/// committed floor is followed. Beside them a member holds only what compaction keeps: one version of each live key,
/// and those from the floor on.
///
/// A compaction that gives up more, after a long time without one, adds nothing to the memory in use, and is done by
/// the time half as many versions are written. Pinned changes do not wait: a read pins no longer than its deadline; for
/// checkpoints see [`SLICE_AWAITED_CHECKPOINT_STEPS`].
pub const RECLAIM_UNPAID_CHANGES_MAX: u64 = 8_192;
/// One would only keep what waits from growing, and not even that where each change is looked at twice.
pub const RECLAIM_CHANGES_PER_VERSION: usize = 2;

// What the clients of one member make the leader hold.

/// Bytes of requests that a member has sent to one leader and that are not answered, beside one of any size: half of
/// what may wait for that connection, where answers wait too. Above it they wait before they are sent.
pub const SHARD_FORWARDED_BYTES_MAX: u64 = 16 * MIB;
/// Size above which a follower builds the response to its forward. Smaller responses to all its forwards fit into the
/// leader's queue for it.
pub const SHARD_SENT_RESPONSE_BYTES_MAX: u64 =
    (PEER_CLIENT_QUEUED_BYTES_MAX / SHARD_FORWARDED_REQUESTS_MAX / 2) as u64;
/// Time for which an expired request still counts, unless it is answered or its connection ends first: it may still
/// wait for a slow connection.
pub const SHARD_FORWARDED_LINGER: Duration = Duration::from_secs(30);
/// Time after which a forward without an entry or a response may be lost, and between two queries for it.
pub const SHARD_FORWARD_OVERDUE: Duration = Duration::from_millis(500);
/// Processes of followers whose forwards a leader closes in one term. Lost forwards of further processes time out.
pub const SHARD_CLOSED_RANGES_MAX: usize = 4_096;

/// Bytes of requests that clients of other members wait with for their turn at the leader, beside one of any size. Above
/// it what they forward is refused.
pub const SHARD_MEMBERS_WRITES_BYTES_MAX: u64 = 64 * MIB;

/// Keys of a forwarded write above which the leader announces its evaluation. 64 operations count as much.
pub const UNANNOUNCED_KEYS_MAX: usize = 1_024;

const _: () = assert!(ENTRY_SIZE_BYTES_MAX < SHARD_FORWARDED_BYTES_MAX);
const _: () = assert!(SHARD_FORWARDED_BYTES_MAX <= PEER_CLIENT_QUEUED_BYTES_MAX as u64 / 2);
const _: () = assert!(2 * SHARD_FORWARDED_BYTES_MAX <= SHARD_MEMBERS_WRITES_BYTES_MAX);

// Leases.

/// Longest step of the clock of leases. A longer gap between two events means that the process has stood still.
pub const LEASE_GAP_MAX: Duration = Duration::from_secs(1);
/// Leases that end within this time are looked at together.
pub const LEASE_SLOT_MS: u64 = 100;
/// Between two attempts to end a lease.
pub const LEASE_RETRY_MS: u64 = 5_000;
/// Leases that wait for their entry, because their time is over or a checkpoint is due. Others wait in the table.
pub const LEASES_DUE_MAX: usize = 1_024;
/// Leases that ended before their time and still have a timer, beside twice as many as there are leases.
pub const LEASES_ENDED_EARLY_MAX: usize = 4_096;
/// Leases in the pending renewals of a shard. The limit is soft by one request.
pub const SHARD_RENEWED_LEASES_MAX: usize = 1 << 21;
/// Longest wait of a renewal for entries that a follower may have committed. They only raise the revision in its header.
pub const RENEWAL_LAG_MAX: Duration = Duration::from_millis(200);
/// Unanswered renewals of one stream from which its client has to wait. Soft by its flow-control window.
pub const KEEP_ALIVES_WAITING_MAX: usize = 65_536;
/// Renewals of one question to the shard.
pub const KEEP_ALIVES_AT_ONCE: usize = 1_024;

// Users and roles.

/// Size of all users, roles and permissions: some 100,000 of them. A checkpoint encodes them in one turn.
pub const AUTH_BYTES_MAX: usize = 16 * MIB as usize;
/// Quotas of a cluster.
pub const QUOTAS_MAX: usize = 1_024;
/// Length of the prefix of a quota.
pub const QUOTA_PREFIX_BYTES_MAX: usize = 512;
/// Name of a user or a role: the longest key of a snapshot's database.
pub const AUTH_NAME_BYTES_MAX: usize = 32_768;
/// Permissions of one role.
pub const AUTH_ROLE_PERMISSIONS_MAX: usize = 16_384;
/// Cache of merged permissions, soft by one set of roles. A shard has one for reads and one for writes.
pub const AUTH_MERGED_BYTES_MAX: usize = 16 * MIB as usize;
/// Permission lookups for the keys of the leases in one request, beyond the first for each lease. Soft by one lease.
pub const AUTH_LEASE_LOOKUPS_MAX: usize = 65_536;
/// Size of a password's hash that a client sends. bcrypt's has 60 bytes.
pub const AUTH_HASH_BYTES_MAX: usize = 128;
/// Simple tokens that a member knows. A further login ends one of the user with the most, whose client logs in again.
pub const AUTH_TOKENS_MAX: usize = 262_144;
/// Simple tokens that are checked for their age at each tick.
pub const AUTH_TOKENS_PER_TICK: usize = 128;

const _: () = assert!(4 * AUTH_BYTES_MAX <= CHECKPOINT_ROWS_BYTES_MAX);

/// Size of its request or its response from which a write waits for its turn.
pub const LARGE_WRITE_BYTES: u64 = 16 * KIB;
/// Keys in ranges that are visited to estimate the responses to one batch of writes. The estimate is not sliced.
pub const RESPONSE_ESTIMATE_KEYS_MAX: u32 = 16_384;
/// Places above the limit of a queue of requests, for renewals and probes only.
pub const URGENT_REQUESTS_MAX: usize = 16_384;

/// Steps of a short turn for each kind of background work, and for each request or message that has arrived.
pub const SLICE_BACKGROUND_STEPS: usize = SLICE_STEPS_MAX / 8;
pub const SLICE_ARRIVAL_STEPS: usize = 32;

// Salvage of a damaged directory.

/// Revisions that a salvaged state skips, so that it repeats none that clients saw in the lost parts.
pub const SALVAGE_REVISION_BUMP: i64 = 1_000_000_000;
/// Time to live of a lease that is known only from its keys, in seconds.
pub const SALVAGE_LEASE_SECONDS: i64 = 60;
