//! The client edge as its clients see it: HTTP/2 and HTTP/1.1 over an in-memory connection, with a shard
//! that the test plays.

mod calls;
mod cursors;
mod hashes;
mod hostile;
mod http1;
mod outcomes;
mod overload;
mod recipes;
mod renewals;
mod seeded;
mod sockets;
mod support;
mod tokens;
mod watches;
mod websocket;
