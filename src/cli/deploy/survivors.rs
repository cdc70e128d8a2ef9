//! The check of `--recover` that no other survivor and no backup has writes which the named member lacks.

use std::cmp::Reverse;

use super::error::Error;
use super::inventory::Host;
use super::report::Report;
use super::ssh::quote;
use super::steps::Deployment;
use super::survey::State;
use crate::terminal::output::say;

/// End of a shard's log.
struct LogEnd {
    index: u64,
    /// Highest index that the member knows to be committed.
    commit: u64,
    /// Term of the last entry. Older programs print neither this nor the revisions.
    term: Option<u64>,
    /// Revisions at `index` and at `commit`.
    revisions: Option<(u64, u64)>,
}

/// Backup that may have the survivor's history.
struct FoundBackup {
    place: String,
    /// Last revision of each shard.
    revisions: Result<Vec<u64>, Doubt>,
    error: fn(String, Doubt) -> Error,
}

/// Reason why a backup may have writes that the survivor lacks.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Doubt {
    #[error("has revision {0}, and the survivor only {1}; use the backup with --restore")]
    Newer(u64, u64),
    #[error(
        "has revision {0}, but the survivor's writes after revision {1} may be uncommitted and differ from it; use the backup with --restore"
    )]
    Uncommitted(u64, u64),
    #[error(
        "cannot be compared, because the inventory's package is too old; use the package of this version"
    )]
    OldPackage,
    #[error("cannot be read, and may be newer than the survivor: {0}")]
    Unreadable(String),
}

impl Deployment<'_> {
    /// Saves the data of `chosen` as the backup to stage, unless a source may be newer. All survivors must be stopped.
    pub(super) fn save_survivor(&self, chosen: &Host, states: &[State]) -> Result<(), Error> {
        let own = self.read_logs(chosen)?;
        for State { host, facts, .. } in states {
            if facts.has_data && !facts.is_abandoned && !host.retired && host.name != chosen.name {
                let other = self
                    .read_logs(host)
                    .map_err(|error| Error::Uncompared(host.name.clone(), error.into()))?;
                compare_logs(&own, &other, &host.name)?;
            }
        }
        let saved = Report(self.ssh(chosen).run("back_up_data")?);
        let mut backups = Vec::new();
        for State { host, .. } in states
            .iter()
            .filter(|state| state.facts.is_installed || !state.host.retired)
        {
            backups.extend(self.read_snapshot(host, &saved)?);
            backups.extend(self.read_archive(host, &saved)?);
        }
        compare_backups(&own, backups)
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

    /// Reads a host's last scheduled backup, except those that are known to have another history.
    fn read_snapshot(&self, host: &Host, saved: &Report) -> Result<Option<FoundBackup>, Error> {
        let history = quote(saved.value("history").unwrap_or_default());
        let found = Report(self.ssh(host).run(&format!("newest_snapshot {history}"))?);
        let Some(path) = found.value("path") else {
            return Ok(None);
        };
        let status = self.read_backup(host, &format!("snapshot_status {}", quote(path)))?;
        Ok(Some(FoundBackup {
            place: format!("{path} on {}", host.name),
            revisions: status.map(|status| status.numbers::<1>("\"Revision\"").concat()),
            error: Error::NewerSnapshot,
        }))
    }

    /// Reads the continuous backup, if this host runs it.
    fn read_archive(&self, host: &Host, saved: &Report) -> Result<Option<FoundBackup>, Error> {
        let Some(follower) = self.inventory.follower_on(host) else {
            return Ok(None);
        };
        let cluster = saved.identity().map(|identity| identity.cluster);
        let listing = self.read_backup(host, &follower.list_call(self.inventory))?;
        let revisions = listing.map(|listing| last_revisions(&listing.0, cluster.as_deref()));
        Ok(revisions.transpose().map(|revisions| FoundBackup {
            place: format!("{} on {}", follower.archive, host.name),
            revisions,
            error: Error::NewerArchive,
        }))
    }

    /// Runs a call that reads a backup. The outer error is a failure of ssh.
    fn read_backup(&self, host: &Host, call: &str) -> Result<Result<Report, Doubt>, Error> {
        match self.ssh(host).run(call) {
            Err(Error::Script(_, _, reason)) => Ok(Err(Doubt::Unreadable(reason))),
            output => Ok(Ok(Report(output?))),
        }
    }
}

/// Parses the output of `kontiki verify`.
fn log_ends(report: &Report) -> Vec<LogEnd> {
    let mut entries = report.numbers("last entry").into_iter();
    // The line `log` ends with the member's current term, which says nothing about its entries.
    let end = |[index, commit, _]: [u64; 3]| {
        let (term, revisions) = entries
            .next()
            .map(|[term, last, committed, _]| (term, (last, committed)))
            .unzip();
        LogEnd {
            index,
            commit,
            term,
            revisions,
        }
    };
    report.numbers("log").into_iter().map(end).collect()
}

