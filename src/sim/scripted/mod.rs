//! Clusters without random faults, for tests that script one situation. No such test depends on the events of a seed.

mod differences;

use std::time::Duration;

use kontiki_engine::base::ShardId;

use super::Options;
use super::checker::Verdict;
use super::checker::replicas::Replicas;
use super::cluster::{Cluster, Next};
use super::member::Member;
use crate::operator::upgrades::Setup;

/// Longest simulated wait for a condition.
const WAIT_MAX: Duration = Duration::from_mins(5);

impl Cluster {
    /// Returns a cluster whose members are about to start. It has no clients until the test plans them.
    pub(super) fn scripted(members: usize) -> Cluster {
        let options = Options {
            members,
            ..Options::of_seed(1)
        };
        let mut cluster = Cluster::new(options, ShardId::ROOT);
        cluster.conditions.runbook = None;
        cluster.conditions.setup = Setup::UPGRADED;
        cluster.replicas = Replicas::default();
        cluster.conditions.patience = Duration::from_secs(1);
        cluster.conditions.segment_size_bytes = 1 << 20;
        cluster.conditions.checkpoints.log_bytes_max = 4 << 20;
        for number in 0..members {
            cluster.members[number] = Member::new(
                number,
                members,
                &cluster.conditions,
                &mut cluster.dice,
                cluster.now,
            );
            cluster.plan_in(Duration::ZERO, Next::Start(number));
        }
        cluster
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, is_met: impl Fn(&Cluster) -> bool) {
        let deadline = self.now.after(WAIT_MAX);
        while !is_met(self) {
            assert!(self.now < deadline, "the condition is never met");
            assert_eq!(self.step(), Ok(true));
        }
    }

    #[track_caller]
    pub(super) fn run_for(&mut self, span: Duration) {
        let end = self.now.after(span);
        self.run_until(|cluster| cluster.now >= end);
    }

    /// Stops the clients `after` this time, and runs through the final checks.
    pub(super) fn run_to_end(&mut self, after: Duration) -> Verdict {
        self.plan_end(after);
        while self.step()? {}
        self.finish()
    }
}
