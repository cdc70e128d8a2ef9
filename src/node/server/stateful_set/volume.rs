//! Files of a pod in its data directory. The data of a removed member is set aside, and never deleted.
//!
//! ```text
//! removed.part/ is made -> the member's files move into it -> renamed to removed-TIME/
//! from here on every start completes the rest
//! ```

use std::fs;
use std::io;
use std::path::Path;

use kontiki_engine::base::MemberId;
use kontiki_engine::base::limits::SHARDS_MAX;

use super::plan::{History, Own};
use crate::datadir::directory::{DataDirectory, DirectoryError, replace_file, sync_directory};
use crate::datadir::identity::Identity;
use crate::io::clock;

/// File with the id of a member that joined, and the index of the list in which it found itself.
const JOINED: &str = "joined";
const PART: &str = "removed.part";

/// Returns the member in a data directory.
pub(super) fn own(directory: &DataDirectory, identity: &Identity) -> Own {
    let joined_at = || {
        let text = fs::read_to_string(directory.path().join(JOINED)).ok()?;
        let (member, index) = text.strip_suffix('\n')?.split_once(' ')?;
        let index = index.parse().ok();
        index.filter(|_| member == identity.member.to_string())
    };
    Own {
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
    }
}

pub(super) fn store_joined(
    directory: &DataDirectory,
    member: MemberId,
    index: u64,
) -> Result<(), DirectoryError> {
    let text = format!("{member} {index}\n");
    replace_file(&directory.path().join(JOINED), text.as_bytes())
}

/// Moves the member's files into a new subdirectory, which is a data directory of its own.
pub(super) fn set_aside(directory: &DataDirectory) -> Result<(), DirectoryError> {
    let part = directory.path().join(PART);
    fs::create_dir(&part).map_err(failed(&part))?;
    sync_directory(directory.path())?;
    complete(directory)
}

/// Completes [`set_aside`], if it has begun.
pub(super) fn complete(directory: &DataDirectory) -> Result<(), DirectoryError> {
    let (home, part) = (directory.path(), directory.path().join(PART));
    if !part.try_exists().map_err(failed(&part))? {
        return Ok(());
    }
    let files = ["identity", "identity.copy", "log-place", "restored", JOINED].map(str::to_owned);
    for name in (0..SHARDS_MAX)
        .map(|shard| format!("shard-{shard}"))
        .chain(files)
    {
        let path = home.join(&name);
        match fs::rename(&path, part.join(&name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            moved => moved.map_err(failed(&path))?,
        }
    }
    sync_directory(&part)?;
    sync_directory(home)?;
    let kept = home.join(format!("removed-{}", clock::wall().as_millis()));
    fs::rename(&part, &kept).map_err(failed(&part))?;
    sync_directory(home)?;
    tracing::warn!(
        "{}: the data of a removed member was moved here; remove this directory when you no longer need it",
        kept.display()
    );
    Ok(())
}

fn failed(path: &Path) -> impl Fn(io::Error) -> DirectoryError {
    |source| DirectoryError::Io {
        path: path.to_owned(),
        action: "set the data of a removed member aside",
        source,
    }
}

#[cfg(test)]
mod tests {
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