/// Returns the ends of the last timeline in the output of `kontiki restore --list`, except those of other clusters.
fn last_revisions(listing: &str, cluster: Option<&str>) -> Option<Vec<u64>> {
    let id = |text: &str| u64::from_str_radix(text, 16).ok();
    let may_be_own = |timeline: &&str| {
        let listed = timeline
            .split(", cluster ")
            .nth(1)
            .and_then(|rest| id(rest.lines().next()?));
        listed.zip(cluster.and_then(id)).is_none_or(|(a, b)| a == b)
    };
    let timeline = Report(listing.rsplit("\ntimeline ").find(may_be_own)?.into());
    let ranges = (0..).map_while(|shard| timeline.numbers(&format!("  shard {shard}:")).pop());
    Some(ranges.map(|[_, last]| last).collect())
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

/// Compares the newest backup first, because the operator restores the backup that the error names. An unreadable backup
/// may be the newest.
fn compare_backups(own: &[LogEnd], mut backups: Vec<FoundBackup>) -> Result<(), Error> {
    backups.sort_by_key(|backup| {
        let revisions = backup.revisions.as_ref().ok();
        revisions.map(|all| Reverse(all.iter().copied().fold(0, u64::saturating_add)))
    });
    backups.into_iter().try_for_each(|backup| {
        let outcome = backup.revisions.and_then(|all| compare_backup(own, &all));
        outcome.map_err(|doubt| (backup.error)(backup.place, doubt))
    })
}

/// Fails unless `own` has committed each revision of a backup. A later leader may have replaced uncommitted entries.
fn compare_backup(own: &[LogEnd], revisions: &[u64]) -> Result<(), Doubt> {
    if revisions.len() != own.len() {
        let (found, expected) = (revisions.len(), own.len());
        return Err(Doubt::Unreadable(format!(
            "found {found} shards instead of {expected}"
        )));
    }
    own.iter()
        .zip(revisions)
        .try_for_each(|(end, &saved)| match end.revisions {
            None => Err(Doubt::OldPackage),
            Some((last, _)) if saved > last => Err(Doubt::Newer(saved, last)),
            Some((_, committed)) if saved > committed => Err(Doubt::Uncommitted(saved, committed)),
            Some(_) => Ok(()),
        })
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
                text += &format!(
                    "last entry  term {term}, revision {index}, at least {commit} committed, keyspace of 1 bytes\n"
                );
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

    /// Goal: a backup passes only if each shard is known to have committed its revision.
    #[test]
    fn backups_are_compared() {
        let own = logs(&[[2, 5, 5], [2, 90, 8]]);
        let check = |own: &[LogEnd], saved: &[u64], expected| {
            let outcome = format!("{:?}", compare_backup(own, saved));
            assert!(outcome.contains(expected), "{saved:?}: {outcome}");
        };
        check(&own, &[5, 8], "Ok");
        check(&own, &[5, 9], "Uncommitted");
        check(&own, &[5, 90], "Uncommitted");
        check(&own, &[5, 91], "Newer");
        check(&own, &[5], "Unreadable");
        check(&logs(&[[0, 5, 5]]), &[1], "OldPackage");
    }

    /// Goal: the error names an unreadable backup, or else the newest, in any order of the hosts.
    #[test]
    fn newest_backup_is_named() {
        let found = |revision: Option<u64>| FoundBackup {
            place: format!("{revision:?}"),
            revisions: revision
                .map(|last| vec![last])
                .ok_or(Doubt::Unreadable(String::new())),
            error: Error::NewerSnapshot,
        };
        for (revisions, expected) in [
            ([Some(6), Some(8), Some(7)], "Some(8)"),
            ([Some(6), None, Some(5)], "None"),
        ] {
            let outcome = compare_backups(&logs(&[[2, 5, 5]]), revisions.map(found).into());
            assert!(format!("{outcome:?}").contains(expected), "{outcome:?}");
        }
    }

    /// Goal: only the last range of each shard counts, and only in the last timeline of this cluster.
    #[test]
    fn listing_is_parsed() {
        let listing = "timeline 1, cluster b\n  shard 0: revisions 1 to 99, times T to T\ntimeline 2, cluster a\n  \
            shard 0: revisions 1 to 3, times T to T\n  shard 0: revisions 5 to 7, times T to T\n  \
            shard 1: revisions 1 to 2, times T to T\n";
        assert_eq!(last_revisions(listing, Some("0a")), Some(vec![7, 2]));
        assert_eq!(last_revisions(listing, None), Some(vec![7, 2]));
        assert_eq!(last_revisions(listing, Some("b")), Some(vec![99]));
        assert_eq!(last_revisions(listing, Some("c")), None);
        assert_eq!(last_revisions("", Some("a")), Some(vec![]));
    }
}
