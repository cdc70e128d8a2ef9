//! Command line of `kontiki restore`. Pure, like the rest of the configuration.

use std::path::PathBuf;

use kontiki_engine::base::url::Url;

use super::Founding;
use super::error::ConfigError;
use super::founding::{InitialMembers, founding};
use super::given::{Given, Place};

/// The word on the command line.
pub const RESTORE: &str = "restore";
/// Highest value of `--bump-revision`: revisions stay far below the end of their range.
const BUMP_MAX: u64 = 1 << 60;

/// Text of `--help`.
const USAGE: &str = "\
Usage:
  kontiki restore FILE --data-dir DIRECTORY [flags]
    Make the data directory of a new member from a snapshot: one that `etcdctl snapshot save` has saved from kontiki
    or etcd, or a copy of member/snap/db of an etcd that was stopped. For a cluster of several members, run it once for
    each of them, with the same file. The flags are those of `etcdutl snapshot restore`.
FILE may also be a directory that `kontiki backup` has made, with all shards of a cluster.

  --data-dir ''
    New directory of the data; empty: <name>.kontiki.
  --wal-dir ''
    New directory of the log, for another disk; empty: inside --data-dir.
  --name 'default'
    Name of the member.
  --initial-cluster ''
    All members of the new cluster: name=url,... Empty: this member alone.
  --initial-cluster-token 'etcd-cluster'
    Part of all ids, to tell clusters with equal URLs apart.
  --initial-advertise-peer-urls 'http://localhost:2380'
    URLs of this member for the others, comma-separated.
  --skip-hash-check
    Accept a file without the digest at its end, or with a wrong one. Needed for a copy of member/snap/db.
  --bump-revision '0'
    Raise the revision by this much, so that clients which had seen later revisions than the snapshot's never see one
    again with other content. Needs --mark-compacted.
  --mark-compacted
    Compact everything before the raised revision, so that watches and cached lists begin anew.
";

/// Request of a command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreInvocation {
    /// Print this text.
    Print(&'static str),
    /// Restore a snapshot.
    Run(Box<RestoreCommand>),
}

/// Snapshot, and the member that begins with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreCommand {
    /// The snapshot.
    pub file: PathBuf,
    /// Directory of the data.
    pub data_dir: PathBuf,
    /// Directory of the log; `None`: inside `data_dir`.
    pub wal_dir: Option<PathBuf>,
    /// Name of the member.
    pub name: String,
    /// The new cluster.
    pub founding: Founding,
    /// Whether the digest at the end of the file counts.
    pub checks_digest: bool,
    /// Difference to the revision of the snapshot. If it is not zero, everything before is compacted.
    pub bump_revision: i64,
}

/// Values of the flags as typed.
struct Flags {
    file: Option<String>,
    data_dir: String,
    wal_dir: String,
    name: String,
    cluster: String,
    token: String,
    peer_urls: String,
    skips_digest: bool,
    bump: String,
    marks_compacted: bool,
}

/// Parses the words after `restore`.
///
/// # Errors
/// Unknown flags, a missing file, and values that do not fit together.
pub fn parse_restore(words: &[String]) -> Result<RestoreInvocation, ConfigError> {
    let mut flags = Flags {
        file: None,
        data_dir: String::new(),
        wal_dir: String::new(),
        name: "default".to_owned(),
        cluster: String::new(),
        token: "etcd-cluster".to_owned(),
        peer_urls: "http://localhost:2380".to_owned(),
        skips_digest: false,
        bump: "0".to_owned(),
        marks_compacted: false,
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            if flags.file.replace(word.clone()).is_some() {
                return Err(ConfigError::StrayText { text: word.clone() });
            }
            continue;
        };
        let (name, given) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        let (name, value) = match name {
            "h" | "help" => return Ok(RestoreInvocation::Print(USAGE)),
            "skip-hash-check" => {
                flags.skips_digest = switch("skip-hash-check", given)?;
                continue;
            }
            "mark-compacted" => {
                flags.marks_compacted = switch("mark-compacted", given)?;
                continue;
            }
            "data-dir" => ("data-dir", &mut flags.data_dir),
            "wal-dir" => ("wal-dir", &mut flags.wal_dir),
            "name" => ("name", &mut flags.name),
            "initial-cluster" => ("initial-cluster", &mut flags.cluster),
            "initial-cluster-token" => ("initial-cluster-token", &mut flags.token),
            "initial-advertise-peer-urls" => ("initial-advertise-peer-urls", &mut flags.peer_urls),
            "bump-revision" => ("bump-revision", &mut flags.bump),
            _ => {
                let name = name.to_owned();
                return Err(ConfigError::UnknownFlag { name });
            }
        };
        let given = given.or_else(|| words.next().cloned());
        *value = given.ok_or(ConfigError::MissingValue { name })?;
    }
    flags.settle().map(Box::new).map(RestoreInvocation::Run)
}

