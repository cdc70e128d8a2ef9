//! Results of trials and sweeps.

use serde::{Deserialize, Serialize};

use super::{Change, ClientView, Fault, FollowerPut, History};
use crate::cluster::Settings;
use crate::result::sum;

/// Findings of a run or a sweep.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Failovers {
    /// Longest time to the first acknowledged put of a successful trial.
    #[serde(default)]
    pub recovery_max_ns: u64,
    /// Advised election timeout, which the report marks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice_ms: Option<u64>,
    /// Sentence that says which timeouts to use. Only a successful sweep with `--present` has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conclusion: Option<String>,
    /// One cell of a run, or one for each pair of settings of a sweep.
    pub cells: Vec<Cell>,
}

/// Trials with the same settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    /// `None` for the servers' defaults.
    pub settings: Option<Settings>,
    /// Source of the timeouts, such as `adaptive`, if this is the cell of `--present`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub present_source: Option<String>,
    /// Trials in order.
    pub trials: Vec<Trial>,
    /// Result of the recorded load beside the trials, if any.
    pub history: Option<History>,
    /// Elections without a cause and without load; `None` if they were not counted.
    pub elections_quiet: Option<u64>,
    pub elections_loaded: Option<u64>,
    /// Reason why servers refuse these settings, which is no failure.
    pub refused: Option<String>,
    /// Reason of missing trials.
    pub failed: Option<String>,
}

/// Trial of one failover. Times count from the fault.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    /// Trial, counted from one.
    pub number: u32,
    pub fault: Fault,
    /// Change of the member's build during the fault, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
    /// Failed member, counted from zero.
    pub member: usize,
    /// Whether that member was the leader.
    pub led: bool,
    /// Duration of the command that failed a running member. The fault began within it; times count from its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command_ns: Option<u64>,
    pub term_before: u64,
    /// Term after the recovery.
    pub term_after: u64,
    /// Time to the first acknowledgement of a put that was sent after the fault; `None` if there was none in time.
    pub first_put_ns: Option<u64>,
    /// Time to the first linearizable read.
    pub first_read_ns: Option<u64>,
    /// Time until every other endpoint had acknowledged such a put; `None` if one did not in time. After SIGTERM, each
    /// must do so again after the end of the member.
    pub all_endpoints_ns: Option<u64>,
    /// Longest time without an acknowledgement, from the last one before the fault until its end; `None` if no put was
    /// acknowledged after the fault. Unlike `first_put_ns`, it ends with any acknowledgement, also of a put that was
    /// sent before the fault. It is the figure of a planned stop, because the member may serve for a while.
    pub longest_gap_ns: Option<u64>,
    /// Time from the end of the fault until all members agreed on a leader.
    pub heal_ns: u64,
    /// Acknowledged puts of probe and load.
    pub acknowledged: u64,
    /// Puts without an acknowledgement.
    pub unanswered: u64,
    /// Unanswered puts that took effect.
    pub took_effect: u64,
    /// Successful reads.
    pub reads: u64,
    /// Acknowledged puts that are missing or changed.
    pub lost: u64,
    /// Violations among the responses, such as one that is older than an earlier one.
    pub stale: u64,
    /// First violations, in words.
    pub examples: Vec<String>,
    /// Puts through the followers of a killed leader, if requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follower_puts: Vec<FollowerPut>,
    /// Puts through each member, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<ClientView>,
}

impl Cell {
    /// Creates a cell without trials.
    pub(super) fn of(settings: Option<Settings>) -> Cell {
        Cell {
            settings,
            ..Cell::default()
        }
    }

    /// Returns the trials whose times count. If a leader has outlasted its fault, there was no failover.
    pub(super) fn timed(&self) -> impl Iterator<Item = &Trial> + Clone {
        self.trials.iter().filter(|trial| !trial.lacks_election())
    }

    /// Returns the reasons why the check of the history covers less than it should.
    pub fn gaps(&self) -> impl Iterator<Item = &String> {
        self.history.iter().flat_map(|history| &history.gaps)
    }

    /// Returns the number of lost or stale results, with those of the recorded history.
    pub fn violations(&self) -> u64 {
        let of_trials = self
            .trials
            .iter()
            .flat_map(|trial| [trial.lost, trial.stale]);
        let of_history = self
            .history
            .iter()
            .flat_map(|history| [history.violations, history.wrong_answers]);
        sum(of_trials.chain(of_history))
    }
}

impl Failovers {
    pub(super) fn trials(&self) -> impl Iterator<Item = &Trial> + Clone {
        self.cells.iter().flat_map(|cell| &cell.trials)
    }
}

impl Trial {
    /// Returns whether the endpoints of all other members recovered in time.
    pub fn recovered(&self) -> bool {
        self.first_put_ns.is_some() && self.all_endpoints_ns.is_some()
    }

    pub(super) fn lacks_election(&self) -> bool {
        self.led && self.recovered() && self.term_after == self.term_before
    }

    /// Returns the longest response time of a put through a follower; `Some(None)` if a put had no response, `None`
    /// without such puts.
    pub fn slowest_follower_put(&self) -> Option<Option<u64>> {
        let answers = || self.follower_puts.iter().map(|put| put.answer_ns);
        let slowest = answers().collect::<Option<Vec<u64>>>();
        answers().next().map(|_| slowest?.into_iter().max())
    }

    /// Returns the name of the failed member, or its number in older results.
    pub(super) fn member_name(&self) -> String {
        let view = self.clients.get(self.member);
        view.map_or_else(
            || self.member.saturating_add(1).to_string(),
            |view| view.member.escape_debug().to_string(),
        )
    }

    pub fn role(&self) -> &'static str {
        if self.led { "leader" } else { "follower" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::Found as _;

    /// Goal: a cell that failed is a failure of the whole, one that servers refuse is not.
    #[test]
    fn cells_that_failed() {
        let check = |cells: Vec<Cell>, expected: Option<&str>| {
            let found = Failovers {
                cells,
                ..Failovers::default()
            };
            assert_eq!(found.failures().pop().as_deref(), expected);
        };
        let whole = Cell::default();
        let refused = Cell {
            refused: Some("too fast".to_owned()),
            ..Cell::default()
        };
        let failed = |why: &str| Cell {
            failed: Some(why.to_owned()),
            ..Cell::default()
        };
        check(vec![whole.clone(), refused.clone()], None);
        check(
            vec![refused, whole, failed("no leader"), failed("no start")],
            Some("2 of 4 cells failed, the first one: no leader"),
        );
    }
}
