//! Advice for operators, as functions of a member's status and metrics.
//!
//! `kontiki ctl explain`, `kontiki tune` and the console gather the facts in their own ways, and share these rules. Must
//! never do I/O.

mod choice;
pub mod conclusion;
pub mod failover;
pub mod findings;
pub mod histogram;
pub(crate) mod shards;
pub mod survival;
pub mod timeouts;

pub use kontiki_client::metrics;
