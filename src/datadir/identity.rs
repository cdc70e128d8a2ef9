//! The identity file: cluster, member and incarnation of a data directory.
//!
//! Written when a new member starts for the first time. It also names the first members of the cluster: a start
//! with an empty log must begin with these, even if the flags have changed. A copied directory has the same incarnation
//! and an emptied one gets a new one, so the peers notice both. Later only its format changes: see [`IdentityFiles`].
//!
//! Two lines of text: a JSON object, and the CRC-32C of that line.

mod raise;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use kontiki_engine::base::limits::PAGE_SIZE_BYTES;
use kontiki_engine::base::{ClusterId, Feature, FeatureLevel, Incarnation, MemberId};
use kontiki_engine::shard::Prefixes;
use kontiki_engine::wal::SegmentHeader;
use serde::{Deserialize, Serialize};

pub use self::raise::IdentityFiles;
use super::checked::{self, CheckedError};
use super::directory::{DataDirectory, DirectoryError, failed, may_exist, read_file, replace_file};
use super::marks::Mark;
use super::survey::segment_files;
pub use kontiki_runtime::io::random::{random_u64, random_u128};

pub const FILE: &str = "identity";
/// Second file with the identity, beside the first.
pub const COPY: &str = "identity.copy";

/// Newest format that this version reads. Format 1 had no first members.
const FORMAT_VERSION: u32 = 8;
/// Format of a directory that may hold the entry which begins feature level 14.
const FORMAT_WITH_FORWARDED_DIFFERENCES: u32 = 8;
/// Format of a directory that may hold data of feature level 13. Older versions would take that data for corruption.
const FORMAT_WITH_DIFFERENCES: u32 = 7;
// A new level needs a format of its own.
const _: () = assert!(FeatureLevel::NEWEST.0 == Feature::ForwardedDifferences.level().0);
/// Format of a directory that began with values above the size of an entry. Older versions would delete its checkpoint.
const FORMAT_WITH_LARGE_VALUES: u32 = 6;
/// Format of a member of a restored cluster. Older versions would connect to members from before the restore.
const FORMAT_OF_RESTORED_CLUSTERS: u32 = 5;
/// Format of a member with prefix shards, which older versions would overlook.
const FORMAT_WITH_PREFIXES: u32 = 4;
/// Format of a first member of its cluster.
const FORMAT_OF_FIRST_MEMBERS: u32 = 2;
/// Format of a member that joined. The fields are the same, but a version that knows format 2 only must refuse the
/// directory: it would begin a log of its own in it.
const FORMAT_OF_JOINED_MEMBERS: u32 = 3;

/// Identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of the member.
    pub member: MemberId,
    /// Incarnation of the directory.
    pub incarnation: Incarnation,
    /// Name of the member at its first start.
    pub name: String,
    /// Version of the program that made the directory.
    pub created_by: String,
    /// First members of the cluster, sorted by id. A member that joined later is not among them. Empty in format 1, which
    /// is of single members.
    pub first_members: Vec<FirstMember>,
    /// Prefixes of the shards.
    pub prefixes: Prefixes,
    /// See [`HistoryId::restored_from`](kontiki_engine::base::HistoryId::restored_from).
    pub restored_from: u64,
    /// Whether the first checkpoint has values above the size of an entry. A later format does not record it.
    pub has_large_values: bool,
    /// Highest feature level that the data of any shard may have; at least [`FeatureLevel::OLDEST`].
    pub level: FeatureLevel,
}

impl Identity {
    /// Returns whether this member is the only first member.
    pub fn began_alone(&self) -> bool {
        self.first_members.len() == 1 && !self.has_joined()
    }

    /// Whether the member joined a running cluster. Such a member never begins a log by itself.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        let mut first = self.first_members.iter();
        !self.first_members.is_empty() && first.all(|first| first.id != self.member)
    }
}

/// First member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstMember {
    /// Id of the member.
    pub id: MemberId,
    /// Peer URLs of the member.
    pub peer_urls: Vec<String>,
}

