//! The check of `--recover` that no other survivor and no backup has writes which the named member lacks.

use std::cmp::Reverse;

use kontiki_client::shell::quote;

use super::error::Error;
use super::inventory::Host;
use super::outputs::{self, LogEnd};
use super::report::Report;
use super::steps::Deployment;
use super::survey::State;
use crate::terminal::output::say;

/// Backup that may have the survivor's history.
struct FoundBackup {
    place: String,
    /// Last revision of each shard.
    revisions: Result<Vec<i64>, Doubt>,
    error: fn(String, Doubt) -> Error,
}

/// Reason why a backup may have writes that the survivor lacks.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Doubt {
    #[error("has revision {0}, and the survivor only {1}; use the backup with --restore")]
    Newer(i64, i64),
    #[error(
        "has revision {0}, but the survivor's writes after revision {1} may be uncommitted and differ from it; use the backup with --restore"
    )]
    Uncommitted(i64, i64),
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
        let ends = outputs::shards(&Report(self.ssh(host).run("verify $state/data")?));
        for end in &ends {
            say!(
                "      {}: last term {}, last index {}, at least {} committed",
                host.name,
                end.last_entry.term,
                end.last_index,
                end.commit_index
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
            revisions: status.map(|status| outputs::snapshot_revisions(&status)),
            error: Error::NewerSnapshot,
        }))
    }

    /// Reads the continuous backup, if this host runs it.
    fn read_archive(&self, host: &Host, saved: &Report) -> Result<Option<FoundBackup>, Error> {
        let Some(continuous) = self.inventory.continuous_backup_on(host) else {
            return Ok(None);
        };
        let cluster = saved.identity().map(|identity| identity.cluster);
        let listing = self.read_backup(host, &continuous.list_call(self.inventory))?;
        let revisions =
            listing.map(|listing| outputs::archive_revisions(&listing, cluster.as_deref()));
        Ok(revisions.transpose().map(|revisions| FoundBackup {
            place: format!("{} on {}", continuous.archive, host.name),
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

/// Fails if the survivor `name` may have a committed entry that `own` lacks.
fn compare_logs(own: &[LogEnd], other: &[LogEnd], name: &str) -> Result<(), Error> {
    let lacks = |a: &[LogEnd], b: &[LogEnd]| a.iter().zip(b).any(|(a, b)| may_lack(a, b));
    match (lacks(own, other), lacks(other, own)) {
        (false, _) => Ok(()),
        (true, false) => Err(Error::NewerLog(name.into())),
        (true, true) => Err(Error::NewerShard(name.into())),
    }
}

/// Compares the newest backup first, because the operator restores the backup that the error names. An unreadable backup
/// may be the newest.
fn compare_backups(own: &[LogEnd], mut backups: Vec<FoundBackup>) -> Result<(), Error> {
    backups.sort_by_key(|backup| {
        let revisions = backup.revisions.as_ref().ok();
        revisions.map(|all| Reverse(all.iter().copied().fold(0, i64::saturating_add)))
    });
    backups.into_iter().try_for_each(|backup| {
        let outcome = backup.revisions.and_then(|all| compare_backup(own, &all));
        outcome.map_err(|doubt| (backup.error)(backup.place, doubt))
    })
}

/// Fails unless `own` has committed each revision of a backup. A later leader may have replaced uncommitted entries.
fn compare_backup(own: &[LogEnd], revisions: &[i64]) -> Result<(), Doubt> {
    if revisions.len() != own.len() {
        let (found, expected) = (revisions.len(), own.len());
        return Err(Doubt::Unreadable(format!(
            "found {found} shards instead of {expected}"
        )));
    }
    own.iter()
        .zip(revisions)
        .try_for_each(|(end, &saved)| match end.last_entry {
            last if saved > last.revision => Err(Doubt::Newer(saved, last.revision)),
            last if saved > last.committed_revision => {
                Err(Doubt::Uncommitted(saved, last.committed_revision))
            }
            _ => Ok(()),
        })
}

/// Returns whether `other` may have a committed entry that `own` lacks. Orders logs as an election does.
fn may_lack(own: &LogEnd, other: &LogEnd) -> bool {
    let is_older =
        (own.last_entry.term, own.last_index) < (other.last_entry.term, other.last_index);
    other.commit_index > own.last_index || other.last_index > own.commit_index && is_older
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the last term, last index and commit index of each shard.
    fn logs(shards: &[[u64; 3]]) -> Vec<LogEnd> {
        let shard = |&[term, last_index, commit_index]: &[u64; 3]| LogEnd {
            last_index,
            commit_index,
            last_entry: kontiki_node::server::LastEntry {
                term,
                revision: last_index.cast_signed(),
                committed_revision: commit_index.cast_signed(),
                keyspace_bytes: 1,
                stored_bytes: None,
            },
        };
        shards.iter().map(shard).collect()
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
    }

    /// Goal: a backup passes only if each shard is known to have committed its revision.
    #[test]
    fn backups_are_compared() {
        let own = logs(&[[2, 5, 5], [2, 90, 8]]);
        let check = |own: &[LogEnd], saved: &[i64], expected| {
            let outcome = format!("{:?}", compare_backup(own, saved));
            assert!(outcome.contains(expected), "{saved:?}: {outcome}");
        };
        check(&own, &[5, 8], "Ok");
        check(&own, &[5, 9], "Uncommitted");
        check(&own, &[5, 90], "Uncommitted");
        check(&own, &[5, 91], "Newer");
        check(&own, &[5], "Unreadable");
    }

    /// Goal: the error names an unreadable backup, or else the newest, in any order of the hosts.
    #[test]
    fn newest_backup_is_named() {
        let found = |revision: Option<i64>| FoundBackup {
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
}
