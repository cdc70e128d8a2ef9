//! Limits of client connections and their calls, and the memory budget.

use std::time::Duration;

use super::{CONNECTION_DRAIN_SECONDS_MAX, KIB, MIB};

/// Buffer for one read of a client's socket.
pub const EDGE_READ_BUFFER_BYTES: usize = 64 * KIB as usize;
/// Read from one client before the others get their turn.
pub const EDGE_TURN_READ_BYTES_MAX: usize = 256 * KIB as usize;
/// Piece of a large response that is encoded at a time. Soft by one key with its value.
pub const EDGE_PIECE_BYTES: usize = 256 * KIB as usize;
/// Keys in such a piece.
pub const EDGE_PIECE_KEYS_MAX: usize = 2_048;
/// Pause of a core between two such pieces, in which it looks at its sockets.
pub const EDGE_PIECE_PAUSE: Duration = Duration::from_micros(20);
/// Memory up to which the response to a read is built whole. A larger one becomes a cursor.
pub const READ_WHOLE_BYTES_MAX: u32 = 256 * KIB as u32;
/// Lower limit for whole responses while unread ones fill half of their share of the memory.
pub const READ_WHOLE_BYTES_SHORT: u32 = 16 * KIB as u32;
/// Memory that a shard divides among its running reads: the n-th of them becomes a cursor above an n-th of it.
pub const SHARD_READS_BYTES: u32 = 4 * MIB as u32;
/// Memory of one page of a cursor. Soft by one key with its value.
pub const CURSOR_PAGE_BYTES: usize = 256 * KIB as usize;
/// Steps of one leg of a cursor. Each leg has the deadline of a request.
pub const CURSOR_LEG_STEPS: usize = 8_192;
/// Memory for the pages of one core's cursors, at most. Further cursors wait for their turn.
pub const EDGE_CURSOR_PAGES_BYTES_MAX: u64 = 64 * MIB;
/// Memory of a large response beside its keys: its task and its cursors.
pub const EDGE_LARGE_BYTES: usize = 4 * KIB as usize;
/// Time between two attempts of a large sorted read to get memory.
pub const EDGE_SORT_RETRY: Duration = Duration::from_millis(10);
/// Part of the quota and of the memory budget by which writes may exceed them while compacted versions are freed.
pub const RECLAIM_HEADROOM_DIVISOR: u64 = 16;
/// Lines about slow requests of one core: one in this time.
pub const EDGE_SLOW_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Lines about requests that a core refuses for want of room: one in this time.
pub const EDGE_OVERLOAD_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Bytes of compressed messages that one connection has unpacked in a turn. Soft by one message.
pub const EDGE_TURN_UNPACKED_BYTES_MAX: usize = 4 * MIB as usize;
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
/// Further memory that is counted for a connection with HTTP/1.1.
pub const EDGE_HTTP1_BYTES: usize = 24 * KIB as usize;
/// Memory for connections under any budget, so that an operator can connect.
pub const EDGE_CONNECTIONS_BYTES_MIN: u64 = 16 * MIB;
/// Encrypted bytes that the TLS library keeps while the socket is full.
pub const EDGE_TLS_UNSENT_BYTES: usize = 64 * KIB as usize;
/// Step in which a core tells the other cores about the memory of its clients.
pub const EDGE_HELD_STEP_BYTES: u64 = 64 * KIB;
/// Part of the memory budget that clients get beside it.
pub const EDGE_HELD_BUDGET_DIVISOR: u64 = 4;
/// Multiple of that memory up to which all its shares together admit new connections and large sorted reads.
pub const EDGE_SPARE_FACTOR: u64 = 2;
/// HTTP/2 flow control: what one stream may send before it is read.
/// Larger than a request, so that unary calls need no window updates of their own.
pub const EDGE_STREAM_WINDOW_BYTES: u32 = 2 * MIB as u32;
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
/// Pages, such as `/health`, that one HTTP/2 connection asks for at a time.
pub const EDGE_PAGES_MAX: usize = 256;
/// Memory a call takes beside its bytes: its state here and in HTTP/2.
pub const EDGE_CALL_BYTES: u64 = 1_024;
/// Bytes of requests that one connection holds, and as many again of large responses. Above it: `too many requests`.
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
/// From the start of a shutdown to the end of the last call.
pub const EDGE_DRAIN_MS_MAX: u64 = 5_000;
/// Interval at which a connection with calls in flight checks their deadlines.
pub const EDGE_TICK_MS: u64 = 1_000;
/// The largest request head over HTTP/1.1.
pub const EDGE_HTTP1_HEAD_BYTES_MAX: usize = 64 * KIB as usize;
/// Headers in such a head. The HTTP library clears room for all of them with every request, 2 ns for each.
pub const EDGE_HTTP1_HEADERS_MAX: usize = 2_048;
/// An HTTP/1.1 request with a body of this size or more is the last of its connection. The same as Go's.
pub const EDGE_HTTP1_BODY_BYTES_MAX: u64 = 256 * KIB;
/// Read and dropped after the last response over HTTP/1.1, so that the client can finish its request and read it.
pub const EDGE_HTTP1_LINGER_BYTES_MAX: usize = 16 * MIB as usize;
/// Longest wait for the client to end its side after that response.
pub const EDGE_HTTP1_LINGER_MS_MAX: u64 = 2_000;
/// An HTTP/1.1 connection without a finished request for this long is closed.
pub const EDGE_HTTP1_IDLE_MS_MAX: u64 = 30_000;
/// Calls for locks and elections of one core, with those that are leaving a queue after their end.
pub const RECIPES_MAX: usize = 65_536;
/// Memory of one such call, beside copies of its message.
pub const RECIPE_BYTES: u64 = 4 * KIB;
/// Before a call that waits for a lock asks again, after the shard or the watches had no room or there was no leader.
pub const RECIPE_PAUSE: Duration = Duration::from_millis(500);
/// Time to live of the lease that a call without one gets.
pub const RECIPE_LEASE_SECONDS: i64 = 60;
/// Time between two renewals of it, while the call waits.
pub const RECIPE_RENEWAL: Duration = Duration::from_secs(20);
/// Time in which a call that has ended tries to leave its queue. Its lease ends later, if it ends at all.
pub const RECIPE_LEAVE_TIME_MAX: Duration = Duration::from_secs(60);
/// The first chunk of a streamed read, in keys.
pub const RANGE_STREAM_FIRST_KEYS: i64 = 10;

