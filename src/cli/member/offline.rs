//! `kontiki inspect`, `verify` and `recover`: commands for the data of a stopped member. They take that member's flags.

use std::path::Path;
use std::process::ExitCode;

use kontiki_datadir::media::skip_probes;
use kontiki_node::config::{Config, Invocation};
use kontiki_node::server;

use crate::member;
use crate::terminal::output::{WriteOut, fail, print, print_json, report};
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

#[derive(clap::Args)]
pub(crate) struct Inspect {
    /// Format of the output
    #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
    write_out: WriteOut,
}

impl Inspect {
    /// Prints the contents of a data directory, and exits with `on_loss` if data is lost.
    pub(crate) fn run(&self, config: &Config, on_loss: ExitCode) -> ExitCode {
        skip_probes();
        let found = match progress::show_io("checking", || server::inspect(config)) {
            Ok(found) => found,
            Err(error) => return fail(error),
        };
        let success = match self.write_out {
            WriteOut::Simple => print(&found.text),
            WriteOut::Json => print_json(&found),
        };
        if found.is_damaged { on_loss } else { success }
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
