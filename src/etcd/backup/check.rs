//! The checks of an import, without the memory of its keyspace. So a backup can run them beside a member.

use kontiki_engine::keyspace::auth::AuthTable;

use super::ReadAt;
use super::bbolt::File;
use super::import::{ImportError, compacted, leases, versions};

/// Reads every record that an import reads. Returns the users and roles.
///
/// # Errors
/// [`ImportError`].
pub fn check<R: ReadAt + ?Sized>(file: &File<'_, R>) -> Result<AuthTable, ImportError> {
    leases(file)?;
    super::v2::import(file, &mut 0)?;
    versions(file, compacted(file)?, &mut |_, _| Ok(()))?;
    super::auth::import(file)
}
