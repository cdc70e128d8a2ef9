//! Types for every layer: identities, limits, time values, checksums and seeded randomness.
//!
//! Owns no state. Must never do I/O, read a clock or call a global generator: time and randomness come in as arguments.

pub mod advice;
pub mod checksum;
pub mod etcd_ids;
pub mod fair_queue;
mod hard_state;
mod history;
pub mod ids;
pub mod level;
pub mod limits;
pub mod planted;
pub mod prng;
pub mod time;
pub mod timeouts;
pub mod url;

pub use hard_state::HardState;
pub use history::HistoryId;
pub use ids::{ClusterId, CoreId, Incarnation, Index, LeaseId, MemberId, ShardId, Term};
pub use level::{Feature, FeatureLevel};
pub use time::Instant;