/// The identity file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The text has another form, or its checksum is wrong.
    #[error("{}: the identity file is damaged: {cause}; restore only this file from a backup", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The fault.
        cause: &'static str,
    },
    /// A newer version wrote the file.
    #[error("{}: the data directory was written by a newer version (format {version}, this build reads {FORMAT_VERSION})", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Format of the file.
        version: u32,
    },
    /// The log directory does not hold this member's log.
    #[error(
        "{}: the log of this member is missing, and starting without it would lose acknowledged writes; did --wal-dir \
         change, or is the disk with the log not mounted?",
        path.display()
    )]
    LogMissing {
        /// The log directory.
        path: PathBuf,
    },
    /// Restored files lie over those of another member.
    #[error(
        "{}: this log belongs to an older member than the identity file: restored files were copied over an old data \
         directory. Move the whole directory away, and restore into a new one",
        path.display()
    )]
    Mixed {
        /// The log directory.
        path: PathBuf,
    },
    /// Restored files lie over the data that an earlier start has made of them.
    #[error(
        "{}: this log was written after an earlier start on the same restored files, which were now copied over it. \
         Move the whole data directory away, and run `kontiki restore` again",
        path.display()
    )]
    RestoredTwice {
        /// The log directory.
        path: PathBuf,
    },
    /// A file cannot be read or written.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// The JSON object. Ids are hexadecimal text, because many JSON parsers lose bits of 64-bit numbers.
