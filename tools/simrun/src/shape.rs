//! Kind of run that finds each planted defect soon.

use kontiki_engine::base::planted::Defect;
use kontiki_sim::conditions::Conditions;
use kontiki_sim::operator::runbooks::Runbook;

use crate::PEERS;

/// Returns the size of the cluster.
pub(crate) fn members(defect: Defect) -> usize {
    match defect {
        Defect::RankRefusedForEver => 4,
        _ if defect.needs_peers() => PEERS,
        _ => 1,
    }
}

/// Returns the number of shards.
pub(crate) fn shards(defect: Defect) -> usize {
    match defect {
        Defect::UnfitLeaderStays => 3,
        _ => 1,
    }
}

/// Returns the simulated minutes of random faults. Runbooks and lasting faults need none.
pub(crate) fn minutes(defect: Defect) -> u64 {
    match defect {
        Defect::RankRefusedForEver
        | Defect::ForwardNotResent
        | Defect::LostResponseOwnedTwice
        | Defect::RenewalHeldByStream
        | Defect::RenewalAwaitsOtherEntries
        | Defect::RenewalBehindForwards
        | Defect::UnfitLeaderStays
        | Defect::ResumesWithoutLimit => 0,
        _ if runbook(defect).is_some() => 0,
        _ => 2,
    }
}

/// Returns whether a seed with these conditions is worth a run.
pub(crate) fn suits(defect: Defect, conditions: &Conditions) -> bool {
    match defect {
        // A follower must fall behind, and then catch up from the log in one turn.
        Defect::LostResponseOwnedTwice => {
            conditions.windows.inflight_frames_max < 10
                && conditions.windows.append_bytes_max > 1
                && conditions.turn_steps > 1_000
                && conditions.checkpoints.log_bytes_max > 2_000_000
        }
        Defect::RenewalHeldByStream => conditions.lease_checkpoint_interval.is_some(),
        Defect::ReadersCounted => conditions.setup.limit.is_some_and(|limit| limit.is_budget),
        Defect::LeaseTooLong => conditions.wants_lease_reads,
        Defect::LeaseByOwnFlag => conditions.wants_lease_reads && conditions.has_mixed_flags,
        _ => runbook(defect).is_none_or(|runbook| conditions.runbook == Some(runbook)),
    }
}

fn runbook(defect: Defect) -> Option<Runbook> {
    Some(match defect {
        Defect::OutvotedByLeaderAlone => Runbook::LeaderDiverges,
        Defect::OtherHistoryAdmitted | Defect::RestoredMajorityWaits => Runbook::Restore,
        Defect::MajorityFoundsUnasked => Runbook::BootstrapTwice,
        Defect::EndsAtOneRejection => Runbook::WipeAfterBootstrap,
        Defect::JoinsOnlyWhenCommitted | Defect::NewVoterWaitsForAll => Runbook::AddAfterFailure,
        Defect::ReadyWithoutVote => Runbook::RollingRestart,
        Defect::LearnerReadyEarly => Runbook::AddLearner,
        Defect::OldCopyVotes => Runbook::OldCopy,
        Defect::ReportsErased => Runbook::OutOfSpace,
        _ => return None,
    })
}
