//! `kontiki history` and `kontiki undo`: the changes of keys, and new writes that take them back.
//!
//! Both are ordinary clients of a Kontiki or an etcd, and can read the past from an archive instead. They must never hold
//! all keys in memory, and never ask for keys outside their `scope`, because the user may lack the permission.
//!
//! ```text
//! list, undo -> diff, text      what is printed
//!            -> cluster, scope  what is read
//!            -> spool           where it waits
//! ```

mod cluster;
mod diff;
mod list;
mod scope;
mod spool;
mod text;
mod undo;

use std::path::PathBuf;

pub(crate) use self::list::History;
pub(crate) use self::undo::Undo;
use crate::backup::archive::{BucketFlags, Reader};
use crate::terminal::failure::Outcome;

#[derive(clap::Args)]
struct ArchiveFlags {
    /// Read the past from this archive of `kontiki backup --follow`: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "ARCHIVE")]
    from: Option<PathBuf>,
    /// Timeline of the archive; the newest by default
    #[arg(long, value_name = "ID", requires = "from")]
    timeline: Option<i64>,
    #[command(flatten)]
    bucket: BucketFlags,
}

impl ArchiveFlags {
    /// Opens the archive, if there is one. With a time, ignores the timelines that begin later.
    fn open(&self, time_ms: Option<i64>) -> Outcome<Option<Reader>> {
        let open = |path| Reader::open(path, &self.bucket, self.timeline, time_ms);
        self.from.as_deref().map(open).transpose()
    }
}
