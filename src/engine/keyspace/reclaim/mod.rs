//! Background work that frees memory: compaction, relocation and packing. It changes no response.

pub mod cold;
pub mod compact;
pub mod pack_job;
pub(super) mod packing;
pub mod pipeline;
pub mod relocate;
pub(super) mod sample;
pub(super) mod sweep;
