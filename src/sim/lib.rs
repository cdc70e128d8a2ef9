//! The simulator: a whole cluster, its clients, network, disks and clocks, on one thread and from one seed.
//!
//! Like the node, it drives shards: the same product code in a world as hostile as the product promises to survive.
//! A run is a function of its [`Options`]: no clock, no thread, no randomness but the seed's. The simulator never
//! changes what a shard does; it only decides what happens to it.
//!
//! ```text
//! schedule -> event -> shard -> effects -> disk, network, clients -> schedule
//!                        |         `- a trap may end a member between any two
//!                        `-> checkers
//! ```

pub mod checker;
mod clients;
pub mod clock;
mod cluster;
pub mod conditions;
pub mod dice;
pub mod disk;
pub mod events;
mod faults;
mod member;
pub mod network;
pub mod operator;
pub mod report;
mod schedule;
#[cfg(test)]
mod scripted;
mod shards;
mod siblings;
pub mod trace;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use kontiki_engine::base::planted::Planted;

use self::checker::{Promise, Violation};
use self::conditions::Conditions;
use self::report::Report;
use self::shards::Shards;
use self::trace::Keep;

/// Everything that determines a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Source of all random choices.
    pub seed: u64,
    /// Number of members.
    pub members: usize,
    /// Number of shards.
    pub shards: usize,
    /// Whether there are clients of the v2 API too, and clients that read snapshots.
    pub has_v2: bool,
    /// Duration of the faults, in simulated time.
    pub faults_for: Duration,
    /// Duration of the calm after them.
    pub calm_for: Duration,
    /// Planted defects.
    pub planted: Planted,
    /// Lines of the trace to keep.
    pub keep: Keep,
}

impl Options {
    /// Returns ten minutes of faults and half a minute of calm.
    #[must_use]
    pub fn of_seed(seed: u64) -> Options {
        Options {
            seed,
            members: 1,
            shards: 1,
            has_v2: false,
            faults_for: Duration::from_mins(10),
            calm_for: Duration::from_secs(30),
            planted: Planted::NOTHING,
            keep: Keep::Tail,
        }
    }

    /// Returns the conditions that the seed draws.
    #[must_use]
    pub fn conditions(&self) -> Conditions {
        Conditions::of(self.members, self.seed)
    }
}

/// Runs one seed to its end, or to the first violation.
#[must_use]
pub fn run(options: Options) -> Report {
    let mut shards = Shards::new(options);
    let ended = catch_unwind(AssertUnwindSafe(|| shards.run()));
    let violation = match ended {
        Ok(verdict) => verdict.err(),
        Err(panic) => Some(Violation {
            promise: Promise::NoPanic,
            seen: words(panic.as_ref()),
        }),
    };
    Report {
        seed: options.seed,
        violation,
        statistics: shards.statistics(),
        trace_hash: shards.trace().hash(),
        trace: shards.trace().lines(),
    }
}

fn words(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without words".to_owned())
}
