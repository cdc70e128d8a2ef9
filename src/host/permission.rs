//! Explains "permission denied": which file or directory denies the access, its owner, the current user and the remedy.
//!
//! Reads the file system and the list of users, so it blocks.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Adds the explanation to an error of an access to `path`. Returns errors of other kinds unchanged.
pub fn explain(path: &Path, error: io::Error) -> io::Error {
    explain_in(path, path, error)
}

/// Like [`explain`], for a file in `directory`, all of which must belong to one user.
pub fn explain_in(directory: &Path, path: &Path, error: io::Error) -> io::Error {
    let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
    match is_denied.then(|| advice(directory, path)).flatten() {
        Some(advice) => io::Error::new(error.kind(), format!("{error}; {advice}")),
        None => error,
    }
}

fn advice(directory: &Path, path: &Path) -> Option<String> {
    let directory = std::path::absolute(directory).ok()?;
    let path = std::path::absolute(path).ok()?;
    // If the path is missing or hidden, its nearest visible ancestor has denied the access.
    let mut ancestors = path.ancestors();
    let (obstacle, metadata) = ancestors.find_map(|path| Some((path, path.metadata().ok()?)))?;
    let user_id = rustix::process::geteuid().as_raw();
    let (owner, user) = (user_name(metadata.uid()), user_name(user_id));
    let remedy = if metadata.uid() == user_id {
        "grant the access with `chmod u+rwX`".to_owned()
    } else if obstacle.starts_with(&directory) {
        let directory = directory.display();
        format!("run it as {owner}, or change the owner of {directory} with `chown -R {user}`")
    } else {
        format!("choose another path, or give {user} access to that directory")
    };
    Some(format!(
        "{} is owned by {owner} with mode {:03o}, and this process runs as {user}: {remedy}",
        obstacle.display(),
        metadata.mode() & 0o7777
    ))
}

/// Returns the name of a local user, or else the number.
fn user_name(id: u32) -> String {
    let id = id.to_string();
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let user = users
        .lines()
        .find(|line| line.split(':').nth(2) == Some(&id));
    let name = user.and_then(|line| line.split(':').next());
    name.unwrap_or(&id).to_owned()
}
