//! Files of a member: the data directory, the identity, the log and the checkpoints.
//!
//! Calls that may block run at the start or on background threads. A core only hands commits to the log's thread. An
//! error at the start has a type, with the file and the remedy. A failure of the log at run time ends the process
//! through [`kontiki_runtime::io::fatal`].
//!
//! ```text
//! <data-dir>/            0700, one process at a time
//!   lock                 held with flock while the member runs
//!   identity             cluster, member and incarnation; written once, and repeated in identity.copy
//!   member/              only after an import: etcd's own files
//!   shard-0/held         the state that the shard's files must hold at least
//!   shard-0/wal/         segments of the shard's log, the known members (members) and a list of cuts (cuts)
//!   shard-0/checkpoints/ the newest checkpoint, for a moment the one before, and room for the next
//! ```
//!
//! [`marks`] lists the marker files. [`damaged`], [`diverged`] and [`restored`] set old files aside in subdirectories.

mod bulk;
mod checked;
pub mod checkpoint;
pub mod cut;
pub mod damaged;
pub mod device;
pub mod directory;
pub mod diverged;
pub mod held;
pub mod identity;
pub mod imported;
pub mod known;
mod last_commit;
pub mod log;
mod log_file;
pub mod marks;
pub mod media;
mod pace;
pub mod paced_writer;
pub mod partial;
pub mod presence;
pub mod private;
pub mod read;
mod recycled;
pub mod removed;
pub mod restored;
pub mod segments;
pub mod self_signed;
pub mod spool;
pub mod survey;
pub mod unreadable;
