//! The end of a member that its group has removed, and the file `removed` in its log's directory.
//!
//! The entry that removes a member need not reach its own log. With the file, a later start ends at once, also when no
//! other member can be reached. Runs at the start and at the end of the process, and may block.

use std::path::Path;

use kontiki_engine::shard::event::EndReason;
use kontiki_runtime::io::fatal::{EXIT_CODE_REMOVED, fatal_with};

use super::marks::Mark;

/// Marks the member as removed, and ends the process with the exit code that tells supervisors not to restart it.
pub fn end(log_directory: &Path) -> ! {
    if let Err(error) = Mark::REMOVED.set(log_directory) {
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
