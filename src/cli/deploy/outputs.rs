//! The JSON output of Kontiki's own commands on a host. No I/O. Invalid output has no shards, which each caller rejects.

use kontiki_node::server::{self, LastEntry, ShardReport};
use serde::de::DeserializeOwned;

use super::report::Report;
use crate::backup::archive::listing::Listing;

/// End of the log of a shard that has lost nothing.
pub(super) struct LogEnd {
    pub(super) last_index: u64,
    pub(super) commit_index: u64,
    pub(super) last_entry: LastEntry,
}

/// Parses the output of `kontiki verify`. Returns no shards if any has lost data.
pub(super) fn shards(output: &Report) -> Vec<LogEnd> {
    let end = |shard: &ShardReport| {
        Some(LogEnd {
            last_index: shard.last_index,
            commit_index: shard.commit_index,
            last_entry: shard.last_entry?,
        })
    };
    let report = objects::<server::Report>(output).next();
    let ends = report.and_then(|report| report.shards.iter().map(end).collect());
    ends.unwrap_or_default()
}

/// Returns the revision of each shard in the output of `kontiki ctl snapshot status`.
pub(super) fn snapshot_revisions(output: &Report) -> Vec<i64> {
    let statuses = objects::<serde_json::Value>(output);
    statuses
        .filter_map(|status| status["revision"].as_i64())
        .collect()
}

/// Returns the last revision of each shard in the output of `kontiki restore --list`. Only the last timeline that may
/// be of `cluster` counts.
pub(super) fn archive_revisions(output: &Report, cluster: Option<&str>) -> Option<Vec<i64>> {
    let id = |text: &str| u64::from_str_radix(text, 16).ok();
    let may_be_own = |listed: &str| {
        id(listed)
            .zip(cluster.and_then(id))
            .is_none_or(|(a, b)| a == b)
    };
    let Some(Listing { timelines, .. }) = objects(output).next() else {
        return Some(Vec::new());
    };
    let timeline = timelines
        .iter()
        .rfind(|timeline| may_be_own(&timeline.cluster))?;
    let ends = timeline.shards.iter().map_while(|ranges| ranges.last());
    Some(ends.map(|range| range.revisions.1).collect())
}

/// Skips other lines, such as those of a login script.
fn objects<T: DeserializeOwned>(output: &Report) -> impl Iterator<Item = T> {
    output
        .0
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Goal: a greeting is skipped. Other output, and data with a damaged shard, have no shards.
    #[test]
    fn shards_are_parsed() {
        let intact = json!({"last_index": 9, "commit_index": 8,
            "last_entry": {"term": 2, "revision": 7, "committed_revision": 6, "keyspace_bytes": 50}});
        let damaged = json!({"last_index": 5, "commit_index": 4, "checkpoint_bytes": 99});
        let parse = |second| {
            let json = json!({"text": "", "is_damaged": false, "shards": [&intact, second]});
            shards(&Report(format!("Welcome\n{json}\n")))
        };
        let end = |end: &LogEnd| (end.last_index, end.commit_index, end.last_entry.term);
        assert_eq!(
            Vec::from_iter(parse(&intact).iter().map(end)),
            [(9, 8, 2); 2]
        );
        assert!(parse(&damaged).is_empty());
        assert!(shards(&Report("{}".into())).is_empty());
    }

    /// Goal: only the last range of each shard counts, and only in the last timeline of this cluster.
    #[test]
    fn listing_is_parsed() {
        let to = |last: i64| json!({"revisions": [1, last], "times": ["T", "T"]});
        let json = json!({"faults": [], "timelines": [
            {"id": 1, "cluster": "b", "snapshots": [], "faults": [], "shards": [[to(99)]]},
            {"id": 2, "cluster": "a", "snapshots": [], "faults": [], "shards": [[to(3), to(7)], [to(2)]]},
        ]});
        let listing = &Report(json.to_string());
        assert_eq!(archive_revisions(listing, Some("0a")), Some(vec![7, 2]));
        assert_eq!(archive_revisions(listing, None), Some(vec![7, 2]));
        assert_eq!(archive_revisions(listing, Some("b")), Some(vec![99]));
        assert_eq!(archive_revisions(listing, Some("c")), None);
        assert_eq!(
            archive_revisions(&Report("{}".into()), Some("a")),
            Some(vec![])
        );
    }
}
