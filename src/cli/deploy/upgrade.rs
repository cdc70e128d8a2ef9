//! Checks that the running members can serve together with those of this version. No I/O.

use kontiki_engine::base::FeatureLevel;

use super::error::Error;
use super::survey::State;

/// Lowest feature level of a cluster that may be upgraded one member at a time.
pub(super) const FEATURE_LEVEL_MIN: u64 = FeatureLevel::OLDEST.0 as u64;
/// Beginnings of the versions before 0.4.0. `check_version` in `host.sh` rejects their packages.
const OLD_VERSIONS: [&str; 3] = ["0.1.", "0.2.", "0.3."];

/// Fails if a running member is too old, or if its package is to change while the feature level is too low.
pub(super) fn check(states: &[State], package_digest: &str) -> Result<(), Error> {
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
    // A member that does not serve may lag behind its cluster's level.
    let mut serving = states.iter().filter(|state| state.facts.serves);
    serving.try_for_each(|state| match state.report.value("package") {
        Some(digest) if digest == package_digest => Ok(()),
        _ => check_level(state, states),
    })
}

fn check_level(state: &State, states: &[State]) -> Result<(), Error> {
    let pages = state.metrics.iter();
    let shards = pages.flat_map(|metrics| metrics.series("kontiki_feature_level"));
    let level = match shards.map(|(_, level)| level as u64).min() {
        Some(FEATURE_LEVEL_MIN..) => return Ok(()),
        Some(level) => level.to_string(),
        // With --listen-client-http-urls, the client port has no metrics.
        None if raises_level(state, states) => return Ok(()),
        None => "not readable".into(),
    };
    Err(Error::LowLevel(state.host.name.clone(), level))
}

/// Returns whether nothing holds the level back: all members serve, and no downgrade is enabled.
fn raises_level(state: &State, states: &[State]) -> bool {
    let status = state.status.as_ref();
    let downgrade = status.and_then(|status| status.downgrade_info.as_ref());
    let is_absent = |state: &State| state.facts.has_data && !state.facts.serves;
    downgrade.is_some_and(|downgrade| !downgrade.enabled) && !states.iter().any(is_absent)
}
