//! Causes of delay, each with its text and its remedy.

use serde::{Deserialize, Serialize};

/// Reason for a stall of a member, or for the delay of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A core neither ran nor waited for a CPU.
    Pause,
    /// A core was ready to run, without a CPU.
    Cpu,
    /// A core ran without polling for I/O.
    LongTurn,
    /// The same, while the hypervisor took half as much time from a CPU. Some kernels count that time as work.
    Steal,
    /// A core was never idle.
    Busy,
    /// The shard wrote a checkpoint. That gets the blame only for a long turn or a busy core.
    Checkpoint,
    /// The shard freed compacted versions, or packed values. That gets the blame only for a long turn or a busy core.
    Compaction,
    /// A read took several turns. That gets the blame only for a long turn or a busy core.
    LargeRead,
    /// A deletion or a revocation took several turns, and later writes waited.
    LargeDeletion,
    /// Another write took several turns, and later writes waited.
    LargeWrite,
    /// A follower needed several turns to apply one entry.
    Apply,
    /// The log had entries that were not durable.
    Disk,
    /// The log had entries that were not committed. Only leads to other causes.
    Commit,
    /// A peer's response was outstanding, for a reason that is not recorded.
    Peer,
    /// A peer's response was outstanding for its round trip, or while both members were provably running.
    Link,
    /// The shard had no leader that serves.
    Election,
    /// A call waited for the memory of clients.
    Memory,
    /// A call waited behind other requests.
    Queue,
    /// A request was being received, or its response sent.
    Transfer,
    /// A request or its response was between the client and its member, which served all calls quickly.
    Connection,
    /// Also a cause of a later version.
    #[serde(other)]
    Unknown,
}

impl Cause {
    /// Returns whether a core serves no request during such a stall.
    pub(crate) fn stops_core(self) -> bool {
        matches!(
            self,
            Cause::Pause | Cause::Cpu | Cause::LongTurn | Cause::Steal
        )
    }

    /// Returns whether a request passes only a few waits of such a series. Its delay then depends on the longest wait,
    /// and not on the length of the series.
    pub(crate) fn is_pipelined(self) -> bool {
        matches!(self, Cause::Disk | Cause::Commit | Cause::Peer)
    }

    /// Returns the words that complete "waited for", with the names of the members.
    pub(crate) fn text(self, member: &str, peer: &str) -> String {
        match self {
            Cause::Pause => format!("a pause of {member}"),
            Cause::Cpu => format!("a CPU for {member}"),
            Cause::LongTurn => format!("a long turn of {member}"),
            Cause::Steal => format!("stolen time or a long turn of {member}"),
            Cause::Busy => format!("a saturated core of {member}"),
            Cause::Checkpoint => format!("a checkpoint at {member}"),
            Cause::Compaction => format!("a compaction or packing at {member}"),
            Cause::LargeRead => format!("a large read at {member}"),
            Cause::LargeDeletion => format!("a large deletion at {member}"),
            Cause::LargeWrite => format!("a large write at {member}"),
            Cause::Apply => format!("{member} to apply entries"),
            Cause::Disk => format!("the disk of {member}"),
            Cause::Peer => format!("a response of {member}, for an unknown reason"),
            Cause::Link => format!("the link between {member} and {peer}"),
            Cause::Election => format!("an election after the leader {member}"),
            Cause::Memory => format!("the client memory of {member}"),
            Cause::Queue => format!("other requests at {member}"),
            Cause::Transfer => format!("the transfer between client and {member}"),
            Cause::Connection => format!("the connection to {member}"),
            Cause::Commit | Cause::Unknown => "an unknown cause".to_owned(),
        }
    }

    /// Returns a sentence that says what to do.
    #[must_use]
    #[rustfmt::skip]
    pub fn remedy(self) -> &'static str {
        match self {
            Cause::Pause => "Look for a paused virtual machine, a stopped process, or swapping.",
            Cause::Cpu => "Give the member CPUs of its own, or raise the CPU limit of its container.",
            Cause::LongTurn => "Look for very large requests with `kontiki ctl top`, and for a lack of memory.",
            Cause::Steal => "Check its steal time, and look for very large requests with `kontiki ctl top`.",
            Cause::Busy | Cause::Queue => "Lower the load, or find its source with `kontiki ctl top`.",
            Cause::Checkpoint => "Leave the shard's core more idle time, or raise --checkpoint-payload-bytes.",
            Cause::Compaction => "Compact more often, in smaller steps. To avoid packing, raise --memory-budget-bytes.",
            Cause::LargeRead => "Find the client with `kontiki ctl top`, and have it read in pages.",
            Cause::LargeDeletion => "Delete fewer keys at a time.",
            Cause::LargeWrite => "Find the client with `kontiki ctl top`, and split its writes.",
            Cause::Apply => "Look for large writes and deletions, or give the member a faster CPU.",
            Cause::Disk => "Check it with `kontiki preflight`.",
            Cause::Peer => "Check whether it was down or paused, and its link with `kontiki tune`.",
            Cause::Link => "Check its latency with `kontiki tune`, and look for lost packets.",
            Cause::Election => "Read that member's log, and check the timeouts with `kontiki tune`.",
            Cause::Memory => "Send fewer large requests at a time, or raise --memory-budget-bytes.",
            Cause::Transfer => "Look for large messages, a slow client, or a slow network.",
            Cause::Connection => "Check the network and any proxy between the client and that member.",
            Cause::Commit | Cause::Unknown => "No recorded stall explains them.",
        }
    }
}
