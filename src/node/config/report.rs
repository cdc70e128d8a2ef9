//! Errors and remarks about a configuration, collected so that one start reports all of them.

use super::Notice;
use super::error::ConfigError;
use super::flags::Flag;
use super::given::Place;

/// Errors and remarks.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Reasons not to start.
    pub(super) errors: Vec<ConfigError>,
    /// Lines for the log of a member that starts.
    pub(super) notices: Vec<Notice>,
    /// Options that were written without effect. Each is an error, unless the option is also set with effect.
    pub(super) ignored: Vec<(&'static Flag, ConfigError)>,
}

impl Report {
    /// Records that `place` does not set `flag`, although the operator probably expects it to.
    pub(super) fn ignore(&mut self, flag: &'static Flag, place: Place, reason: impl Into<String>) {
        let reason = reason.into();
        self.ignored
            .push((flag, ConfigError::Ignored { place, reason }));
    }
}
