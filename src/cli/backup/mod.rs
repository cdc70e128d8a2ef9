//! Backups: `save` makes one, perhaps in a `series`. `follow` writes a continuous one to an `archive`. `restore` reads all.

pub(crate) mod archive;
pub(crate) mod download;
pub(crate) mod follow;
pub(crate) mod restore;
pub(crate) mod save;
mod series;

use std::process::ExitCode;

use self::archive::PointFlags;
use self::restore::{Arguments, restore};
use crate::terminal::output::{fail, report};

/// End of the help.
pub(crate) const NOTES: &str = "\
For a cluster of several members, run it once for each member, with the same file.

Examples:
  kontiki restore snapshot.db --data-dir /var/lib/kontiki/data
  kontiki restore s3://backups/production --list
  kontiki restore s3://backups/production --to-time 2027-01-31T14:05:00Z --data-dir /var/lib/kontiki/data";

// Only `kontiki restore` reads archives; `ctl snapshot restore` keeps the flags of etcdutl.
#[derive(clap::Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    arguments: Arguments,
    #[command(flatten)]
    point: PointFlags,
}

impl Restore {
    pub(crate) fn run(self) -> ExitCode {
        match self.arguments.check() {
            Err(error) => fail(error),
            Ok(command) if self.point.apply_to(&command.file) => report(self.point.run(&command)),
            Ok(command) => report(restore(&command)),
        }
    }
}
