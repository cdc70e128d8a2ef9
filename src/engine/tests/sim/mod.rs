//! Tests of the simulator: its checkers, and short runs of whole clusters.

mod checkers;
mod seeds;
