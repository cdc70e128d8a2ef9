//! Versions that this server reports. Clients choose their behaviour by them.

/// Version of the API, in `--version`, Status and `/version`.
pub const SERVER: &str = "3.7.5";
/// Version of the storage, in the messages of a snapshot. The file itself names no version.
pub const STORAGE: &str = "3.7.0";

/// Returns the version that all members have agreed on.
pub fn cluster(is_downgraded: bool) -> &'static str {
    if is_downgraded { "3.6.0" } else { "3.7.0" }
}