#[derive(Serialize, Deserialize)]
struct Line {
    format: u32,
    cluster: String,
    member: String,
    incarnation: String,
    name: String,
    created_by: String,
    #[serde(default)]
    first_members: Vec<MemberLine>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    prefixes: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored_from: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct MemberLine {
    id: String,
    peer_urls: Vec<String>,
}

/// Reads the identity in `directory`; `None` for a new directory.
///
/// # Errors
/// [`IdentityError`]. A damaged file is never taken for a missing one.
pub fn load(directory: &DataDirectory) -> Result<Option<Identity>, IdentityError> {
    read(file_path(directory))
}

/// Returns the prefixes of a data directory that is not locked, if its identity can be read.
pub fn peek_prefixes(directory: &Path) -> Option<Prefixes> {
    Some(read(directory.join(FILE)).ok()??.prefixes)
}

fn read(path: PathBuf) -> Result<Option<Identity>, IdentityError> {
    let bytes = read_file(&path)?;
    bytes.map(|bytes| parse(&path, &bytes)).transpose()
}

/// Writes the identity of a new member, durably and as a whole.
///
/// # Errors
/// [`DirectoryError`].
pub fn store(directory: &DataDirectory, identity: &Identity) -> Result<(), DirectoryError> {
    replace_file(&file_path(directory), &render(identity))
}

/// Returns whether a data directory has an identity file or its copy, or cannot be read.
pub fn exists(directory: &Path) -> bool {
    [FILE, COPY]
        .iter()
        .any(|name| may_exist(&directory.join(name)))
}

/// Restores the identity file from its copy if it is damaged, missing or another member's. The log tells which of the two is right.
pub fn restore_from_copy(
    directory: &DataDirectory,
    log_directory: &Path,
) -> Result<(), IdentityError> {
    let copy = match read(directory.path().join(COPY)) {
        Ok(Some(copy)) => copy,
        // Otherwise the directory could pass for a new one.
        Err(error @ (IdentityError::Directory(_) | IdentityError::Damaged { .. }))
            if load(directory)?.is_none() =>
        {
            return Err(error);
        }
        Ok(None) | Err(_) => return Ok(()),
    };
    let is_own = |identity: &Identity| has_segment_of(log_directory, identity.incarnation);
    let is_lost = match load(directory) {
        // After a crash in the raise of the format, the two differ and belong to one member.
        Ok(Some(identity)) => identity.incarnation != copy.incarnation && !is_own(&identity)?,
        Ok(None) | Err(IdentityError::Damaged { .. }) => true,
        Err(error) => return Err(error),
    };
    // A restored directory has no segment before its first start.
    if is_lost && (is_own(&copy)? || is_owner(log_directory, copy.incarnation)?) {
        // No single fault replaces both the identity and the owner of the log.
        if let Ok(Some(identity)) = load(directory)
            && is_owner(log_directory, identity.incarnation)?
        {
            let path = log_directory.to_owned();
            return Err(IdentityError::Mixed { path });
        }
        tracing::warn!(
            "{}: the file was damaged or missing; restoring it from {COPY}",
            file_path(directory).display()
        );
        store(directory, &copy)?;
    }
    Ok(())
}

/// Writes the copy of the identity unless it is right.
pub fn keep_copy(directory: &DataDirectory, identity: &Identity) -> Result<(), DirectoryError> {
    let path = directory.path().join(COPY);
    if read(path.clone()).ok().flatten().as_ref() == Some(identity) {
        return Ok(());
    }
    replace_file(&path, &render(identity))
}

/// Marks `log_directory` as that of the member with this incarnation, durably. Called before [`store`], so that a
/// member with an identity and no mark has lost its log.
///
/// # Errors
/// [`DirectoryError`].
pub fn store_owner(log_directory: &Path, incarnation: Incarnation) -> Result<(), DirectoryError> {
    Mark::OWNER.write(log_directory, format!("{incarnation}\n"))
}

/// Checks that `log_directory` belongs to the member with this incarnation. If its file `owner` is damaged or gone, the
/// segments tell, and the file is written anew.
///
/// # Errors
/// [`IdentityError::LogMissing`] for the directory of another member, or an emptied one.
pub fn check_owner(log_directory: &Path, incarnation: Incarnation) -> Result<(), IdentityError> {
    if is_owner(log_directory, incarnation)? {
        return Ok(());
    }
    if !has_segment_of(log_directory, incarnation)? {
        return Err(IdentityError::LogMissing {
            path: log_directory.to_owned(),
        });
    }
    tracing::warn!(
        "{}: the file was damaged or missing; recreating it, because the log in this directory belongs to this member",
        Mark::OWNER.path(log_directory).display()
    );
    Ok(store_owner(log_directory, incarnation)?)
}

fn is_owner(log_directory: &Path, incarnation: Incarnation) -> Result<bool, DirectoryError> {
    let owner = Mark::OWNER.read(log_directory)?.unwrap_or_default();
    Ok(owner.trim_ascii_end() == incarnation.to_string().as_bytes())
}

/// Returns whether a directory has a segment whose header names this incarnation. An unreadable segment is an error,
/// unless another segment does.
pub(super) fn has_segment_of(
    log_directory: &Path,
    incarnation: Incarnation,
) -> Result<bool, IdentityError> {
    let mut found = Ok(false);
    if !super::directory::exists(log_directory)? {
        return found;
    }
    for segment in segment_files(log_directory)? {
        let path = log_directory.join(segment.sequence.file_name());
        let mut page = vec![0; PAGE_SIZE_BYTES as usize];
        let read = File::open(&path).and_then(|mut file| file.read_exact(&mut page));
        match read.map(|()| SegmentHeader::parse(&page)) {
            Ok(Ok(header)) if header.identity.incarnation == incarnation => return Ok(true),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                found = Err(failed(&path, "read the file", error).into());
            }
            _ => {}
        }
    }
    found
}

fn file_path(directory: &DataDirectory) -> PathBuf {
    directory.path().join(FILE)
}

