//! Authentication for data whose users and roles are unknown. It is on, because the keys may have been protected.

use std::path::{Path, PathBuf};

use kontiki_datadir::directory::{DirectoryError, failed, replace_file};
use kontiki_engine::keyspace::auth::{AuthTable, Change, ROOT};
use kontiki_runtime::io::random::random_u128;

/// File in a salvaged data directory with the new password of root. No member reads it.
const PASSWORD_FILE: &str = "root-password";

/// Returns users that are the same for each member of a restore. No password matches until `--root-password-file` sets one.
pub(super) fn locked() -> AuthTable {
    let mut auth = AuthTable::default();
    enable(&mut auth, b"!".to_vec());
    auth
}

/// Turns authentication on with a random password of root. Returns the private file in `directory` that has the password.
pub(super) fn enable_with_new_password(
    auth: &mut AuthTable,
    bcrypt_cost: u32,
    directory: &Path,
) -> Result<PathBuf, DirectoryError> {
    let random = || random_u128().map_err(|source| failed(directory, "read random bytes", source));
    let (password, salt) = (format!("{:032x}", random()?), random()?.to_le_bytes());
    let hash = bcrypt::hash_with_salt(&password, bcrypt_cost, salt);
    let hash = hash.expect("the configuration has checked the cost");
    enable(
        auth,
        hash.format_for_version(bcrypt::Version::TwoA).into_bytes(),
    );
    let path = directory.join(PASSWORD_FILE);
    replace_file(&path, format!("{password}\n").as_bytes())?;
    Ok(path)
}

/// Replaces the user root, and turns authentication on.
fn enable(auth: &mut AuthTable, password_hash: Vec<u8>) {
    let root = || ROOT.to_owned();
    if auth.role(ROOT).is_err() {
        auth.apply(&Change::AddRole { role: root() });
    }
    auth.apply(&Change::AddUser {
        user: root(),
        password: Some(password_hash),
    });
    auth.apply(&Change::GrantRole {
        user: root(),
        role: root(),
    });
    auth.apply(&Change::Enable);
}
