//! The store of the v2 API in a snapshot: a bucket that etcd ignores, with the rows of the checkpoint in their order.

use kontiki_engine::keyspace::v2::Store;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::ReadAt;
use super::bbolt::File;
use super::buckets::{Sink, put};
use super::import::{ImportError, damaged};

pub const BUCKET: &str = "kontikiV2";

/// Returns the key of a row in the bucket. The first row has the number 0.
#[must_use]
pub fn row_key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// Number of the rows that a sink has. The first row begins the bucket.
#[derive(Default)]
pub(super) struct Rows(u64);

impl Rows {
    pub(super) fn put(&mut self, row: &[u8], sink: &mut impl Sink) {
        if self.0 == 0 {
            sink.bucket(BUCKET);
        }
        self.0 += 1;
        put(sink, row_key(self.0 - 1), row);
    }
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
