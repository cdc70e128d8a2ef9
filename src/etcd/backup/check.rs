//! The checks of an import, without the memory of its keyspace. So a backup can run them beside a member.

use std::collections::BTreeMap;

use kontiki_engine::keyspace::auth::AuthTable;

use super::ReadAt;
use super::bbolt::File;
use super::import::{ImportError, check_size, compacted, leases, versions};

/// Reads every record that an import reads. Returns the users and roles.
///
/// # Errors
/// [`ImportError`].
pub fn check<R: ReadAt + ?Sized>(file: &File<'_, R>) -> Result<AuthTable, ImportError> {
    leases(file)?;
    super::v2::import(file, &mut 0)?;
    let floor = compacted(file)?;
    // Below the floor, an import keeps only the last version of a key.
    let mut too_large = BTreeMap::new();
    versions(file, floor, &mut |key, record| {
        match check_size(record.key, record.value.len(), key.revision) {
            size if key.revision.main >= floor => return size,
            Err(error) => too_large.insert(record.key.to_vec(), error),
            Ok(()) => too_large.remove(record.key),
        };
        Ok(())
    })?;
    if let Some((_, error)) = too_large.pop_first() {
        return Err(error);
    }
    super::auth::import(file)
}
