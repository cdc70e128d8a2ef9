//! Keys and ranges of keys on a command line.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use clap::Args;

/// Lowest key. As the end of a range it means that there is no end.
pub(crate) const ZERO: Bytes = Bytes::from_static(b"\0");

#[derive(Args)]
pub(crate) struct Keys {
    /// Key, or first key of a range
    pub(crate) key: OsString,
    /// First key after the range
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    pub(crate) range_end: Option<OsString>,
    /// All keys that begin with the key
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,
    /// All keys from the key on
    #[arg(long)]
    from_key: bool,
}

impl Keys {
    /// Returns the key and the end of the range, as requests have them.
    pub(crate) fn range(&self) -> (Bytes, Bytes) {
        let key = bytes(&self.key);
        if self.prefix || self.from_key && key.is_empty() {
            prefix_range(&key)
        } else if self.from_key {
            (key, ZERO)
        } else {
            (
                key,
                self.range_end.as_deref().map(bytes).unwrap_or_default(),
            )
        }
    }
}

pub(crate) fn bytes(word: &OsStr) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}

/// Returns the range of all keys that begin with `prefix`.
pub(crate) fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let key = if prefix.is_empty() {
        ZERO
    } else {
        Bytes::copy_from_slice(prefix)
    };
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
    (
        key,
        last.map_or(ZERO, |last| {
            [&prefix[..last], &[prefix[last] + 1]].concat().into()
        }),
    )
}

/// Returns the lowest key above `key`.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
