//! Limits of the clients of a member. Those that the pure crates read are in `kontiki_engine::base::limits`.

use std::time::Duration;

use kontiki_engine::base::limits::{CONNECTION_DRAIN_SECONDS_MAX, KIB, MIB};

// Connections and calls.

/// Buffer for one read of a client's socket.
pub const EDGE_READ_BUFFER_BYTES: usize = 64 * KIB as usize;
/// Read from one client before the others get their turn.
pub const EDGE_TURN_READ_BYTES_MAX: usize = 256 * KIB as usize;
/// Pause of a core between two such pieces, in which it looks at its sockets.
pub const EDGE_PIECE_PAUSE: Duration = Duration::from_micros(20);
/// Lower limit for whole responses while unread ones fill half of their share of the memory.
pub const READ_WHOLE_BYTES_SHORT: u32 = 16 * KIB as u32;
/// Memory for the pages of one core's cursors, at most. Further cursors wait for their turn.
pub const EDGE_CURSOR_PAGES_BYTES_MAX: u64 = 64 * MIB;
/// Time after which a page that waits for its turn looks for free memory again. Below [`EDGE_TICK_MS`].
pub const EDGE_PAGE_RETRY: Duration = Duration::from_millis(250);
/// Memory of a large response beside its keys: its task and its cursors.
pub const EDGE_LARGE_BYTES: usize = 4 * KIB as usize;
/// Time between two attempts to get memory that other cores may have freed.
pub const EDGE_MEMORY_RETRY: Duration = Duration::from_millis(10);
/// Time for which the uploads of a connection may stand still before its waiting requests borrow memory.
pub const EDGE_LOAN_DELAY: Duration = Duration::from_millis(50);
/// Lines about slow requests of one core: one in this time.
pub const EDGE_SLOW_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes of compressed messages that one connection has unpacked in a turn. Soft by one message.
pub const EDGE_TURN_UNPACKED_BYTES_MAX: usize = 4 * MIB as usize;
/// Bytes that a connection reads and sends in one turn from which it counts as heavy.
pub const EDGE_HEAVY_TURN_BYTES: u64 = 16 * KIB;
/// Passes of one connection before the others get their turn.
pub const EDGE_TURN_PASSES_MAX: usize = 8;
/// Unsent bytes of one connection above which HTTP/2 is told to wait. Soft by one frame.
pub const EDGE_OUTPUT_BYTES_MAX: usize = 256 * KIB as usize;
/// Lower limit for unsent bytes while the buffers of connections are scarce.
pub const EDGE_OUTPUT_BYTES_SHORT: usize = 16 * KIB as usize;
/// Divisor for the part of their share above which buffers are scarce, and for the reserve beyond that share.
pub const EDGE_BUFFERS_SHORT_DIVISOR: u64 = 4;
/// Idle buffers a core keeps for its connections, for input and for output.
pub const EDGE_IDLE_BUFFERS_MAX: usize = 8;
/// Calls for which an idle connection keeps room.
pub const EDGE_IDLE_CALLS_MAX: usize = 4;
/// Memory of an idle connection, and what TLS adds to it.
pub const EDGE_CONNECTION_BYTES: usize = 4 * KIB as usize;
pub const EDGE_TLS_BYTES: usize = 8 * KIB as usize;
/// Further memory of an HTTP/1.1 connection during a request, without its body.
pub const EDGE_HTTP1_REQUEST_BYTES: usize = 28 * KIB as usize;
/// Further memory of an HTTP/1.1 connection and its call, after the head of a stream.
pub const EDGE_HTTP1_STREAM_BYTES: usize = 4 * KIB as usize;
/// Further memory of a connection after its upgrade to a WebSocket.
pub const EDGE_WEBSOCKET_BYTES: usize = 6 * KIB as usize;
/// Divisor for the part of their share that connections with one lasting stream leave to others.
pub const EDGE_STREAMS_RESERVE_DIVISOR: u64 = 16;
/// Memory for connections under any budget, so that an operator can connect.
pub const EDGE_CONNECTIONS_BYTES_MIN: u64 = 16 * MIB;
/// Encrypted bytes that the TLS library keeps while the socket is full.
pub const EDGE_TLS_UNSENT_BYTES: usize = 64 * KIB as usize;
/// Step in which a core tells the other cores about the memory of its clients.
pub const EDGE_HELD_STEP_BYTES: u64 = 64 * KIB;
/// Multiple of that memory up to which all its shares together admit waiting calls and large sorted reads.
pub const EDGE_SPARE_FACTOR: u64 = 2;
/// HTTP/2 flow control: what one stream may send before its memory is booked.
pub const EDGE_STREAM_WINDOW_BYTES: u32 = 64 * KIB as u32;
/// The same for connections that send large requests. It exceeds a request, which then needs no window update.
pub const EDGE_STREAM_WINDOW_BYTES_WIDE: u32 = 2 * MIB as u32;
/// The same while requests of the connection wait for memory.
pub const EDGE_STREAM_WINDOW_BYTES_NARROW: u32 = 4 * KIB as u32;
/// Largest request or response that passes the calls that wait for memory.
pub const EDGE_LIGHT_BYTES_MAX: u64 = 4 * KIB;
/// Open calls of a connection from which it keeps no watch stream that can never have a watch again.
pub const EDGE_SPENT_STREAMS_MAX: usize = 128;
/// HTTP/2 flow control: what all streams of a connection may send before they are read.
pub const EDGE_CONNECTION_WINDOW_BYTES: u32 = 4 * MIB as u32;
/// The largest set of request headers, decoded.
pub const EDGE_HEADER_LIST_BYTES_MAX: u32 = 64 * KIB as u32;
/// Part of a large response that a stream sends before the other streams of its connection.
pub const EDGE_STREAM_TURN_BYTES: usize = 64 * KIB as usize;
/// Streams a client may have open on one connection, unless a flag says otherwise. Some clients open one for each watch,
/// and wait without an error at the limit. The memory budgets bound what the streams hold.
pub const EDGE_STREAMS_DEFAULT: u32 = EDGE_STREAMS_MAX;
/// The most that flag may say: calls are numbered in 16 bits, with room for cancelled ones.
pub const EDGE_STREAMS_MAX: u32 = 32_768;
/// Batches of renewals of one connection that wait for the shard, which takes twice as many from all connections.
pub const EDGE_RENEWAL_REQUESTS_MAX: usize = 32_768;
/// Pages, such as `/health`, that one HTTP/2 connection asks for at a time.
pub const EDGE_PAGES_MAX: usize = 256;
/// Memory a call takes beside its bytes: its state here and in HTTP/2.
pub const EDGE_CALL_BYTES: u64 = 1_024;
/// Bytes of requests that one connection holds, and as many again of large responses. Further calls wait.
pub const EDGE_CONNECTION_HELD_BYTES_MAX: u64 = 64 * MIB;
/// Unread responses to writes may reach this multiple of their budget, because writes in flight can no longer be
/// rejected. Above it: `outcome unknown`.
pub const EDGE_WRITE_RESPONSES_FACTOR: u64 = 2;
/// Most memory for clients, for each core.
pub const EDGE_CORE_HELD_BYTES_DEFAULT: u64 = 512 * MIB;
/// Client connections of a core, unless a flag says otherwise.
pub const EDGE_CONNECTIONS_DEFAULT: usize = 16_384;
/// From accept to the first bytes that tell the protocol.
pub const EDGE_FIRST_BYTES_MS_MAX: u64 = 20_000;
/// Without progress for this long, a half-sent request or a half-read answer is given up.
pub const EDGE_STALL_MS_MAX: u64 = 60_000;
/// Shorter time without progress while other clients need the memory of the stalled response or connection.
pub const EDGE_STALL_MS_SHORT: u64 = 5_000;
/// Bytes that count as progress.
pub const EDGE_PROGRESS_BYTES_MIN: usize = KIB as usize;
/// From the start of a shutdown to the end of the last call.
pub const EDGE_DRAIN_MS_MAX: u64 = 5_000;
/// Interval at which a connection with calls in flight checks their deadlines.
pub const EDGE_TICK_MS: u64 = 1_000;
/// The largest request head over HTTP/1.1.
pub const EDGE_HTTP1_HEAD_BYTES_MAX: usize = 64 * KIB as usize;
/// Headers in such a head. The HTTP library clears room for all of them with every request, 2 ns for each.
pub const EDGE_HTTP1_HEADERS_MAX: usize = 2_048;
/// Headers that [`EDGE_HTTP1_REQUEST_BYTES`] includes, and the memory of each further header.
pub const EDGE_HTTP1_HEADERS_SMALL: usize = 24;
pub const EDGE_HTTP1_HEADER_BYTES: usize = 112;
/// Bytes that the HTTP library gets in one read. A read that fills its buffer of 8 KiB would make that grow.
pub const EDGE_HTTP1_READ_BYTES_MAX: usize = 8 * KIB as usize - 1;
/// An HTTP/1.1 request with a body of this size or more is the last of its connection. The same as Go's.
pub const EDGE_HTTP1_BODY_BYTES_MAX: u64 = 256 * KIB;
/// Read and dropped after the last response over HTTP/1.1, so that the client can finish its request and read it.
pub const EDGE_HTTP1_LINGER_BYTES_MAX: usize = 16 * MIB as usize;
/// Longest wait for the client to end its side after that response.
pub const EDGE_HTTP1_LINGER_MS_MAX: u64 = 2_000;
/// An HTTP/1.1 connection is closed if its client stalls this long, or if it is idle this long while connections are scarce.
pub const EDGE_HTTP1_IDLE_MS_MAX: u64 = 30_000;
/// Users whose last right password a member remembers.
pub const KNOWN_PASSWORDS_MAX: usize = 16_384;
/// Calls for locks and elections of one core, with those that are leaving a queue after their end.
pub const RECIPES_MAX: usize = 65_536;
/// Memory of one such call, beside copies of its message.
pub const RECIPE_BYTES: u64 = 4 * KIB;
/// Before a call that waits for a lock asks again, after the shard or the watches had no room or there was no leader.
pub const RECIPE_PAUSE: Duration = Duration::from_millis(500);
/// Repetitions of one leg of a hash or a snapshot, each after [`RECIPE_PAUSE`].
pub const SCAN_LEG_RETRIES_MAX: usize = 120;
/// Scans that one hash begins, if the shard ends them.
pub const HASH_ATTEMPTS_MAX: usize = 3;
/// Time for the read before a snapshot. Leaves most of the usual deadline of 5 s for the snapshot.
pub const SNAPSHOT_CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(2);
/// Interval in which a snapshot checks whether the shard has ended it, and whether its client reads.
pub const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Wait of a snapshot's chunk from which its client counts as stalled.
pub const SNAPSHOT_STALL_TIME: Duration = Duration::from_millis(500);
/// Time to live of the lease that a call without one gets.
pub const RECIPE_LEASE_SECONDS: i64 = 60;
/// Time between two renewals of it, while the call waits.
pub const RECIPE_RENEWAL: Duration = Duration::from_secs(20);
/// Time in which a call that has ended tries to leave its queue. Its lease ends later, if it ends at all.
pub const RECIPE_LEAVE_TIME_MAX: Duration = Duration::from_secs(60);
const _: () = assert!(EDGE_HTTP1_LINGER_MS_MAX < CONNECTION_DRAIN_SECONDS_MAX * 1_000);
const _: () = assert!(EDGE_STREAM_WINDOW_BYTES_WIDE <= EDGE_CONNECTION_WINDOW_BYTES);
const _: () = assert!((EDGE_STREAM_WINDOW_BYTES_WIDE as u64) < EDGE_CONNECTION_HELD_BYTES_MAX);
/// Pieces of a response that are copied before the core serves others.
pub const GATEWAY_STEPS_PER_TURN: usize = 8;
/// Size up to which a core converts a message itself. A background thread converts larger ones.
pub const GATEWAY_INLINE_BYTES_MAX: usize = 8 * KIB as usize;
/// Memory that is counted for each byte of a response: the message and its text.
pub const GATEWAY_RESPONSE_FACTOR: usize = 4;
/// Memory that is counted for a call beside its messages.
pub const GATEWAY_CALL_BYTES: usize = 8 * KIB as usize;
/// Size of the pieces in which a response is handed to its connection.
pub const GATEWAY_PIECE_BYTES: usize = 64 * KIB as usize;
/// Bytes of a core above its budget for calls, for renewals and probes only.
pub const EDGE_URGENT_BYTES: u64 = 4 * MIB;

// Watches.

/// Lower limit for such a response while memory is short. A stream without unread responses may always take this much.
pub const CHANGES_BYTES_MIN: usize = 16 * KIB as usize;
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
/// Events of one revision for all watches of a core, soft by one change. With more, these watches read them from the shard.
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
/// Divisor for the part of their share that events leave free for new watches.
pub const WATCH_RESERVE_DIVISOR: u64 = 8;
/// Time for which the watches of a stream may lag before they lose their pins. A compaction may then cancel them.
pub const WATCH_PINNED_MAX: Duration = Duration::from_mins(1);

// The v2 API.

/// Pause before a wait asks again after an overload.
pub const V2_WAIT_PAUSE: Duration = Duration::from_millis(100);
/// Basic credentials for which a core remembers the check of the password.
pub const V2_LOGINS_MAX: usize = 1_024;
/// Least memory in which a snapshot or a hash sorts versions, whatever the budget.
pub const BACKUP_SORT_BYTES_MIN: u64 = 6 * MIB;
