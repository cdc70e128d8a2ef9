//! Data of a member that does not run: inspection, recovery, backup, restore, import and `--force-new-cluster`.
//!
//! Everything here blocks, and runs in a command or before the cores start. Must never open a socket.

mod accept_cut;
mod backup;
pub(crate) mod force;
pub(crate) mod import;
mod inspect;
mod lost_users;
mod manifest;
mod member;
pub(crate) mod origin;
mod restore;
mod salvage;

pub use accept_cut::{AcceptCutError, accept_cut};
pub use force::ForceError;
pub use import::ImportError;
pub use inspect::{LastEntry, Report, ShardReport, inspect};
pub use manifest::{HISTORY_FILE, Manifest, SavedShard};
pub use member::OfflineError;
pub use restore::{
    POINT_DIRECTORY, RestoreCommand, RestoreError, check_backup, check_saved_digest, restore,
};
pub use salvage::{SalvageError, salvage};