const _: () = assert!(EDGE_HTTP1_LINGER_MS_MAX < CONNECTION_DRAIN_SECONDS_MAX * 1_000);
const _: () = assert!(EDGE_STREAM_WINDOW_BYTES <= EDGE_CONNECTION_WINDOW_BYTES);
const _: () = assert!((EDGE_STREAM_WINDOW_BYTES as u64) < EDGE_CONNECTION_HELD_BYTES_MAX);

/// Clients of one core that begin a TLS connection at the same time.
pub const HANDSHAKES_MAX: usize = 2_048;
/// Addresses that it takes to fill that number: each may have its share of it.
pub const HANDSHAKE_SOURCES_MIN: usize = 4;
/// Time for the beginning of a TLS connection.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// Memory that is set aside for each core: idle buffers, mailboxes, rings and caches of the allocator.
pub const CORE_FIXED_BYTES: u64 = 20 * MIB;
/// Smallest memory budget that a member can work with.
pub const MEMORY_BUDGET_BYTES_MIN: u64 = 64 * MIB;
/// One part in this many of the available memory stays outside the default memory budget.
pub const MEMORY_BUDGET_SHARE_DIVISOR: u64 = 4;
/// The memory budget when neither the machine's nor the container's memory is known.
pub const MEMORY_BUDGET_BYTES_FALLBACK: u64 = 512 * MIB;

// The JSON gateway.

/// Objects, fields and elements in the body of one request.
pub const GATEWAY_VALUES_MAX: usize = 65_536;
/// Unfinished bodies of one connection, beside the largest.
pub const GATEWAY_BODIES_BYTES_MAX: usize = 16 * MIB as usize;
/// Windows of a response that are copied before the core serves others.
pub const GATEWAY_STEPS_PER_TURN: usize = 8;
/// Size up to which a core converts a message itself. A background thread converts larger ones.
pub const GATEWAY_INLINE_BYTES_MAX: usize = 8 * KIB as usize;
/// Memory that is counted for each byte of a response: the message and its text.
pub const GATEWAY_RESPONSE_FACTOR: usize = 4;
/// Memory that is counted for a call beside its messages.
pub const GATEWAY_CALL_BYTES: usize = 8 * KIB as usize;
/// Size of the pieces in which a response is handed to its connection.
pub const GATEWAY_PIECE_BYTES: usize = 64 * KIB as usize;

/// Threshold of pending requests at which the connections of a core get equal shares. The rest of a larger load waits in the
/// sockets, where it costs no CPU and delays no other client.
pub const EDGE_CONGESTED_REQUESTS: usize = 8_192;
/// Smallest of these shares, so that a few long calls do not stop their connection.
pub const EDGE_FAIR_REQUESTS_MIN: usize = 8;
/// Bytes of a core above its budget for calls, for renewals and probes only.
pub const EDGE_URGENT_BYTES: u64 = 4 * MIB;
