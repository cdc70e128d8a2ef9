//! Checks that the running members can serve together with those of this version. No I/O.

use super::error::Error;
use super::survey::State;

/// Beginnings of the versions before 0.5.0. `check_version` in `host.sh` rejects their packages.
const OLD_VERSIONS: [&str; 4] = ["0.1.", "0.2.", "0.3.", "0.4."];

/// Fails if a running member is too old.
pub(super) fn check(states: &[State]) -> Result<(), Error> {
    for state in states.iter().filter(|state| state.facts.is_running) {
        // The installed program may differ from the running one. It counts only if the client port has no metrics.
        let metrics = state.metrics.as_ref();
        let running = metrics.and_then(|metrics| metrics.label("kontiki_version", "version"));
        if let Some(version) = running.or(state.report.value("version"))
            && OLD_VERSIONS.iter().any(|old| version.starts_with(old))
        {
            return Err(Error::OldMember(state.host.name.clone(), version.into()));
        }
    }
    Ok(())
}
