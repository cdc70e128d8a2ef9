//! Histograms, counters and costs during a run.
//!
//! Each thread owns a `Tally` and hands it over once a second; the `Collector` adds the tallies up. `Watched`
//! reads the costs of the servers, outside the hot path. Each thread also keeps its `Slowest` requests and its own
//! `Stalls`. After the run, `Evidence` joins them with the stalls of the members.

mod causes;
mod collect;
mod cost;
pub mod cpu;
mod slowest;
mod stalls;
mod tally;

pub(crate) use causes::{Coincidence, Evidence, Server};
pub(crate) use collect::Collector;
pub(crate) use cost::{Watched, machine_cpus, rss_bytes};
pub(crate) use slowest::{Slowest, Timed};
pub(crate) use stalls::{STALL_NS_MIN, Schedstat, Stalls};
pub(crate) use tally::{Sample, Tally};
