//! The end of a member that its group has removed, and the file `removed` in its log's directory.
//!
//! The entry that removes a member need not reach its own log. With the file, a later start ends at once, also when no
//! other member can be reached. Runs at the start and at the end of the process, and may block.

use std::path::Path;

use kontiki_engine::shard::event::EndReason;

use super::directory::{DirectoryError, exists, replace_file};
use crate::io::fatal::{EXIT_CODE_REMOVED, fatal_with};

const FILE: &str = "removed";

/// Returns whether the member with its log in `log_directory` was removed.
///
/// # Errors
/// [`DirectoryError`].
pub fn is_marked(log_directory: &Path) -> Result<bool, DirectoryError> {
    exists(&log_directory.join(FILE))
}

/// Marks the member as removed, and ends the process with the exit code that tells supervisors not to restart it.
pub fn end(log_directory: &Path) -> ! {
    if let Err(error) = replace_file(&log_directory.join(FILE), b"") {
        tracing::warn!("{error}");
    }
    fatal_with(
        EXIT_CODE_REMOVED,
        format_args!(
            // Start scripts of Helm charts look for etcd's words in the parentheses.
            "{} (the member has been permanently removed from the cluster); to rejoin, add it again (etcdctl member \
             add) and start with an empty data directory",
            EndReason::Removed
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: only a directory with the file is that of a removed member.
    #[test]
    fn marked() {
        let root = tempfile::tempdir().expect("a directory");
        assert!(!is_marked(root.path()).expect("readable"));
        std::fs::write(root.path().join(FILE), b"").expect("written");
        assert!(is_marked(root.path()).expect("readable"));
    }
}
