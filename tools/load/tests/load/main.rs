//! Tests of the load tool that can run side by side.

#![allow(
    clippy::disallowed_methods,
    reason = "tests of real processes use real sockets and clocks"
)]

mod agree;
mod comparisons;
mod failures;
mod history;
mod output;
mod running;
mod server;
