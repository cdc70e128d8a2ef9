//! The file `members` beside the log: incarnations of the known members, and whether this log is being rebuilt.
//!
//! It lies in the directory of the log, because it is void for any other log. It is replaced as a whole, durably,
//! before anything relies on its content. So a crash leaves the old file or the new one. Runs on background threads.
//!
//! Two lines of text: a JSON object, and the CRC-32C of that line. Ids are hexadecimal text, because many JSON parsers
//! lose bits of 64-bit numbers.
//!
//! ```text
//! {"format":1,"confirmed":true,"incarnations":{"b7":"000102...0f"},"vote_floor":"0","rebuild":null,"just_cut":false}
//! 6c1de5a2
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kontiki_engine::base::{Incarnation, Index, MemberId, Term};
use kontiki_engine::raft::Rebuild;
use kontiki_engine::shard::event::KnownMembers;
use serde::{Deserialize, Serialize};

use super::checked::{self, CheckedError};
use super::directory::{DirectoryError, read_file, replace_file};

/// Newest format that this version reads and writes.
const FORMAT_VERSION: u32 = 1;
pub(super) const FILE: &str = "members";

/// The file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KnownError {
    /// The text has another form, or its checksum is wrong. Without the file, this member does not know which votes
    /// count, including its own.
    #[error(
        "{}: the file of known members is damaged: {cause}. This member votes again once it has heard from all other \
         members; a single-member cluster does not need the file",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The fault.
        cause: &'static str,
    },
    /// A newer version wrote the file.
    #[error(
        "{}: the file was written by a newer version (format {version}, this build reads {FORMAT_VERSION})",
        path.display()
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// Format of the file.
        version: u32,
    },
    /// The file cannot be read or written.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

#[derive(Serialize, Deserialize)]
struct Line {
    format: u32,
    confirmed: bool,
    incarnations: BTreeMap<String, String>,
    vote_floor: String,
    rebuild: Option<RebuildLine>,
    /// Missing in files of earlier versions.
    #[serde(default)]
    just_cut: bool,
}

#[derive(Serialize, Deserialize)]
struct RebuildLine {
    through: String,
    every_voter: bool,
}

/// Reads the file in `log_directory`; `None` if there is none.
///
/// # Errors
/// [`KnownError`]. A damaged file is never taken for a missing one.
pub fn load(log_directory: &Path) -> Result<Option<KnownMembers>, KnownError> {
    let path = log_directory.join(FILE);
    let bytes = read_file(&path)?;
    bytes.map(|bytes| parse(&path, &bytes)).transpose()
}

/// Reads the file for a start. Reports a missing or damaged one, and returns [`KnownMembers::forgotten`] for it.
pub fn load_or_forget(log_directory: &Path) -> Result<KnownMembers, KnownError> {
    match load(log_directory) {
        Ok(Some(known)) => Ok(known),
        // The first builds did not write the file for a lone member.
        Ok(None) => {
            let directory = log_directory.display();
            tracing::warn!("{directory}: the file with the list of members is missing");
            Ok(KnownMembers::forgotten())
        }
        Err(error @ KnownError::Damaged { .. }) => {
            tracing::error!("{error}");
            Ok(KnownMembers::forgotten())
        }
        Err(error) => Err(error),
    }
}

/// Replaces the file in `log_directory` as a whole, durably.
///
/// # Errors
/// [`DirectoryError`]. The directory then has the old file or the new one.
pub fn store(log_directory: &Path, known: &KnownMembers) -> Result<(), DirectoryError> {
    replace_file(&log_directory.join(FILE), &render(known))
}

fn render(known: &KnownMembers) -> Vec<u8> {
    let KnownMembers {
        confirmed,
        incarnations,
        vote_floor,
        rebuild,
        just_cut,
    } = known;
    let incarnation =
        |(id, incarnation): (&MemberId, &Incarnation)| (id.to_string(), incarnation.to_string());
    checked::render(&Line {
        format: FORMAT_VERSION,
        confirmed: *confirmed,
        incarnations: incarnations.iter().map(incarnation).collect(),
        vote_floor: format!("{:x}", vote_floor.0),
        rebuild: rebuild.map(|rebuild| RebuildLine {
            through: format!("{:x}", rebuild.through.0),
            every_voter: rebuild.every_voter,
        }),
        just_cut: *just_cut,
    })
}

