//! The output of Kontiki's own commands on a host. No I/O.
//!
//! It is JSON, unless the host's package is 0.2.0 or older. Only the text of those releases is parsed, so the text of
//! this version may change freely. Invalid output has no shards, which each caller rejects.

use kontiki_node::server::{self, LastEntry, ShardReport};
use serde::de::DeserializeOwned;

use super::report::Report;
use crate::backup::archive::listing::Listing;

/// Parses the output of `kontiki verify`.
pub(super) fn shards(output: &Report) -> Vec<ShardReport> {
    match objects::<server::Report>(output).next() {
        Some(report) => report.shards,
        None => shards_in_text(output),
    }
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
        return archive_revisions_in_text(output, may_be_own);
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

fn shards_in_text(output: &Report) -> Vec<ShardReport> {
    let shard = |text: &str| {
        let lines = Report(text.into());
        let [last_index, commit_index, _] = numbers(&lines, "log")?;
        // Releases before 0.2.0 lack this line.
        let last_entry =
            numbers(&lines, "last entry").map(|[term, last, committed, bytes]| LastEntry {
                term,
                revision: last.cast_signed(),
                committed_revision: committed.cast_signed(),
                keyspace_bytes: bytes,
            });
        let checkpoint_bytes = numbers(&lines, "checkpoint").map(|[_, _, _, bytes]| bytes);
        Some(ShardReport {
            last_index,
            commit_index,
            checkpoint_bytes,
            last_entry,
        })
    };
    output.0.split("\nshard ").filter_map(shard).collect()
}

fn archive_revisions_in_text(
    output: &Report,
    may_be_own: impl Fn(&str) -> bool,
) -> Option<Vec<i64>> {
    let timeline = output.0.rsplit("\ntimeline ").find(|timeline| {
        let rest = timeline.split(", cluster ").nth(1).unwrap_or_default();
        rest.lines().next().is_none_or(&may_be_own)
    });
    let timeline = Report(timeline?.into());
    let ranges = (0..).map_while(|shard| numbers(&timeline, &format!("  shard {shard}:")));
    Some(ranges.map(|[_, last]| last.cast_signed()).collect())
}

/// Returns the numbers in the last line with this heading, unless it has more or fewer.
fn numbers<const COUNT: usize>(output: &Report, heading: &str) -> Option<[u64; COUNT]> {
    let words = output.values(heading).last()?.split([' ', ',']);
    Vec::from_iter(words.filter_map(|word| word.parse::<u64>().ok()))
        .try_into()
        .ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Goal: JSON and the text of older releases give the same shards.
    #[test]
    fn shards_are_parsed() {
        let text = "shard       0 \ncheckpoint  none\nlog         up to index 9, at least 8 committed, term 3\n\
            last entry  term 2, revision 7, at least 6 committed, keyspace of 50 bytes\nnothing is lost\n\
            shard       1 a/\ncheckpoint  index 1, revision 1, compacted up to 0, 99 bytes\n\
            log         up to index 5, at least 4 committed, term 3\n";
        let json = json!({"text": "", "is_damaged": false, "shards": [
            {"last_index": 9, "commit_index": 8,
             "last_entry": {"term": 2, "revision": 7, "committed_revision": 6, "keyspace_bytes": 50}},
            {"last_index": 5, "commit_index": 4, "checkpoint_bytes": 99},
        ]});
        let parsed = shards(&Report(format!("Welcome\n{json}\n")));
        assert_eq!((parsed.len(), parsed), (2, shards(&Report(text.into()))));
        assert_eq!(shards(&Report("{}".into())), []);
    }

    /// Goal: only the last range of each shard counts, and only in the last timeline of this cluster.
    #[test]
    fn listing_is_parsed() {
        let text = "timeline 1, cluster b\n  shard 0: revisions 1 to 99, times T to T\ntimeline 2, cluster a\n  \
            shard 0: revisions 1 to 3, times T to T\n  shard 0: revisions 5 to 7, times T to T\n  \
            shard 1: revisions 1 to 2, times T to T\n";
        let to = |last: i64| json!({"revisions": [1, last], "times": ["T", "T"]});
        let json = json!({"faults": [], "timelines": [
            {"id": 1, "cluster": "b", "snapshots": [], "faults": [], "shards": [[to(99)]]},
            {"id": 2, "cluster": "a", "snapshots": [], "faults": [], "shards": [[to(3), to(7)], [to(2)]]},
        ]});
        for listing in &[text.into(), json.to_string()].map(Report) {
            assert_eq!(archive_revisions(listing, Some("0a")), Some(vec![7, 2]));
            assert_eq!(archive_revisions(listing, None), Some(vec![7, 2]));
            assert_eq!(archive_revisions(listing, Some("b")), Some(vec![99]));
            assert_eq!(archive_revisions(listing, Some("c")), None);
        }
        assert_eq!(
            archive_revisions(&Report("{}".into()), Some("a")),
            Some(vec![])
        );
    }
}
