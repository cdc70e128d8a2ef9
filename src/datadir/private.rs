//! Files and directories that only their owner may use, whatever the umask. All data and all keys are stored in these.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
};
use std::path::Path;

const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// Opens a file for reading and writing. Creates it if it is missing.
pub fn open(path: &Path) -> io::Result<File> {
    open_with(File::options().create(true).truncate(false), path)
}

/// Like [`open`], and empties the file.
pub fn create(path: &Path) -> io::Result<File> {
    open_with(File::options().create(true).truncate(true), path)
}

/// Like [`open`], but fails if the file exists.
pub fn create_new(path: &Path) -> io::Result<File> {
    open_with(File::options().create_new(true), path)
}

/// Creates a file in place of any other. If root does that, the file belongs to the owner of its directory, so that a member
/// can read what a command has repaired under sudo.
pub(super) fn create_for_owner(path: &Path) -> io::Result<File> {
    // A link must not give another file away.
    let file = create_new(path).or_else(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => std::fs::remove_file(path).and_then(|()| create_new(path)),
        _ => Err(error),
    })?;
    // In a directory that others may write, root may be running without the right to read foreign files.
    let owner = path.with_file_name(".").metadata()?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 && owner.mode() & 0o022 == 0 {
        // Ignore errors: root may lack the capability in a container, where it is the member's user.
        let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
    }
    Ok(file)
}

/// Creates a directory that must not exist yet.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).create(path)
}

/// Creates a directory and its ancestors. Those that exist keep their modes.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(path)
}

fn open_with(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.read(true).write(true).mode(FILE_MODE).open(path)?;
    let found = file.metadata()?;
    // A reused file may have any mode.
    if found.is_file() && found.permissions().mode() & 0o777 != FILE_MODE {
        // Ignore errors: some file systems have no modes, and on a group's volume the file may have another owner.
        let _ = file.set_permissions(Permissions::from_mode(FILE_MODE));
    }
    Ok(file)
}
