//! `kontiki inspect`, `verify` and `recover`: commands for the data of a stopped member. They take that member's flags.

use std::path::Path;
use std::process::ExitCode;

use kontiki_node::config::{Config, Invocation};
use kontiki_node::datadir::media::skip_probes;
use kontiki_node::server;

use crate::member;
use crate::terminal::output::{print, report};
use crate::terminal::progress;

#[derive(clap::Args)]
pub(crate) struct Recover {
    /// Copy the intact data into this new directory
    #[arg(long, value_name = "DIRECTORY")]
    salvage: Option<String>,
    /// Permanently discard the damaged end of the log with all writes in it, and ALL DATA if the checkpoint is corrupt
    #[arg(long)]
    accept_cut: bool,
}

/// Prints the contents of a data directory, and exits with `on_loss` if data is lost.
pub(crate) fn inspect(config: &Config, on_loss: ExitCode) -> ExitCode {
    skip_probes();
    match progress::show_io("checking", || server::inspect(config)) {
        Ok(found) if found.is_damaged => {
            print(&found.text);
            on_loss
        }
        outcome => report(outcome.map(|found| found.text)),
    }
}

impl Recover {
    /// Requires exactly one action, unless the member's flags request the help or the version.
    pub(crate) fn check(&self, flags: &[String]) -> Result<(), &'static str> {
        let target = self.salvage.as_deref();
        let is_path = |path: &str| !path.is_empty() && !path.starts_with('-');
        if (self.accept_cut == target.is_some() || !target.is_none_or(is_path))
            && !matches!(
                member::read_configuration(flags),
                Ok(Invocation::Help | Invocation::Print(_))
            )
        {
            return Err(
                "recover needs one of two flags. --salvage DIRECTORY copies the intact data into a new directory. \
                 --accept-cut permanently discards the damaged end of the log with all writes in it, and all data if \
                 the checkpoint is corrupt",
            );
        }
        Ok(())
    }

    pub(crate) fn run(&self, config: &Config) -> ExitCode {
        match &self.salvage {
            Some(target) => report(progress::show_io("salvaging", || {
                skip_probes();
                server::salvage(config, Path::new(target))
            })),
            None => report(progress::show_io("truncating", || {
                server::accept_cut(config)
            })),
        }
    }
}
