//! Workers of a member. Their results come late and out of order, also after compactions, truncations and installs.

use std::time::Duration;

use kontiki_engine::shard::event::Event;
use kontiki_engine::shard::workers::WorkerJob;

use crate::checker::Verdict;
use crate::cluster::{Cluster, Next, Phase};

/// Longest delay of a usual job.
const JOB_TIME_MAX: Duration = Duration::from_millis(5);
/// Longest delay of a job on a starved worker.
const STARVED_TIME_MAX: Duration = Duration::from_secs(3);

impl Cluster {
    /// Decides whether a member sends its jobs away until its next tick.
    pub(crate) fn choose_offloading(&mut self, number: usize) {
        if let Some(process) = &mut self.members[number].process {
            process.shard.set_offloading(self.worker_dice.below(3) > 0);
        }
    }

    pub(super) fn start_job(&mut self, number: usize, job: WorkerJob) {
        let is_starved = self.phase == Phase::Faults && self.worker_dice.below(8) == 0;
        let time_max = match is_starved {
            true => STARVED_TIME_MAX,
            false => JOB_TIME_MAX,
        };
        let after = self.worker_dice.time(Duration::from_micros(10), time_max);
        let life = self.members[number].life;
        self.plan_in(after, Next::Job(number, life, Box::new(job)));
    }

    pub(crate) fn run_job(&mut self, number: usize, life: u32, job: WorkerJob) -> Verdict {
        if self.process(number, life).is_none() {
            return Ok(());
        }
        self.statistics.worker_jobs += 1;
        self.hand_in(number, Event::JobDone(job.run()))
    }
}