fn render(identity: &Identity) -> Vec<u8> {
    let is_restored = identity.restored_from != 0;
    let line = Line {
        prefixes: identity.prefixes.texts().to_vec(),
        restored_from: is_restored.then(|| format!("{:x}", identity.restored_from)),
        format: if identity.level >= Feature::ForwardedDifferences.level() {
            FORMAT_WITH_FORWARDED_DIFFERENCES
        } else if identity.level >= Feature::Differences.level() {
            FORMAT_WITH_DIFFERENCES
        } else if identity.has_large_values {
            FORMAT_WITH_LARGE_VALUES
        } else if is_restored {
            FORMAT_OF_RESTORED_CLUSTERS
        } else if !identity.prefixes.is_empty() {
            FORMAT_WITH_PREFIXES
        } else if identity.has_joined() {
            FORMAT_OF_JOINED_MEMBERS
        } else {
            FORMAT_OF_FIRST_MEMBERS
        },
        cluster: identity.cluster.to_string(),
        member: identity.member.to_string(),
        incarnation: identity.incarnation.to_string(),
        name: identity.name.clone(),
        created_by: identity.created_by.clone(),
        first_members: identity
            .first_members
            .iter()
            .map(|member| MemberLine {
                id: member.id.to_string(),
                peer_urls: member.peer_urls.clone(),
            })
            .collect(),
    };
    checked::render(&line)
}

fn parse(path: &Path, bytes: &[u8]) -> Result<Identity, IdentityError> {
    let damaged = |cause| IdentityError::Damaged {
        path: path.to_owned(),
        cause,
    };
    let line: Line = checked::parse(bytes, FORMAT_VERSION).map_err(|error| match error {
        CheckedError::Damaged(cause) => damaged(cause),
        CheckedError::Newer(version) => IdentityError::Newer {
            path: path.to_owned(),
            version,
        },
    })?;
    let id =
        |text: &str| u64::from_str_radix(text, 16).map_err(|_| damaged("an id is not a number"));
    let first_members = line.first_members.into_iter().map(|member| {
        Ok::<_, IdentityError>(FirstMember {
            id: MemberId(id(&member.id)?),
            peer_urls: member.peer_urls,
        })
    });
    Ok(Identity {
        first_members: first_members.collect::<Result<_, _>>()?,
        cluster: ClusterId(id(&line.cluster)?),
        member: MemberId(id(&line.member)?),
        incarnation: Incarnation(
            u128::from_str_radix(&line.incarnation, 16)
                .map_err(|_| damaged("the incarnation is not a number"))?,
        ),
        name: line.name,
        has_large_values: line.format == FORMAT_WITH_LARGE_VALUES,
        level: match line.format {
            FORMAT_WITH_FORWARDED_DIFFERENCES => Feature::ForwardedDifferences.level(),
            FORMAT_WITH_DIFFERENCES => Feature::Differences.level(),
            _ => FeatureLevel::OLDEST,
        },
        restored_from: line.restored_from.as_deref().map_or(Ok(0), id)?,
        prefixes: Prefixes::new(line.prefixes)
            .map_err(|_| damaged("the prefixes are not valid"))?,
        created_by: line.created_by,
    })
}

