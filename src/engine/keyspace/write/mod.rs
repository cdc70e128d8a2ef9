//! Writes: their plans against the head, the effects that the log holds, and the apply of those effects.

pub mod apply;
pub mod copy;
pub mod digest;
pub mod effects;
pub mod markers;
pub mod txn;
