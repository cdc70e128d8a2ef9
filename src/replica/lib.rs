//! A shard on a real core, and its connections to the other members. Internal to Kontiki, without a stable interface.
//!
//! Must never interpret a client's request, or know HTTP. Start reading at [`driver::core`].
//!
//! ```text
//! transport   connections of members: handshakes and frames
//! driver      the turns of a shard: events in, effects out
//! ```

pub mod driver;
pub mod limits;
pub mod transport;