fn parse(path: &Path, bytes: &[u8]) -> Result<KnownMembers, KnownError> {
    let path = || path.to_owned();
    let damaged = |cause| KnownError::Damaged {
        path: path(),
        cause,
    };
    let line: Line = checked::parse(bytes, FORMAT_VERSION).map_err(|error| match error {
        CheckedError::Damaged(cause) => damaged(cause),
        CheckedError::Newer(version) => KnownError::Newer {
            path: path(),
            version,
        },
    })?;
    let number = |text: &str| {
        u64::from_str_radix(text, 16).map_err(|_| damaged("a field is not a valid number"))
    };
    let mut incarnations = BTreeMap::new();
    for (id, incarnation) in &line.incarnations {
        let incarnation = u128::from_str_radix(incarnation, 16)
            .map_err(|_| damaged("an incarnation is not a number"))?;
        incarnations.insert(MemberId(number(id)?), Incarnation(incarnation));
    }
    let rebuild = match &line.rebuild {
        None => None,
        Some(rebuild) => Some(Rebuild {
            through: Index(number(&rebuild.through)?),
            every_voter: rebuild.every_voter,
        }),
    };
    Ok(KnownMembers {
        confirmed: line.confirmed,
        incarnations,
        vote_floor: Term(number(&line.vote_floor)?),
        rebuild,
        just_cut: line.just_cut,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn everything() -> KnownMembers {
        KnownMembers {
            confirmed: true,
            incarnations: BTreeMap::from([
                (MemberId(0x8e9e_05c5_2164_694d), Incarnation(u128::MAX)),
                (MemberId(2), Incarnation(0)),
            ]),
            vote_floor: Term(u64::MAX),
            rebuild: Some(Rebuild {
                through: Index(0x1_0000_0000),
                every_voter: true,
            }),
            just_cut: true,
        }
    }

    /// Goal: a new directory has no file, and the last stored content is read back unchanged.
    #[test]
    fn stored_and_loaded() {
        let root = tempfile::tempdir().expect("a directory");
        assert_eq!(load(root.path()).expect("readable"), None);
        for known in [
            KnownMembers::default(),
            everything(),
            KnownMembers::default(),
        ] {
            store(root.path(), &known).expect("stored");
            assert_eq!(load(root.path()).expect("readable"), Some(known));
        }
    }

    /// Goal: a file with any wrong byte, a cut one and one of a newer format are refused.
    #[test]
    fn damage() {
        let bytes = render(&everything());
        let path = Path::new("members");
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x04;
            let outcome = parse(path, &damaged);
            assert!(
                matches!(outcome, Err(KnownError::Damaged { .. })),
                "byte {at}: {outcome:?}"
            );
            assert!(parse(path, &bytes[..at]).is_err(), "cut at {at}");
        }
        #[derive(Serialize)]
        struct Newer {
            format: u32,
        }
        let outcome = parse(path, &checked::render(&Newer { format: 2 }));
        assert!(
            matches!(outcome, Err(KnownError::Newer { version: 2, .. })),
            "{outcome:?}"
        );
    }

    /// Fields of files from versions without `just_cut`.
    #[derive(Serialize)]
    struct Before {
        format: u32,
        confirmed: bool,
        incarnations: BTreeMap<String, String>,
        vote_floor: String,
        rebuild: Option<RebuildLine>,
    }

    /// Goal: the bytes of the format do not change by accident, and files of earlier versions are readable.
    #[test]
    fn golden() {
        let known = KnownMembers {
            confirmed: true,
            incarnations: BTreeMap::from([(MemberId(0xb7), Incarnation(0x0f))]),
            vote_floor: Term(0x1f),
            rebuild: Some(Rebuild {
                through: Index(0x2a),
                every_voter: false,
            }),
            just_cut: true,
        };
        let expected = "{\"format\":1,\"confirmed\":true,\
             \"incarnations\":{\"b7\":\"0000000000000000000000000000000f\"},\
             \"vote_floor\":\"1f\",\"rebuild\":{\"through\":\"2a\",\"every_voter\":false},\"just_cut\":true}";
        let text = String::from_utf8(render(&known)).expect("text");
        assert_eq!(text.lines().next(), Some(expected));
        let before = Before {
            format: 1,
            confirmed: true,
            incarnations: BTreeMap::new(),
            vote_floor: "1f".to_owned(),
            rebuild: None,
        };
        let read = parse(Path::new("members"), &checked::render(&before)).expect("readable");
        assert_eq!((read.vote_floor, read.just_cut), (Term(0x1f), false));
    }
}
