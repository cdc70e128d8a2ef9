//! Files of a pod in its data directory. The data of a removed member is set aside, and never deleted.
//!
//! ```text
//! removed.part/ is made -> the member's files move into it -> renamed to removed-TIME/
//! from here on every start completes the rest
//! ```

use kontiki_datadir::directory::{self, DataDirectory, DirectoryError, exists, explain};
use kontiki_datadir::identity::{self, Identity};
use kontiki_datadir::marks::Mark;
use kontiki_engine::base::MemberId;
use kontiki_engine::base::limits::SHARDS_MAX;
use kontiki_host::clock;

use super::plan::{History, Own};

const PART: &str = "removed.part";

/// Returns the member in a data directory.
pub(super) fn own(directory: &DataDirectory, identity: &Identity) -> Result<Own, DirectoryError> {
    let joined = Mark::JOINED.read(directory.path())?;
    let joined_at = || {
        let text = String::from_utf8(joined?).ok()?;
        let (member, index) = text.strip_suffix('\n')?.split_once(' ')?;
        let index = index.parse().ok();
        index.filter(|_| member == identity.member.to_string())
    };
    Ok(Own {
        history: History {
            cluster: identity.cluster,
            restored_from: identity.restored_from,
        },
        id: identity.member,
        listed_at: if identity.has_joined() {
            joined_at()
        } else {
            Some(0)
        },
    })
}

pub(super) fn store_joined(
    directory: &DataDirectory,
    member: MemberId,
    index: u64,
) -> Result<(), DirectoryError> {
    Mark::JOINED.write(directory.path(), format!("{member} {index}\n"))
}

/// Moves the member's files into a new subdirectory, which is a data directory of its own.
pub(super) fn set_aside(directory: &DataDirectory) -> Result<(), DirectoryError> {
    directory::make_directory(&directory.path().join(PART))?;
    directory::sync_directory(directory.path())?;
    complete(directory)
}

/// Completes [`set_aside`], if it has begun.
pub(super) fn complete(directory: &DataDirectory) -> Result<(), DirectoryError> {
    let (home, part) = (directory.path(), directory.path().join(PART));
    if !exists(&part)? {
        return Ok(());
    }
    let paths = (0..SHARDS_MAX)
        .map(|shard| home.join(format!("shard-{shard}")))
        .chain([identity::FILE, identity::COPY].map(|name| home.join(name)))
        .chain(Mark::OF_MEMBER.map(|mark| mark.path(home)));
    directory::set_aside(home, &Vec::from_iter(paths), &part)?;
    let kept = home.join(format!("removed-{}", clock::wall().as_millis()));
    directory::rename_durably(&part, &kept)
        .map_err(|source| explain(&part, "set the data of a removed member aside", source))?;
    tracing::warn!(
        "{}: the data of a removed member was moved here; remove this directory when you no longer need it",
        kept.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Goal: a start after a crash at any file moves the rest, and loses nothing.
    #[test]
    fn an_interrupted_move_is_completed() {
        let names = ["shard-0", "shard-1", "identity", "identity.copy"];
        for moved in 0..=names.len() {
            let root = tempfile::tempdir().expect("a directory");
            let directory = DataDirectory::open(root.path()).expect("opened");
            let part = root.path().join(PART);
            fs::create_dir(&part).expect("made");
            for (position, name) in names.iter().enumerate() {
                let place = if position < moved { &part } else { root.path() };
                fs::write(place.join(name), name).expect("written");
            }
            complete(&directory).expect("completed");
            let entries = root.path().read_dir().expect("listed");
            let mut left: Vec<_> = entries.map(|entry| entry.expect("listed").path()).collect();
            left.retain(|path| !path.ends_with("lock"));
            assert!(left.len() == 1 && left[0] != part, "{left:?}");
            for name in names {
                assert_eq!(fs::read_to_string(left[0].join(name)).expect("kept"), name);
            }
        }
    }
}
