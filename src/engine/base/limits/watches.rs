//! Limits of watches and their events.

use std::time::Duration;

use super::{KIB, MIB};

/// Memory of the events in one response of the shard to a watch that catches up. A larger revision is read in parts.
pub const CHANGES_BYTES_MAX: usize = 256 * KIB as usize;
/// Lower limit for such a response while memory is short. A stream without unread responses may always take this much.
pub const CHANGES_BYTES_MIN: usize = 16 * KIB as usize;
/// Memory of the events in one batch of changes. Watches read a larger revision from the shard, each at its client's pace.
pub const FEED_BATCH_BYTES_MAX: usize = 2 * MIB as usize;
/// Memory of the large batches of one shard that wait for cores. Beyond it they are dropped, and watches catch up.
pub const FEED_BYTES_MAX: usize = 8 * MIB as usize;
/// Steps in which the shard's core reads committed changes for watches, in one turn.
pub const FEED_STEPS: usize = 2_048;
/// Batches of changes that wait for the watches of a core. Beyond it they are dropped, and watches catch up.
pub const FEED_BATCHES_MAX: usize = 256;
/// Responses of one watch stream that its client has not read, in bytes. Above it, its watches catch up later.
pub const WATCH_STREAM_BYTES_MAX: usize = 256 * KIB as usize;
/// Responses of one watch stream that leave in one DATA frame, in bytes: the least that clients accept. A larger response
/// leaves alone.
pub const WATCH_JOINED_BYTES_MAX: usize = 16 * KIB as usize;
/// Watches of one core that read older changes at the same time.
pub const WATCHES_READING_MAX: usize = 64;
/// Time after events were sent before a core sends more. A client then gets the events of many changes with one write, which
/// is most of what they cost.
pub const WATCH_ROUND_PAUSE: Duration = Duration::from_millis(1);
/// Events for watches of one core that are sent without a pause for other tasks. Soft by one transaction.
pub const WATCH_SLICE_EVENTS_MAX: usize = 4_096;
/// Watches of one core that get events or notifications, or are removed, without such a pause.
pub const WATCH_SLICE_WATCHES_MAX: usize = 4_096;
/// Events of one revision for all watches of a core, soft by one change. With more, each watch reads them from the shard.
pub const WATCH_ROUND_EVENTS_MAX: usize = 1 << 18;
/// Least number of watches of a key on one core for which its writers wait during a backlog of events.
pub const WATCH_FAN_OUT_MIN: usize = 8;
/// Time for which a core has had events left to send before such writers wait. Shorter backlogs end by themselves.
pub const WATCH_BACKLOG_GRACE: Duration = Duration::from_millis(10);
/// Longest wait of such a writer, if other cores and members keep the core busy.
pub const WATCH_WRITE_DELAY_MAX: Duration = Duration::from_secs(1);
/// Responses of one watch stream that its client has not read. With more the stream ends.
pub const WATCH_STREAM_FRAMES_MAX: usize = 1 << 16;
/// New watches of one core that ask for the current revision at the same time.
pub const WATCHES_BEGINNING_MAX: usize = 1_024;
/// Memory of one watch, without its keys.
pub const WATCH_BYTES: u64 = 512;
/// Watches of one stream.
pub const WATCHES_PER_STREAM_MAX: usize = 1 << 20;
/// Time between two looks whether there is a leader, for watches that want one.
pub const WATCH_LEADER_LOOK: Duration = Duration::from_secs(1);
/// Memory that the events of one core may take even if the watches themselves fill their share. Soft by one response.
pub const WATCH_CORE_BYTES_MIN: usize = 2 * MIB as usize;
/// Time for which a client may read nothing while the share of watches is full. Then its stream ends.
pub const WATCH_STALL_MAX: Duration = Duration::from_secs(5);
/// Divisor for the part of that share that events leave free for new watches.
pub const WATCH_RESERVE_DIVISOR: u64 = 8;
