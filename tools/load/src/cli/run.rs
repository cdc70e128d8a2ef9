//! `kontiki-load run`: the workload of a file.

use std::path::PathBuf;

use super::load::LoadArguments;
use crate::flags::Failure;
use crate::shape::RATE_MAX;
use crate::workload::{PREFIX_DEFAULT, file, own_prefix};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Workload")]
pub(super) struct FileArguments {
    /// File of `capture` or of --print-workload, or kubernetes for the workload of a control plane.
    file: PathBuf,
    /// Factor for all rates of the file. With a list such as 1,10,100, each is measured in turn. --ramp begins here.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "1",
        conflicts_with = "rate"
    )]
    scale: Vec<f64>,
    /// Uses the rates only as weights: each response starts the next operation.
    #[arg(long, conflicts_with_all = ["rate", "scale", "ramp", "poisson"])]
    saturate: bool,
    /// Prefix of every key, in place of the file's. Unless it contains kontiki-load, kontiki-load/ is appended.
    #[arg(long, default_value = PREFIX_DEFAULT, value_parser = own_prefix)]
    prefix: String,
}

pub(super) fn run(mut arguments: LoadArguments<FileArguments>) -> Result<(), Failure> {
    let own = &arguments.of_workload;
    let workload = file::read(
        &own.file,
        &own.prefix,
        arguments.seed(),
        arguments.threads(),
    )?;
    if !own.saturate && !arguments.has_rate() {
        let rates = Vec::from_iter(own.scale.iter().map(|scale| scale * workload.weight_sum()));
        if !rates.iter().all(|rate| *rate > 0.0 && *rate <= RATE_MAX) {
            return Err(format!(
                "--scale must be above zero, and give at most {RATE_MAX:.0} operations per second"
            )
            .into());
        }
        arguments.set_rates(rates);
    }
    arguments.run_workload(workload)
}
