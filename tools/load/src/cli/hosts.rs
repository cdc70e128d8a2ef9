//! Flags that start the generators of a load on other hosts.

use std::sync::Arc;

use crate::flags::{Failure, at_least, within};
use crate::generators::{GENERATORS_MAX, Generators, Place};
use crate::report::pairs::distinct;
use crate::run::RunSpec;
use crate::shape::Shape;
use crate::workload::PrefixLoad;

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Load from other hosts")]
pub(super) struct Hosts {
    /// Makes the load on these hosts, over ssh, and merges the results. They share the rate, the connections and the
    /// keys; --threads applies to each.
    #[arg(long, value_name = "HOST", value_delimiter = ',', conflicts_with_all = ["record", "server_pids", "cpu"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    generators: Vec<String>,
    /// Command for the login, as in --ssh='ssh -l admin'.
    #[arg(
        long,
        requires = "generators",
        value_name = "COMMAND",
        default_value = "ssh"
    )]
    ssh: String,
    /// Path of this version of kontiki-load on those hosts.
    #[arg(
        long,
        requires = "generators",
        value_name = "PATH",
        default_value = "kontiki-load"
    )]
    remote_program: String,
}

impl Hosts {
    /// Starts the generators for a plan, if the flags name any.
    pub(super) fn start(&self, spec: &RunSpec) -> Result<Option<Arc<Generators>>, Failure> {
        let count = self.generators.len();
        if count == 0 {
            return Ok(None);
        }
        within("the number of --generators", count, 1..=GENERATORS_MAX)?;
        if distinct(&self.generators).len() < count {
            return Err(
                "--generators names a host twice; for more load from one host, add --threads"
                    .into(),
            );
        }
        let lacks_keys = |load: &PrefixLoad| load.needs_keys() && !load.fill;
        if spec.workload.loads.iter().any(lacks_keys) {
            return Err("each of the --generators has keys of its own; omit --no-fill".into());
        }
        let (Shape::Closed { in_flight }
        | Shape::Open {
            in_flight_max: in_flight,
            ..
        }) = spec.shape;
        at_least("with these generators, --in-flight", in_flight, count)?;
        at_least(
            "with these generators, --connections",
            spec.connections,
            count,
        )?;
        at_least(
            "with these generators, --total",
            spec.operations_max.unwrap_or(u64::MAX),
            count as u64,
        )?;
        let place = |destination| Place::Remote {
            ssh: &self.ssh,
            destination,
            program: &self.remote_program,
        };
        let places = Vec::from_iter(
            self.generators
                .iter()
                .map(|host| (host.as_str(), place(host))),
        );
        Ok(Some(Arc::new(Generators::start(&places)?)))
    }
}
