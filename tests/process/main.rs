//! Tests of the real program, as one or several processes. `KONTIKI_BIN` names another binary.

#![allow(
    clippy::disallowed_methods,
    reason = "real clocks, sockets and processes are what these tests are about"
)]

mod allocator;
mod cli;
mod cluster;
mod crash;
mod locks;
mod manual;
mod million;
mod systemd;
mod usage;
