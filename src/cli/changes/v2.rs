//! Reads of the v2 API that find its *hidden* keys: those with a name that begins with `_`, which no listing shows.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_client::{Client, ClientError};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde_json::Value;

pub(crate) const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');
/// Events in the history of the v2 API.
const HISTORY_EVENTS_MAX: usize = 1_000;
/// Silence after the head of a response that ends the history. A past event follows the head at once.
const HISTORY_SILENCE_MAX: Duration = Duration::from_secs(1);

/// Returns the path of a key's URL.
pub(crate) fn target(path: &[u8]) -> String {
    format!("/v2/keys{}", percent_encode(path, ESCAPED))
}

/// Returns the hidden keys and directories that an etcd has ever had below `root`, which has no final slash.
/// Returns `None` if the source's history does not have all writes.
pub(crate) fn hidden_paths(
    source: &Client,
    root: &str,
) -> Result<Option<BTreeSet<String>>, ClientError> {
    let (mut paths, mut index) = (BTreeSet::new(), 1);
    for _ in 0..=HISTORY_EVENTS_MAX {
        // In etcd, a wait for a past event returns hidden keys too.
        let wait = format!(
            "{}/?wait=true&recursive=true&waitIndex={index}",
            target(root.as_bytes())
        );
        let (status, body) = source.get_until_silent(&wait, HISTORY_SILENCE_MAX)?;
        if status == 200 && body.is_empty() {
            // A paused source is silent too.
            source.form("GET", "/version", "")?;
            return Ok(Some(paths));
        }
        let node = &serde_json::from_str::<Value>(&body).unwrap_or_default()["node"];
        let (Some(key), Some(modified)) = (node["key"].as_str(), node["modifiedIndex"].as_u64())
        else {
            break;
        };
        let mut path = root.to_owned();
        let below = key.strip_prefix(root).unwrap_or_default();
        for name in below.split('/').skip(1) {
            path.extend(["/", name]);
            if name.starts_with('_') {
                paths.insert(path.clone());
            }
        }
        index = modified.saturating_add(1);
    }
    Ok(None)
}