/// Returns a random id for a new cluster. It is never zero.
///
/// # Errors
/// Those of [`random_u64`].
pub fn random_cluster_id() -> io::Result<ClusterId> {
    Ok(ClusterId(random_u64()? | 1))
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::checksum::crc32c;

    use super::*;

    pub(super) fn identity() -> Identity {
        Identity {
            prefixes: Prefixes::default(),
            restored_from: 0,
            has_large_values: false,
            level: FeatureLevel::OLDEST,
            cluster: ClusterId(0xcdf8_1819_4e3a_8c32),
            member: MemberId(0x8e9e_05c5_2164_694d),
            incarnation: Incarnation(random_u128().expect("random")),
            name: "a \"name\"\nwith two lines".into(),
            created_by: "0.1.0".into(),
            first_members: vec![FirstMember {
                id: MemberId(0x8e9e_05c5_2164_694d),
                peer_urls: vec!["http://localhost:2380".into(), "http://[::1]:2380".into()],
            }],
        }
    }

    /// Goal: a directory of format 1, without first members, is readable.
    #[test]
    fn format_one() {
        let line = r#"{"format":1,"cluster":"c1","member":"a1","incarnation":"b1","name":"n","created_by":"0.1.0"}"#;
        let text = format!("{line}\n{:08x}\n", crc32c(line.as_bytes()));
        let parsed = parse(Path::new("identity"), text.as_bytes()).expect("readable");
        assert_eq!(
            (parsed.cluster, parsed.member),
            (ClusterId(0xc1), MemberId(0xa1))
        );
        assert_eq!(parsed.incarnation, Incarnation(0xb1));
        assert!(parsed.first_members.is_empty());
    }

    /// Goal: the first release, which reads format 2, refuses the directory of a member that joined and still opens that
    /// of a first member.
    #[test]
    fn first_release_refuses_joined_members() {
        const FIRST_RELEASE: u32 = 2;
        let first = identity();
        let joined = Identity {
            member: MemberId(7),
            ..first.clone()
        };
        assert!(joined.has_joined() && !first.has_joined());
        let opened = checked::parse::<Line>(&render(&first), FIRST_RELEASE);
        assert_eq!(opened.err(), None);
        let opened = checked::parse::<Line>(&render(&joined), FIRST_RELEASE);
        assert_eq!(opened.err(), Some(CheckedError::Newer(3)));
        let read = parse(Path::new("identity"), &render(&joined));
        assert_eq!(read.expect("readable"), joined);
    }

    /// Goal: the second release, which reads format 4, refuses the directory of a restored cluster.
    #[test]
    fn second_release_refuses_restored_clusters() {
        let restored = Identity {
            restored_from: u64::MAX,
            ..identity()
        };
        let opened = checked::parse::<Line>(&render(&restored), 4);
        assert_eq!(opened.err(), Some(CheckedError::Newer(5)));
        let read = parse(Path::new("identity"), &render(&restored));
        assert_eq!(read.expect("readable"), restored);
    }

    /// Goal: an empty log directory and that of another member are refused.
    #[test]
    fn owner_of_a_log() {
        let root = tempfile::tempdir().expect("a directory");
        let (ours, theirs) = (Incarnation(1), Incarnation(2));
        let missing = |owner| {
            let checked = check_owner(root.path(), owner);
            matches!(checked, Err(IdentityError::LogMissing { .. }))
        };
        assert!(missing(ours));
        store_owner(root.path(), ours).expect("stored");
        assert!(check_owner(root.path(), ours).is_ok());
        assert!(missing(theirs));
    }

    /// Goal: a new directory has no identity, and a stored one is read back unchanged.
    #[test]
    fn stored_and_loaded() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = DataDirectory::open(root.path()).expect("opened");
        assert_eq!(load(&directory).expect("readable"), None);
        let identity = identity();
        store(&directory, &identity).expect("stored");
        assert_eq!(load(&directory).expect("readable"), Some(identity));
    }

    /// Goal: without an identity file, an unreadable copy or owner does not make a directory look new.
    #[test]
    fn an_error_is_no_absence() {
        let identity = identity();
        for name in [COPY, "owner"] {
            let root = tempfile::tempdir().expect("a directory");
            let directory = DataDirectory::open(root.path()).expect("opened");
            if name != COPY {
                keep_copy(&directory, &identity).expect("written");
            }
            std::os::unix::fs::symlink(name, root.path().join(name)).expect("a loop");
            let error = restore_from_copy(&directory, root.path()).expect_err(name);
            assert!(error.to_string().contains(name), "{error}");
            store(&directory, &identity).expect("written");
            restore_from_copy(&directory, root.path()).expect("the file is not needed");
        }
    }

    /// Goal: a file with any wrong byte, a cut one and one of a newer format are refused.
    #[test]
    fn damage() {
        let bytes = render(&identity());
        let path = Path::new("identity");
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x04;
            let outcome = parse(path, &damaged);
            assert!(
                matches!(outcome, Err(IdentityError::Damaged { .. })),
                "byte {at}: {outcome:?}"
            );
            assert!(parse(path, &bytes[..at]).is_err(), "cut at {at}");
        }
        let line = r#"{"format":9,"something":"else"}"#;
        let newer = format!("{line}\n{:08x}\n", crc32c(line.as_bytes()));
        let outcome = parse(path, newer.as_bytes());
        assert!(
            matches!(outcome, Err(IdentityError::Newer { version: 9, .. })),
            "{outcome:?}"
        );
    }
}