/// Returns the value of a flag that needs none.
fn switch(name: &'static str, given: Option<String>) -> Result<bool, ConfigError> {
    match given.as_deref() {
        None | Some("true") => Ok(true),
        Some("false") => Ok(false),
        Some(text) => Err(ConfigError::NotAChoice {
            given: Given::flag(name, text),
            choices: "true, false",
        }),
    }
}

impl Flags {
    fn settle(self) -> Result<RestoreCommand, ConfigError> {
        let file = self.file.ok_or(ConfigError::NoSnapshot)?;
        let bump = Given::flag("bump-revision", self.bump);
        let bump_revision = bump.text.parse::<u64>().ok();
        let bump_revision = bump_revision.filter(|bump| *bump <= BUMP_MAX);
        let Some(bump_revision) = bump_revision else {
            return Err(ConfigError::OutOfRange {
                given: bump,
                bounds: format!("0 to {BUMP_MAX}"),
            });
        };
        if (bump_revision > 0) != self.marks_compacted {
            return Err(ConfigError::BumpWithoutCompaction);
        }
        let mut advertised = Vec::new();
        for url in self.peer_urls.split(',') {
            advertised.push(Url::parse(url).map_err(|fault| ConfigError::Url {
                place: Place::Flag("initial-advertise-peer-urls"),
                url: url.to_owned(),
                fault,
            })?);
        }
        advertised.sort();
        let initial = InitialMembers {
            text: self.cluster,
            place: Place::Flag("initial-cluster"),
            allows_unnamed: false,
        };
        let founding = founding(&initial, &self.name, &advertised, &self.token)?;
        let data_dir = match self.data_dir.as_str() {
            "" => format!("{}.kontiki", self.name),
            _ => self.data_dir,
        };
        Ok(RestoreCommand {
            file: PathBuf::from(file),
            data_dir: PathBuf::from(data_dir),
            wal_dir: (!self.wal_dir.is_empty()).then(|| PathBuf::from(self.wal_dir)),
            name: self.name,
            founding,
            checks_digest: !self.skips_digest,
            bump_revision: bump_revision.cast_signed(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<RestoreInvocation, ConfigError> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse_restore(&words)
    }

    /// Goal: the flags of etcdutl, with its defaults.
    #[test]
    fn flags() {
        let Ok(RestoreInvocation::Run(alone)) = parse("snapshot.db") else {
            panic!("refused");
        };
        assert_eq!(alone.file, PathBuf::from("snapshot.db"));
        assert_eq!(alone.data_dir, PathBuf::from("default.kontiki"));
        assert_eq!((alone.founding.members.len(), alone.bump_revision), (1, 0));
        assert!(alone.checks_digest && alone.wal_dir.is_none());
        let line = "--data-dir d --name=b --initial-cluster a=http://x:1,b=http://x:2 f --wal-dir w \
                    --initial-advertise-peer-urls http://x:2 --skip-hash-check --bump-revision 7 --mark-compacted";
        let Ok(RestoreInvocation::Run(one)) = parse(line) else {
            panic!("refused: {:?}", parse(line));
        };
        assert_eq!((one.founding.members.len(), one.bump_revision), (2, 7));
        assert_eq!((one.name.as_str(), one.checks_digest), ("b", false));
        assert_eq!(one.wal_dir, Some(PathBuf::from("w")));
        assert!(matches!(parse("-h"), Ok(RestoreInvocation::Print(_))));
    }

    /// Goal: a refusal names the wrong word.
    #[test]
    fn refused() {
        let check = |line: &str, message: &str| {
            let refused = parse(line).expect_err(line).to_string();
            assert!(refused.contains(message), "{line}: {refused}");
        };
        check("", "snapshot");
        check("a b", "\"b\" is not a valid flag");
        check("a --datadir x", "not defined: -datadir");
        check("a --name", "needs an argument: -name");
        check("a --bump-revision 5", "--mark-compacted");
        check("a --mark-compacted", "--bump-revision");
        check("a --bump-revision x", "out of range");
        check(
            "a --name b --initial-cluster a=http://x:1",
            "couldn't find local name",
        );
        check(
            "a --initial-advertise-peer-urls x",
            "--initial-advertise-peer-urls",
        );
    }
}
