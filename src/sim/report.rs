//! Result of a run.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use super::checker::Violation;
use super::conditions::FaultKind;
use super::events::EventKinds;

/// Result of one run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// First broken promise.
    pub violation: Option<Violation>,
    /// Counts of events.
    pub statistics: Statistics,
    /// Hash over every line of the trace.
    pub trace_hash: u64,
    /// Lines that were kept.
    pub trace: Vec<String>,
}

/// Declares [`Statistics`] with these counters, and the sum of two.
macro_rules! statistics {
    ($($(#[$meta:meta])* $counter:ident,)+) => {
        /// Counts of one run, or of many.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Statistics {
            /// Faults, by kind.
            pub faults: BTreeMap<FaultKind, u64>,
            /// Kinds of events that shards were sent.
            pub sent: EventKinds,
            $($(#[$meta])* pub $counter: u64,)+
        }

        impl AddAssign<&Statistics> for Statistics {
            fn add_assign(&mut self, other: &Statistics) {
                for (&kind, count) in &other.faults {
                    *self.faults.entry(kind).or_default() += count;
                }
                self.sent.extend(other.sent);
                $(self.$counter += other.$counter;)+
            }
        }
    };
}

statistics! {
    /// Simulated time.
    simulated_nanos,
    /// Handled events.
    events,
    /// Requests of clients.
    operations,
    /// Requests that were carried out.
    done,
    /// Requests that were refused for their content: a compacted or future revision.
    declined,
    /// Requests that were refused for other reasons, surely without effect.
    refused,
    /// Requests whose outcome the client does not know.
    unknown,
    /// Puts that a leader logged as differences.
    differences,
    /// Versions that members packed.
    packed,
    /// Jobs that workers ran.
    worker_jobs,
    /// Members that died.
    crashes,
    /// Members that started.
    starts,
    /// Graceful stops that were completed; part of the crashes.
    stops,
    /// Members that got the newest build, and that went back to the previous one.
    upgrades,
    rollbacks,
    /// Requests that were rejected with NOSPACE.
    no_space,
    /// Requests of the operator to clear an alarm.
    disarms,
    /// Snapshots that were read to their end.
    snapshots,
    /// Those of them at whose end the member retained compacted versions.
    snapshots_retaining,
    /// Damage that a scrub found.
    scrub_findings,
    /// Ticks during a defragmentation of the heap.
    heap_passes,
    /// Terms that had a leader, after the first.
    leader_changes,
    /// Uncommitted tails that were replaced.
    truncations,
    /// Times that a leader held appends back.
    appends_held,
    /// Rounds of writes that a leader held and then released.
    write_rounds,
    /// Appends that shared the upkeep of a later event.
    appends_queued,
    /// Pending puts that their clients cancelled.
    cancelled,
    /// Writes that came back for the memory of their responses.
    bookings,
    /// Responses without an entry that a leader left to a follower.
    local_responses,
    /// Messages that the queue of a narrow link dropped.
    messages_without_room,
    /// Notices that let a follower commit by itself.
    durable_notices,
    /// Torn tails that were cut at a start.
    torn_tails,
    /// Commits that were damaged at a kill, before anything followed them.
    last_commits_spoiled,
    /// Rebuilds that a follower began for entries that it had acknowledged.
    old_copies,
    /// Places of a log that became unreadable.
    unreadable,
    /// Damage that a member found when it started.
    damage_found,
    /// Logs that had lost whole files; part of the damage found.
    lost_logs,
    /// Rebuilt logs that lost files again.
    lost_again,
    /// Damaged logs that were rebuilt from other members.
    rebuilt,
    /// Checkpoints that became durable.
    checkpoints,
    /// Checkpoints that a member installed.
    checkpoint_installs,
    /// Checkpoints for which a member dropped its keys first.
    checkpoint_reloads,
    /// Transfers of checkpoints that were given up because the log became too long.
    transfers_abandoned,
    /// Compactions that were acknowledged.
    compactions,
    /// Changes of the membership that were acknowledged.
    membership_changes,
    /// Changes of users and roles that were acknowledged.
    auth_changes,
    /// Comparisons of the count of a quota with a recount.
    quota_recounts,
    /// Writes that a quota has rejected.
    over_quota,
    /// Runbooks that were completed.
    runbooks,
    /// Switches to lease reads.
    lease_switches,
    /// Changes of the timeouts by the operator.
    timeout_changes,
    /// Transfers of leadership to a higher priority.
    priority_transfers,
    /// Transfers of a prefix shard to a member that can follow the root shard.
    fitness_transfers,
    /// Members that were removed and ended.
    removals,
    /// Transfers of leadership that were acknowledged.
    transfers,
    /// Starts on another member's directory that were refused.
    foreign_directories,
    /// Leaders that gave up leading while their disk hung.
    hung_leaders_left,
    /// Disks that hung while nothing else was wrong; the other members served.
    calm_hangs,
    /// Periods of slow disks everywhere while nothing else was wrong; a member led.
    calm_slow,
    /// Phases in which links stayed cut, and in which connections kept breaking.
    lasting_cuts,
    /// Phases of narrow links or hung syncs.
    lasting_backlogs,
    lasting_breaks,
    /// Phases in which the links towards the leader stall again and again.
    lasting_stalls,
    /// Changes of the leader while a minority is down and the store is too large for the other members.
    overfull_changes,
    /// Requests that had to succeed in those phases.
    connected_requests,
    /// Grants and renewals of sessions that succeeded in those phases.
    session_renewals,
    /// Damaged checkpoints that were noticed, at a start or before a transfer.
    bad_checkpoints,
    /// Pairs of members that met after the cluster had begun.
    meetings,
    /// Messages lost because a greeting would have been refused for its directory.
    greetings_refused,
    /// Members whose replaced directory the cluster accepted.
    adopted,
    /// Lone members that got a second voter.
    grown,
    /// Groups of two voters of which one was left.
    shrunk,
    /// Acknowledged compare-and-swaps, expired keys and received events of the v2 API.
    v2_swaps,
    v2_expired,
    v2_events,
    /// Streams of watches that clients opened.
    watch_streams,
    /// Events that watches got.
    watch_events,
    /// Live watches that had missed a batch, and read it.
    watches_left_behind,
    /// Watches that ended because their next changes were compacted.
    watches_compacted,
}

impl Statistics {
    /// All faults.
    #[must_use]
    pub fn fault_count(&self) -> u64 {
        self.faults.values().sum()
    }
}
