//! The file `begun` in a log's directory: a mark that the log has or had a segment.
//!
//! Without the mark, a log that has lost all its files would look new, and its member would vote and acknowledge again.
//! The mark is made when the first segment has its name, durably, and before the first commit. So a first start that is
//! killed at any moment leaves no mark without a segment. Runs on background threads and at the start.

use std::path::Path;

use super::directory::{DirectoryError, exists, replace_file};

const FILE: &str = "begun";

/// Marks the log in `log_directory` as begun, durably.
///
/// # Errors
/// [`DirectoryError`].
pub fn mark(log_directory: &Path) -> Result<(), DirectoryError> {
    if is_marked(log_directory)? {
        return Ok(());
    }
    replace_file(&log_directory.join(FILE), b"")
}

/// Returns whether the log has that mark.
///
/// # Errors
/// [`DirectoryError`].
pub fn is_marked(log_directory: &Path) -> Result<bool, DirectoryError> {
    exists(&log_directory.join(FILE))
}
