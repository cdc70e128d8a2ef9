//! The meaning of HTTP paths, over HTTP/1.1 and HTTP/2 alike.
//!
//! ```text
//! pages      routes a request; /health, /livez, /readyz, /version and /metrics   -> http
//! gateway    /v3/...: JSON and WebSockets, as calls
//! v2         /v2/...: the API of etcd 2
//! console    /ui: its files and its state
//! ```

mod console;
pub(crate) mod gateway;
pub(crate) mod http;
pub(crate) mod pages;
mod v2;
