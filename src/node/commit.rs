//! Commit that the program was built from. `main` sets it, so that a new commit recompiles no library.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit. An empty text means that it is unknown.
pub fn set(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

pub(crate) fn known() -> Option<&'static str> {
    COMMIT.get().copied().filter(|commit| !commit.is_empty())
}
