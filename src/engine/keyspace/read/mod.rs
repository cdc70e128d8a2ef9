//! Reads at the watermark, and their responses. Each long read is a job that runs in slices.

pub(super) mod answer;
pub(super) mod count;
pub mod cursor;
pub mod events;
pub mod range;
pub mod usage;
