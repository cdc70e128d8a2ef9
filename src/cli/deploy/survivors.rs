//! The check of `--recover` that no other survivor and no backup has writes which the named member lacks.

use super::error::Error;
use super::inventory::Host;
use super::report::Report;
use super::steps::Deployment;
use super::survey::State;
use crate::terminal::output::say;

/// End of a shard's log.
struct LogEnd {
    index: u64,
    /// Highest index that the member knows to be committed.
    commit: u64,
    /// Term of the last entry. Older programs print neither this nor the revision.
    term: Option<u64>,
    revision: Option<u64>,
}

impl Deployment<'_> {
    /// Saves the data of `chosen` as the backup to stage, unless a newer source exists. All survivors must be stopped.
    pub(super) fn save_survivor(&self, chosen: &Host, states: &[State]) -> Result<(), Error> {
        let own = self.read_logs(chosen)?;
        for State { host, facts, .. } in states {
            if facts.has_data && !host.retired && host.name != chosen.name {
                let other = self
                    .read_logs(host)
                    .map_err(|error| Error::Uncompared(host.name.clone(), error.into()))?;
                compare_logs(&own, &other, &host.name)?;
            }
        }
        let saved = Report(self.ssh(chosen).run("back_up_data")?);
        for State { host, .. } in states
            .iter()
            .filter(|state| state.facts.is_installed || !state.host.retired)
        {
            for backup in [
                self.newest_snapshot(host, &saved),
                self.archive_end(host, &saved),
            ] {
                match backup {
                    Ok(None) => {}
                    Ok(Some((path, revisions))) => {
                        let place = format!("{path} on {}", host.name);
                        if compare_backup(&own, &revisions, &place)? {
                            say!(
                                "      Warning: {place} may have writes that {} lacks",
                                chosen.name
                            );
                        }
                    }
                    // The loss may have taken the archive's server too.
                    Err(Error::Script(_, _, reason)) => {
                        say!(
                            "      Warning: a backup on {} cannot be read, and may be newer: {reason}",
                            host.name
                        );
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    fn read_logs(&self, host: &Host) -> Result<Vec<LogEnd>, Error> {
        let ends = log_ends(&Report(self.ssh(host).run("verify $state/data")?));
        for LogEnd {
            index,
            commit,
            term,
            ..
        } in &ends
        {
            let term = term.map_or("unknown".into(), |term| term.to_string());
            say!(
                "      {}: last term {term}, last index {index}, at least {commit} committed",
                host.name
            );
        }
        match ends.is_empty() {
            true => Err(Error::NoLog(host.name.clone())),
            false => Ok(ends),
        }
    }

    /// Returns the path of a host's last scheduled backup and the revision of each shard, unless its history differs.
    fn newest_snapshot(
        &self,
        host: &Host,
        saved: &Report,
    ) -> Result<Option<(String, Vec<u64>)>, Error> {
        let report = Report(self.ssh(host).run("newest_snapshot")?);
        let histories = report.value("history").zip(saved.value("history"));
        let path = report
            .value("path")
            .filter(|_| histories.is_none_or(|(a, b)| a == b));
        Ok(path.map(|path| (path.into(), report.numbers::<1>("\"Revision\"").concat())))
    }

    /// Returns the archive of a host's continuous backup, and the last revision of each shard.
    fn archive_end(
        &self,
        host: &Host,
        saved: &Report,
    ) -> Result<Option<(String, Vec<u64>)>, Error> {
        let (Some(follower), Some(identity)) = (self.inventory.follower_on(host), saved.identity())
        else {
            return Ok(None);
        };
        let listing = self.ssh(host).run(&follower.list_call(self.inventory))?;
        Ok(Some((
            follower.archive.clone(),
            last_revisions(&listing, &identity.cluster),
        )))
    }
}

/// Parses the output of `kontiki verify`.
fn log_ends(report: &Report) -> Vec<LogEnd> {
    let mut entries = report.numbers("last entry").into_iter();
    // The line `log` ends with the member's current term, which says nothing about its entries.
    let end = |[index, commit, _]: [u64; 3]| {
        let (term, revision) = entries
            .next()
            .map(|[term, revision, _]| (term, revision))
            .unzip();
        LogEnd {
            index,
            commit,
            term,
            revision,
        }
    };
    report.numbers("log").into_iter().map(end).collect()
}

/// Parses the output of `kontiki restore --list`. Returns nothing if the last timeline is of another cluster.
fn last_revisions(listing: &str, cluster: &str) -> Vec<u64> {
    let timeline = Report(
        listing
            .rsplit("timeline ")
            .next()
            .unwrap_or_default()
            .into(),
    );
    let id = |text| u64::from_str_radix(text, 16).ok();
    if timeline.0.split_whitespace().nth(2).and_then(id) != id(cluster) {
        return Vec::new();
    }
    let ranges = (0..).map_while(|shard| timeline.numbers(&format!("  shard {shard}:")).pop());
    ranges.map(|[_, last]| last).collect()
}

/// Fails if the survivor `name` may have a committed entry that `own` lacks.
fn compare_logs(own: &[LogEnd], other: &[LogEnd], name: &str) -> Result<(), Error> {
    let lacks = |a: &[LogEnd], b: &[LogEnd]| a.iter().zip(b).any(|(a, b)| a.may_lack(b));
    match (lacks(own, other), lacks(other, own)) {
        (false, _) => Ok(()),
        (true, false) => Err(Error::NewerLog(name.into())),
        (true, true) if own.iter().any(|end| end.term.is_none()) => {
            Err(Error::NoTerms(name.into()))
        }
        (true, true) => Err(Error::NewerShard(name.into())),
    }
}

/// Fails if a backup is newer than `own`. Returns whether it may be: a later leader may have replaced uncommitted entries.
fn compare_backup(own: &[LogEnd], revisions: &[u64], place: &str) -> Result<bool, Error> {
    let mut may_be_newer = false;
    for (end, &saved) in own.iter().zip(revisions) {
        may_be_newer |= match end.revision {
            Some(last) if saved > last => {
                return Err(Error::NewerBackup(place.into(), saved, last));
            }
            // An entry raises the revision by one at most.
            Some(last) => saved + end.index > last + end.commit,
            None => true,
        };
    }
    Ok(may_be_newer)
}

impl LogEnd {
    /// Returns whether `other` may have a committed entry that this log lacks. Orders logs as an election does.
    fn may_lack(&self, other: &LogEnd) -> bool {
        let terms = self.term.zip(other.term);
        let is_older = terms.is_none_or(|(own, others)| (own, self.index) < (others, other.index));
        other.commit > self.index || other.index > self.commit && is_older
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the last term, last index and commit index of each shard. Term 0 stands for an older program.
    fn logs(shards: &[[u64; 3]]) -> Vec<LogEnd> {
        let mut text = String::new();
        for [term, index, commit] in shards {
            text +=
                &format!("log         up to index {index}, at least {commit} committed, term 9\n");
            if *term > 0 {
                text +=
                    &format!("last entry  term {term}, revision {index}, keyspace of 1 bytes\n");
            }
        }
        log_ends(&Report(text))
    }

    /// Goal: the longer log of a replaced leader loses, and logs without an order are rejected in both directions.
    #[test]
    fn last_term_and_index_decide() {
        let check = |a: &[[u64; 3]], b: &[[u64; 3]], expected: [&str; 2]| {
            for ((own, other), expected) in [(a, b), (b, a)].into_iter().zip(expected) {
                let outcome = format!("{:?}", compare_logs(&logs(own), &logs(other), "b"));
                assert!(outcome.contains(expected), "{own:?} {other:?}: {outcome}");
            }
        };
        check(&[[2, 90, 8]], &[[3, 19, 18]], ["NewerLog", "Ok"]);
        check(&[[2, 9, 8]], &[[3, 9, 8]], ["NewerLog", "Ok"]);
        check(&[[2, 8, 8]], &[[2, 9, 7]], ["NewerLog", "Ok"]);
        check(&[[3, 6, 5]], &[[2, 9, 9]], ["NewerLog", "Ok"]);
        check(&[[2, 9, 7]], &[[2, 9, 9]], ["Ok"; 2]);
        check(
            &[[2, 9, 9], [2, 5, 4]],
            &[[2, 8, 8], [2, 6, 5]],
            ["NewerShard"; 2],
        );
        check(&[[0, 8, 8]], &[[0, 9, 8]], ["NewerLog", "Ok"]);
        check(&[[0, 90, 8]], &[[0, 19, 18]], ["NoTerms"; 2]);
    }

    /// Goal: a backup beyond the log is rejected, and one within its uncommitted end is named.
    #[test]
    fn backups_are_compared() {
        let own = logs(&[[2, 5, 5], [2, 90, 8]]);
        let outcomes = [8, 9, 90, 91].map(|saved| compare_backup(&own, &[5, saved], "").ok());
        assert_eq!(outcomes, [Some(false), Some(true), Some(true), None]);
    }

    /// Goal: only the last range of each shard counts, and only in a last timeline of this cluster.
    #[test]
    fn listing_is_parsed() {
        let listing = "timeline 1, cluster b\n  shard 0: revisions 1 to 99, times T to T\ntimeline 2, cluster a\n  \
            shard 0: revisions 1 to 3, times T to T\n  shard 0: revisions 5 to 7, times T to T\n  \
            shard 1: revisions 1 to 2, times T to T\n";
        assert_eq!(last_revisions(listing, "0a"), [7, 2]);
        assert!(last_revisions(listing, "b").is_empty());
    }
}
