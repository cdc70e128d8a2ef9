//! Histograms, counters and costs during a run.
//!
//! Each thread owns a `Tally` and hands it over once a second; the `Collector` adds the tallies up. `Watched`
//! reads the costs of the servers, outside the hot path.

mod collect;
mod cost;
mod tally;

pub(crate) use collect::Collector;
pub(crate) use cost::{Watched, rss_bytes};
pub(crate) use tally::{Sample, Tally};
