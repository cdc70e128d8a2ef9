//! The document in which a member tells its last minutes. Must never hold a key, a value, a user or an address.
//!
//! Times are microseconds on the member's monotonic clock. Only their distance from [`Recording::now_us`] has a meaning
//! for a reader. Readers ignore unknown fields.

use std::fmt;
use std::num::{NonZeroU32, ParseIntError};

use serde::{Deserialize, Serialize};

use crate::cause::Cause;
use crate::stages::{SampledCall, Syncs};

/// HTTP path of the document. The parameter `seconds` limits its span.
pub const PATH: &str = "/debug/stalls";
/// Span that a member remembers.
pub const SECONDS_MAX: usize = 600;

pub(crate) const SECOND_US: i64 = 1_000_000;
/// Small requests that compare a member's clock with the reader's.
const CLOCK_PROBES: usize = 4;

/// Each list is ordered from old to new, to the second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recording {
    pub id: Id,
    pub name: String,
    /// Number of cores. A shard runs on the core of its number modulo this.
    pub cores: u32,
    /// Beginning of the recorded span.
    pub since_us: i64,
    /// End of that span: the time at which the member made the document.
    pub now_us: i64,
    /// Begins with the last change of each shard before the span.
    pub leaders: Vec<Leadership>,
    pub seconds: Vec<Second>,
    pub stalls: Vec<Stall>,
    pub calls: Vec<SlowCall>,
    pub sampled: Vec<SampledCall>,
    pub syncs: Vec<Syncs>,
    /// [`Second::sleeps_us`] of the time after the last second.
    pub sleeps_us: Vec<u32>,
}

/// Id of a member. It is hexadecimal text, because JavaScript has no such numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Id(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub begin_us: i64,
    pub end_us: i64,
}

/// Change of a shard's leader, or of the number of its voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leadership {
    pub at_us: i64,
    pub shard: u32,
    pub leader: Id,
    pub voters: usize,
}

/// Load and latency of about one second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    pub end_us: i64,
    /// End of the second, since the Unix epoch.
    pub time_ms: u64,
    /// Reads and writes that have ended.
    pub calls: u64,
    pub reads_per_second: f32,
    pub writes_per_second: f32,
    pub errors_per_second: f32,
    /// p50, p99 and p99.9; `None` without calls.
    pub read_ms: Option<[f32; 3]>,
    pub write_ms: Option<[f32; 3]>,
    /// Mean; `None` without syncs.
    pub sync_ms: Option<f32>,
    /// Share of the time in which each core has worked.
    pub core_loads: Vec<f32>,
    /// Estimated share of the time that each core has spent on its shards and their peer connections.
    #[serde(default)]
    pub ordering_loads: Vec<f32>,
    /// Longest sleep of each core that may hide a pause.
    pub sleeps_us: Vec<u32>,
}

/// Wait of a member, or an unbroken series of similar waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    pub cause: Cause,
    #[serde(flatten)]
    pub span: Span,
    /// Longest wait of the series.
    pub longest_us: u32,
    /// For a stall of a core, one of the shards on that core.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The awaited peer, the member that completed a commit, or the leader before an election.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<Id>,
    /// Shortest recent round trip to that peer. No stall of a member raises it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<NonZeroU32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    Read,
    Write,
    /// Needs no other member: a serializable read, which a member records as a read, or a call for a migration's source.
    Local,
}

/// Slowest call among those of its second, class and power of two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCall {
    pub class: Class,
    pub shard: u32,
    pub end_us: i64,
    /// Number of calls that it stands for.
    pub count: u32,
    pub stages: Stages,
}

/// Stages of a call, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stages {
    pub receiving_us: u32,
    pub memory_us: u32,
    pub queued_us: u32,
    /// Evaluation, sync, peers and apply. The stalls divide it further.
    pub executing_us: u32,
    pub sending_us: u32,
}

impl Recording {
    /// Returns the last `seconds` with the best of several offsets. `get` returns the document at a path, with its offset.
    pub fn fetch(seconds: u64, get: impl Fn(&str) -> Option<(Self, i64)>) -> Option<(Self, i64)> {
        let (recording, offset_us) = get(&format!("{PATH}?seconds={seconds}"))?;
        let probes = (0..CLOCK_PROBES).map_while(|_| get(&format!("{PATH}?seconds=0")));
        // A gateway may lead to another member each time.
        let own = probes.filter(|(probe, _)| probe.id == recording.id);
        let offset_us = own.map(|probe| probe.1).fold(offset_us, i64::min);
        Some((recording, offset_us))
    }

    /// Returns the time to add to the member's times to get the reader's, if the document arrived at `received_us`. It is
    /// too large by the time of the transfer.
    #[must_use]
    pub fn offset_us(&self, received_us: i64) -> i64 {
        received_us.saturating_sub(self.now_us)
    }
}

impl Span {
    #[must_use]
    pub fn length_us(self) -> i64 {
        self.end_us - self.begin_us
    }

    pub(crate) fn overlaps(self, other: Span) -> bool {
        self.begin_us <= other.end_us && other.begin_us <= self.end_us
    }

    #[must_use]
    pub fn contains(self, at_us: i64) -> bool {
        (self.begin_us..=self.end_us).contains(&at_us)
    }
}

impl Stall {
    /// Returns a single wait, without shard and peer.
    #[must_use]
    pub fn new(cause: Cause, span: Span) -> Stall {
        Stall {
            cause,
            span,
            longest_us: span.length_us().clamp(0, u32::MAX.into()) as u32,
            shard: None,
            peer: None,
            round_trip_us: None,
        }
    }
}

impl SlowCall {
    #[must_use]
    pub fn span(&self) -> Span {
        let length_us: i64 = self.waits().map(|(_, micros)| micros).iter().sum();
        Span {
            begin_us: self.end_us - length_us,
            end_us: self.end_us,
        }
    }

    /// Returns the cause that the stage at this time implies. The execution implies none.
    pub(crate) fn stage_at(&self, at_us: i64) -> Option<Cause> {
        let mut end_us = self.span().begin_us;
        let (cause, _) = self.waits().into_iter().find(|(_, micros)| {
            end_us += micros;
            at_us < end_us
        })?;
        cause
    }

    fn waits(&self) -> [(Option<Cause>, i64); 5] {
        let stages = self.stages;
        [
            (Some(Cause::Transfer), stages.receiving_us.into()),
            (Some(Cause::Memory), stages.memory_us.into()),
            (Some(Cause::Queue), stages.queued_us.into()),
            (None, stages.executing_us.into()),
            (Some(Cause::Transfer), stages.sending_us.into()),
        ]
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl From<Id> for String {
    fn from(id: Id) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for Id {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Id, ParseIntError> {
        u64::from_str_radix(&text, 16).map(Id)
    }
}
