//! `kontiki inspect` and `kontiki verify`: what the data of a stopped member holds, and whether all of it can be read.

use std::fmt::Write as _;

use kontiki_datadir::unreadable;
use serde::{Deserialize, Serialize};

use super::member::{Found, Member, OfflineError};
use crate::config::Config;

/// Findings about the data of a member. The fields are those of `--write-out json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Lines for an operator.
    pub text: String,
    /// Whether something is lost.
    pub is_damaged: bool,
    /// Shards in the order of their ids.
    pub shards: Vec<ShardReport>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardReport {
    pub last_index: u64,
    /// Highest index that the member knows to be committed.
    pub commit_index: u64,
    pub checkpoint_bytes: Option<u64>,
    /// `None` if something is lost.
    pub last_entry: Option<LastEntry>,
}

/// State after the last entry of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastEntry {
    pub term: u64,
    pub revision: i64,
    /// Highest revision that the member knows to be committed.
    pub committed_revision: i64,
    pub keyspace_bytes: u64,
    /// Size with packed values as they are stored. Releases before 0.5.0 lack it, and pack nothing.
    pub stored_bytes: Option<u64>,
}

/// Reads and checks everything in the directories of `config`, and changes nothing.
///
/// # Errors
/// [`OfflineError`]: nothing can be said about the data.
pub fn inspect(config: &Config) -> Result<Report, OfflineError> {
    let mut report = Report::default();
    for member in Member::open(config)? {
        let shard = inspect_shard(&member, &mut report.text)?;
        report.is_damaged |= shard.last_entry.is_none();
        report.shards.push(shard);
    }
    Ok(report)
}

fn inspect_shard(member: &Member, text: &mut String) -> Result<ShardReport, OfflineError> {
    let found = member.examine()?;
    let mut shard = ShardReport {
        last_index: found.last_index.0,
        commit_index: found.hard_state.commit.0,
        checkpoint_bytes: found.checkpoint.map(|(_, size_bytes)| size_bytes),
        last_entry: None,
    };
    text.push_str(&member.heading());
    describe(member, &found, text);
    if let Some(damage) = found.covered {
        let _ = writeln!(
            text,
            "damage      {damage}. No data is lost: the checkpoint covers that part"
        );
    }
    for (segment, pages) in &found.unreadable {
        let pages = unreadable::describe(&member.log.join(segment.file_name()), pages);
        let _ = writeln!(text, "damage      {pages}. Check the disk");
    }
    for file in found.unusable.iter().filter(|_| found.loss.is_none()) {
        let _ = writeln!(text, "damage      {file}. The log does not need this file");
    }
    if let Some(loss) = &found.loss {
        let _ = writeln!(text, "DAMAGE      {}", loss.what);
        let _ = writeln!(
            text,
            "            index {} is the first that may be lost, and {} the last known one. A member with peers is \
             rebuilt from them when it starts. For a single member, put back a copy of the damaged file, restore a \
             snapshot, or copy the intact data with: kontiki recover --salvage NEW_DIRECTORY. To delete everything from that \
             index on: kontiki recover --accept-cut",
            loss.first_lost, loss.last_known
        );
    } else if let (None, Some(intact)) = (&member.known.rebuild, found.state) {
        let (mut state, committed) = (intact.whole, intact.committed_revision);
        if let Some(revision) = state.keyspace_mut().find_corrupt_version() {
            let _ = writeln!(
                text,
                "DAMAGE      checksum mismatch in the value of revision {revision}; a read of it ends the member. Replace \
                 this member, or copy the newest values with: kontiki recover --salvage NEW_DIRECTORY"
            );
            return Ok(shard);
        }
        let stored_bytes = state.keyspace_mut().stored_bytes();
        let last = shard.last_entry.insert(LastEntry {
            term: state.position().term.0,
            revision: state.committed_revision(),
            committed_revision: committed,
            keyspace_bytes: state.keyspace_mut().size_bytes(),
            stored_bytes: Some(stored_bytes),
        });
        let _ = writeln!(
            text,
            "last entry  term {}, revision {}, at least {committed} committed, keyspace of {} bytes, stored in {stored_bytes}\nnothing is lost",
            last.term, last.revision, last.keyspace_bytes
        );
    }
    Ok(shard)
}

fn describe(member: &Member, found: &Found, text: &mut String) {
    let identity = &member.identity;
    let _ = writeln!(
        text,
        "member      {} ({}) of cluster {}, created by version {}",
        identity.member, identity.name, identity.cluster, identity.created_by
    );
    match &found.checkpoint {
        Some((mark, size_bytes)) => {
            let _ = writeln!(
                text,
                "checkpoint  index {}, revision {}, compacted up to {}, {size_bytes} bytes",
                mark.index, mark.revision, mark.floor
            );
        }
        None => text.push_str("checkpoint  none\n"),
    }
    let state = found.hard_state;
    let _ = writeln!(
        text,
        "log         up to index {}, at least {} committed, term {}",
        found.last_index, state.commit, state.term
    );
    if member.known.rebuild.is_some() {
        text.push_str("DAMAGE      found at an earlier start. The other members rebuild this one when it starts\n");
    }
}
