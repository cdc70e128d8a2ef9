//! Errors and remarks about a configuration, collected so that one start reports all of them.

use super::Notice;
use super::error::ConfigError;

/// Errors and remarks.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Reasons not to start.
    pub(super) errors: Vec<ConfigError>,
    /// Lines for the log of a member that starts.
    pub(super) notices: Vec<Notice>,
}
