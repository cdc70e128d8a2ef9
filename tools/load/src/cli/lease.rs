//! `kontiki-load lease`: leases granted, renewed, revoked and ended by time.

use std::time::Duration;

use super::load::LoadArguments;
use crate::flags::Failure;
use crate::workload::{Kind, PrefixLoad};

/// Default time to live.
const TTL_SECONDS: u32 = 60;
/// Default time to live with `--operation expire`: the shortest one that servers with usual election timeouts grant.
const EXPIRING_TTL_SECONDS: u32 = 2;

/// Command line of `kontiki-load lease`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Arguments {
    /// Operation on leases.
    #[arg(long, value_enum, default_value = "renew")]
    operation: Operation,
    /// Number of leases at the same time.
    #[arg(long, default_value_t = 1000)]
    leases: u64,
    /// Time to live in seconds [default: 60; with --operation expire 2].
    #[arg(long)]
    ttl: Option<u32>,
    #[command(flatten)]
    load: LoadArguments,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Operation {
    /// Renewals, over one stream for each connection.
    Renew,
    /// Grants. Above --leases, the oldest lease is revoked instead.
    Grant,
    /// Leases with one key each. The latency is the delay between the promised end and the deletion of the key. Needs
    /// --rate, which counts grants and puts.
    Expire,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    arguments.load.run(workload(arguments)?)
}

fn workload(arguments: &Arguments) -> Result<PrefixLoad, Failure> {
    let kind = match arguments.operation {
        Operation::Renew => Kind::Renew,
        Operation::Grant => Kind::Grant,
        Operation::Expire => Kind::Expiry,
    };
    let mut workload = arguments.load.workload(vec![(kind, 1.0)]);
    workload.leases = arguments.leases.max(1);
    let mut ttl = arguments.ttl.unwrap_or(TTL_SECONDS).max(1);
    if arguments.operation == Operation::Expire {
        if !arguments.load.has_rate() {
            return Err("--operation expire needs --rate, because leases expire by time".into());
        }
        ttl = arguments.ttl.unwrap_or(EXPIRING_TTL_SECONDS).max(1);
        if let Some(span) = arguments.load.span()
            && span <= Duration::from_secs(u64::from(ttl))
        {
            return Err(format!(
                "no lease would expire during the run: --ttl is {ttl} s, --warm-up and --duration are {span:?} together"
            )
            .into());
        }
        // Each thread observes the ends of its leases by a watcher of the whole key space.
        workload.watchers = arguments.load.threads() as u64;
    }
    workload.lease_ttl_seconds = i64::from(ttl);
    Ok(workload)
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Goal: leases end within a load that measures their ends, or it is refused.
    #[test]
    fn leases_that_end() {
        let check = |line: &str, expected: Option<i64>| {
            let arguments: Arguments = crate::flags::parsed(line).expect("valid");
            let ttl = workload(&arguments).map(|workload| workload.lease_ttl_seconds);
            assert_eq!(ttl.ok(), expected, "{line}");
        };
        check("", Some(60));
        check("--ttl 5", Some(5));
        check("--operation expire", None);
        check("--operation expire --rate 10", Some(2));
        check("--operation expire --rate 10 --ttl 11", Some(11));
        check("--operation expire --rate 10 --ttl 12", None);
        check(
            "--operation expire --rate 10 --duration 100s --ttl 60",
            Some(60),
        );
        check(
            "--operation expire --rate 10 --warm-up 0s --duration 2s",
            None,
        );
        check("--operation expire --rate 10 --total 50 --ttl 60", Some(60));
    }
}
