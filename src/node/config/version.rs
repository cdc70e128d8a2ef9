//! Versions that the program reports.

pub use kontiki_etcd::api::version::SERVER as ETCD_VERSION;

/// Version of kontiki.
pub const KONTIKI_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Text of `--version`. Tools read the line with etcd's name.
#[must_use]
pub fn version() -> String {
    let commit = crate::commit::known().map(|commit| format!("Git SHA: {commit}\n"));
    format!(
        "kontiki {KONTIKI_VERSION}\netcd Version: {ETCD_VERSION}\nRust Version: {}\nOS/Arch: {}/{}\n{}",
        env!("CARGO_PKG_RUST_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH,
        commit.unwrap_or_default(),
    )
}
