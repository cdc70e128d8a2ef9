//! The store of the v2 API in a snapshot: a bucket that etcd ignores, with the rows of the checkpoint in their order.

use std::ops::ControlFlow;

use kontiki_engine::checkpoint::TABLE_V2;
use kontiki_engine::checkpoint::scan::Found;
use kontiki_engine::keyspace::v2::Store;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::ReadAt;
use super::bbolt::File;
use super::export::{Archive, ExportError, Sink, put};
use super::import::{ImportError, damaged};

const BUCKET: &str = "kontikiV2";

/// Adds the bucket, if the store has ever changed.
pub(super) fn export<R: ReadAt + ?Sized>(
    archive: &Archive<'_, R>,
    sink: &mut impl Sink,
) -> Result<(), ExportError> {
    let mut count = 0_u64;
    archive.scan(&mut |found, _| {
        match found {
            Found::Row {
                table: TABLE_V2,
                bytes,
            } => {
                if count == 0 {
                    sink.bucket(BUCKET);
                }
                put(sink, count.to_be_bytes(), bytes)?;
                count += 1;
            }
            Found::Version(_) => return Ok(ControlFlow::Break(())),
            Found::Origin(_) | Found::Row { .. } => {}
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Returns the store of a file, and chains its rows into `digest`.
pub(super) fn import<R: ReadAt + ?Sized>(
    file: &File<'_, R>,
    digest: &mut u64,
) -> Result<Store, ImportError> {
    let mut store = Store::default();
    file.bucket(BUCKET, &mut |key, row| {
        *digest = xxh3_64_with_seed(row, *digest);
        store
            .restore(row)
            .then_some(())
            .ok_or_else(|| damaged(BUCKET, key))
    })?;
    Ok(store)
}
