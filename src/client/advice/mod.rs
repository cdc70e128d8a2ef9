//! Advice for operators, as functions of a member's status and metrics.
//!
//! `kontiki ctl explain`, `kontiki tune`, the load tool and the console gather the facts in their own ways, and share these rules. Must
//! never do I/O.

pub mod choice;
pub mod conclusion;
pub mod failover;
pub mod findings;
pub mod histogram;
pub mod shards;
pub mod survival;
pub mod timeouts;
