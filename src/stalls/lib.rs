//! Why a request was slow. Internal to Kontiki, without a stable interface.
//!
//! Each member records its own waits, and knows nothing of its peers' reasons. A reader puts the recordings on one
//! timeline, and follows a request from member to member until it finds a cause. Opens no file, and reads no clock.
//!
//! ```text
//! account     a thread's time with and without a CPU, and stolen time
//! cause       the causes, with their texts and remedies
//! recording   the document that a member serves
//! retention   what a member keeps, in bounded memory
//! timeline    the recordings of all members on the reader's clock
//! blame       the cause of one request
//! stages      where the time of typical requests goes
//! summary     the slowest percent by cause
//! ```

mod account;
mod blame;
mod cause;
mod recording;
mod retention;
mod stages;
mod summary;
#[cfg(test)]
mod tests;
mod timeline;

pub use account::{Account, StolenTime, read_cpu_wait};
pub use blame::{Blame, Request, dominant};
pub use cause::Cause;
pub use recording::{
    Class, Id, Leadership, PATH, Recording, SECONDS_MAX, Second, SlowCall, Span, Stages, Stall,
};
pub use retention::Retained;
pub use stages::{BUCKETS, Breakdown, STAGES, SampledCall, Syncs, bucket, bucket_us};
pub use summary::{Incident, OrderingLimit, Share, Summary};
pub use timeline::Timeline;
