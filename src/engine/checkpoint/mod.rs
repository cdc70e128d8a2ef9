//! Checkpoints: a shard's committed state at one index, as bytes. They are written in slices while writes go on, and
//! read back with every byte checked.
//!
//! Owns the form of the file. Must never touch one: it hands out blocks and is handed blocks. A member's identity, its salt
//! and the progress of its reclaim are not in it. Packed values are written as memory holds them, so the files of two members
//! may differ. It knows versions of keys, and
//! rows of tables with a meaning for the shard only. Walked on the shard's core; encoded and read on any thread.
//!
//! ```text
//! block     | header 16 B | 65,520 B of the stream |      all but the last are full, so block n is at n x 64 KiB
//!
//! stream    | header | row | row | version | version | ... | version | end |
//!             index,   members,    what was live at the      counts, checksum
//!             term,    alarms      floor, in key order;      of the stream
//!             floor                then the history
//! ```
//!
//! A row or version may begin in one block and end in a later one.

mod encode;
mod format;
mod read;
pub mod salvage;
pub mod scan;
mod write;

pub use encode::{EncodeJob, Encoded};
pub use format::{CheckpointId, Origin, Row, Source, TABLE_AUTH, TABLE_V2, leases_of_row};
pub use read::{CheckpointError, Reader, Restored, check_origin};
pub use write::{Block, Writer};
