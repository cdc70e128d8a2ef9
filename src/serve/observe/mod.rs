//! What operators see of the clients. Must never delay or fail a request.
//!
//! ```text
//! counters, notes    what a core counts, and logs at a limited rate
//! partial_calls      the same for calls that cover only one shard
//! observer           requests with their responses       -> audit, busy
//! metrics            the page /metrics
//! recording          the last ten minutes                -> sampler, latencies
//! console            the state that the console shows
//! ```

pub mod audit;
pub(crate) mod busy;
pub(crate) mod console;
pub(crate) mod counters;
pub(crate) mod latencies;
pub(crate) mod metrics;
pub(crate) mod notes;
pub(crate) mod observer;
pub(crate) mod partial_calls;
mod recording;
pub(crate) mod sampled;
mod sampler;
