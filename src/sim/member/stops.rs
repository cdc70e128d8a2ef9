//! Graceful stops, with the stages and time limits of the server after SIGTERM.

use std::time::Duration;

use kontiki_engine::base::limits::{CONNECTION_DRAIN_SECONDS_MAX, HAND_OVER_SECONDS_MAX};
use kontiki_engine::shard::event::Event;

use crate::checker::{Promise, Verdict, broken};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next, Phase};
use crate::trace::What;

/// Bounds of the time between two looks at a stage. It grows with the age of the stage.
const POLL_MIN: Duration = Duration::from_micros(200);
const POLL_MAX: Duration = Duration::from_millis(50);
/// Time within which a stopped shard must come to rest, if its disk works.
const REST_TIME_MAX: Duration = Duration::from_secs(20);

/// Stop in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stop {
    stage: Stage,
    since: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    HandingOver,
    /// The member accepts no new calls, and waits for those in flight.
    Draining,
    /// The shard has got [`Event::Stop`].
    Stopped,
}

impl Cluster {
    /// Begins a stop. Returns false if the member is down, or stops already.
    pub(crate) fn terminate(&mut self, number: usize) -> bool {
        if self.members[number].process.is_none() || self.stop_of(number).is_some() {
            return false;
        }
        self.enter(number, Stage::HandingOver, "gets SIGTERM");
        self.plan_in(POLL_MIN, Next::Stop(number, self.members[number].life));
        true
    }

    pub(crate) fn stop_of(&self, number: usize) -> Option<Stop> {
        self.members[number].process.as_ref()?.stop
    }

    /// Returns whether clients can reach a member.
    pub(crate) fn accepts_calls(&self, number: usize) -> bool {
        let stop = self.stop_of(number);
        self.members[number].process.is_some()
            && stop.is_none_or(|stop| stop.stage == Stage::HandingOver)
    }

    pub(crate) fn continue_stop(&mut self, number: usize, life: u32) -> Verdict {
        let Some(process) = self.process(number, life) else {
            return Ok(());
        };
        let Stop { stage, since } = process.stop.expect("a stop ends with its process");
        if stage != Stage::Stopped && process.shard.may_hand_over() {
            self.hand_in(number, Event::HandOver)?;
        }
        let waited = self.now.since(since);
        self.plan_in(
            (waited / 4).clamp(POLL_MIN, POLL_MAX),
            Next::Stop(number, life),
        );
        let Some(shard) = self.shard(number) else {
            return Ok(());
        };
        match stage {
            Stage::HandingOver => {
                if !shard.is_handing_over() || waited.as_secs() >= HAND_OVER_SECONDS_MAX {
                    self.enter(number, Stage::Draining, "accepts no more calls");
                }
            }
            Stage::Draining => {
                // Clients that close their connections leave their requests in the shard.
                let have_left = self.phase == Phase::Faults && life.is_multiple_of(3);
                let is_idle = self.asked.values().all(|asked| asked.member != number);
                if is_idle || have_left || waited.as_secs() >= CONNECTION_DRAIN_SECONDS_MAX {
                    self.enter(number, Stage::Stopped, "stops its shard");
                    return self.hand_in(number, Event::Stop);
                }
            }
            Stage::Stopped => return self.exit_at_rest(number, waited),
        }
        Ok(())
    }

    fn enter(&mut self, number: usize, stage: Stage, words: &'static str) {
        let process = self.members[number].process.as_mut();
        let since = self.now;
        process.expect("only a running member stops").stop = Some(Stop { stage, since });
        self.line(number, What::Says(words));
    }

    fn exit_at_rest(&mut self, number: usize, waited: Duration) -> Verdict {
        let member = &self.members[number];
        let shard = self.shard(number).expect("only a running member stops");
        if !shard.may_exit(waited) {
            let undisturbed = member.clock.read(self.now).since(member.undisturbed_since);
            if waited.min(undisturbed) > REST_TIME_MAX {
                return Err(broken(
                    Promise::Liveness,
                    format_args!("member {number} has not exited {waited:?} after its stop"),
                ));
            }
            return Ok(());
        }
        // Under faults, a request may wait for another member or shard, or lie in a socket since a pause.
        let owes_all =
            self.phase != Phase::Faults || shard.is_drained() && self.options.shards == 1;
        let mut open = self.asked.iter();
        let open = open.find(|(_, asked)| asked.member == number && asked.at > member.paused_until);
        if let Some((operation, _)) = open.filter(|_| owes_all) {
            return Err(broken(
                Promise::Liveness,
                format_args!("member {number} exits without a response to request {operation}"),
            ));
        }
        self.statistics.stops += 1;
        self.line(number, What::Ended("stopped"));
        self.crash(number, None);
        Ok(())
    }
}
