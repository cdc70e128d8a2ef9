//! The driver of a shard on a real core: gathers events, hands them to the engine, and performs its effects.
//!
//! Must never interpret a request. Start reading at [`core`], the loop of turns. [`recovery`] runs before it, and
//! [`router`] connects it with the clients of all cores.

pub mod active;
mod announce;
mod checkpoint_reserve;
pub mod core;
pub mod demand;
pub mod elections;
pub mod group;
pub mod heap_meter;
mod key_filter;
pub mod leaders;
mod log_reads;
pub mod milestones;
pub mod recorder;
pub mod recovery;
pub mod router;
pub mod scrub;
mod tick;
mod timing;
mod waits;
mod workers;
