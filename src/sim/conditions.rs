//! Conditions of a run: everything that varies from seed to seed, drawn at its start.
//!
//! Some seeds have fast disks and many crashes, others slow disks and few. A kind of fault may be missing altogether.
//! So every fault meets every other, and each also comes alone.

use std::time::Duration;

use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::LARGE_WRITE_BYTES;
use kontiki_engine::raft::Windows;
use kontiki_engine::shard::checkpoints::CheckpointLimits;
use kontiki_engine::shard::members::MembershipRules;
use kontiki_engine::shard::{BulkLimits, Prefixes};
use kontiki_engine::wal::Geometry;

use super::Options;
use super::dice::Dice;
use super::network::Weather;
use crate::operator::runbooks::Runbook;
use crate::operator::upgrades::Setup;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultKind {
    /// The process dies; the machine goes on.
    Kill,
    /// The process gets SIGTERM.
    Stop,
    /// The machine loses power.
    PowerCut,
    /// The process dies between two effects.
    TrapKill,
    /// The machine loses power between two effects.
    TrapPowerCut,
    /// The process stops and goes on later.
    Pause,
    /// The disk is slow for a while.
    SlowDisk,
    /// The disk completes nothing for seconds, or nothing any more.
    HungDisk,
    /// The next sync fails.
    SyncFailure,
    /// The disk is full for a while.
    FullDisk,
    /// A file cannot be read at the next start.
    ReadError,
    /// A block goes bad at rest.
    Spoil,
    /// A part of a checkpoint's file goes bad at rest.
    SpoilCheckpoint,
    /// A sealed segment or a checkpoint goes bad, and the scrub of the running member finds it.
    Rot,
    /// The next checkpoint cannot be written.
    CheckpointFailure,
    /// Files of the log are gone at the next start: all of them, or the newest.
    LoseLog,
    /// The clock runs at another rate.
    Drift,
    /// All machines lose power at once.
    Blackout,
    /// Connections break, and are made again at once.
    Reset,
    /// A connection breaks or falls silent, and loses messages.
    Break,
    /// One member does not hear another one for a while.
    CutOff,
    /// The members fall into two groups for a while.
    Partition,
    /// Messages are lost, doubled, late and out of order for a while.
    Storm,
    /// Links of a member are narrow for a while, and a client floods one end.
    Narrow,
    /// A client makes many large writes at once, and may cancel them.
    Flood,
    /// A member starts with an empty directory.
    Wipe,
    /// Two members start, each with the other's directory.
    Swap,
    /// A member starts with a copy of another one's directory.
    Copy,
    /// The operator changes the membership.
    Membership,
    /// The operator moves the leader.
    Transfer,
    /// A deposed leader meets a member for the first time, right after that member has lost its directory.
    Estrange,
}

/// Faults with the upper bound of their weights. Each seed draws a weight, often zero.
const WEIGHTS: &[(FaultKind, u64)] = &[
    (FaultKind::Kill, 2),
    (FaultKind::PowerCut, 2),
    (FaultKind::TrapKill, 3),
    (FaultKind::TrapPowerCut, 3),
    (FaultKind::Pause, 20),
    (FaultKind::SlowDisk, 30),
    (FaultKind::HungDisk, 6),
    (FaultKind::SyncFailure, 2),
    (FaultKind::FullDisk, 3),
    (FaultKind::ReadError, 2),
    (FaultKind::Spoil, 4),
    (FaultKind::SpoilCheckpoint, 4),
    (FaultKind::LoseLog, 2),
    (FaultKind::Drift, 30),
    (FaultKind::Blackout, 2),
    (FaultKind::Stop, 4),
    (FaultKind::Flood, 3),
    (FaultKind::Rot, 3),
    (FaultKind::CheckpointFailure, 1),
];

/// Faults that need more than one member.
const PEER_WEIGHTS: &[(FaultKind, u64)] = &[
    (FaultKind::Reset, 15),
    (FaultKind::CutOff, 15),
    (FaultKind::Partition, 15),
    (FaultKind::Storm, 15),
    (FaultKind::Narrow, 4),
    (FaultKind::Wipe, 1),
    (FaultKind::Swap, 1),
    (FaultKind::Copy, 1),
    (FaultKind::Membership, 12),
    (FaultKind::Transfer, 4),
];

/// Smallest cluster with links that never worked. In smaller ones each member must meet all others before its directory
/// is confirmed.
const UNMET_MEMBERS_MIN: usize = 4;
/// Largest size that the operator gives a cluster with several first members.
const GROUP_MAX: usize = 7;
/// Shortest `--election-timeout`.
pub(super) const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(200);

/// Conditions of one run.
#[derive(Clone, Debug)]
pub struct Conditions {
    pub shard: ShardId,
    pub prefixes: Prefixes,
    /// Faults with their relative frequency.
    pub faults: Vec<(u32, FaultKind)>,
    /// Mean time between two faults.
    pub fault_interval: Duration,
    /// Faults followed by another one within [`Self::pursuit`], per million: the second strikes during recovery from
    /// the first.
    pub pursued_per_million: u64,
    /// Mean time from a fault to the one that pursues it.
    pub pursuit: Duration,
    /// Elections followed by a fault within [`Self::pursuit`], per million. An entry of the previous term may be half
    /// replicated then.
    pub new_leader_struck_per_million: u64,
    /// Faults that strike the same member as the previous fault, per million.
    pub again_per_million: u64,
    /// Rebuilt logs that are lost again soon afterwards, per million.
    pub lost_again_per_million: u64,
    /// Mean time between two bursts of requests.
    pub burst_interval: Duration,
    /// Most requests in a burst.
    pub burst_max: u64,
    /// Time limit of a request.
    pub patience: Duration,
    /// Number of different keys.
    pub keys: u64,
    /// Mean duration of a sync.
    pub sync_time: Duration,
    /// Mean duration of a sync on a slow disk.
    pub slow_sync_time: Duration,
    /// Size of a log segment.
    pub segment_size_bytes: u64,
    /// Longest value: makes commits of several pages, and entries that the log still accepts.
    pub value_long_max: usize,
    /// Steps that one turn of a shard may take.
    pub turn_steps: usize,
    /// Longest downtime after a crash.
    pub down_max: Duration,
    /// Longest hang of a disk.
    pub hang_max: Duration,
    /// Whether one disk still hangs when every other fault has ended: the other members must serve without it.
    pub hangs_in_calm: bool,
    /// Whether all disks are slow in the calm, if none hangs: a sync takes longer than an election timeout.
    pub slow_in_calm: bool,
    /// Longest network fault.
    pub network_fault_max: Duration,
    /// Mean time between two broken connections, in half of the runs.
    pub break_interval: Option<Duration>,
    /// Pairs of members whose links do not work from the beginning.
    pub unmet_pairs: usize,
    /// Longest time until such a link works.
    pub unmet_max: Duration,
    /// Largest number of voters and learners that the operator makes.
    pub group_max: usize,
    /// Whether each start of a member draws its own flags.
    pub has_mixed_flags: bool,
    /// `--election-timeout`; the longest one if the flags are mixed.
    pub election_timeout: Duration,
    /// Limits on what is in flight to a follower. Small ones let a leader die between two messages; others are those of
    /// production.
    pub windows: Windows,
    /// Bytes of recent entries that a member keeps in memory for its followers.
    pub recent_bytes_max: usize,
    /// Whether half of the damage to logs is read errors.
    pub has_read_errors: bool,
    /// When checkpoints are taken.
    pub checkpoints: CheckpointLimits,
    /// Thresholds for cold values, from always to only by the budget. Members differ, and take the next at each start.
    pub plain_bytes_max: [u64; 4],
    /// Checks before a change of the membership.
    pub membership: MembershipRules,
    /// Whether the operator waits for the response to a change before it asks for the next one.
    pub operator_waits: bool,
    /// Whether the operator switches between lease reads and quorum reads.
    pub read_modes: bool,
    /// Whether the operator switches lease reads on whenever they are off.
    pub wants_lease_reads: bool,
    /// Whether candidates ask for pre-votes.
    pub pre_vote: bool,
    pub adapts_timeouts: bool,
    /// Whether the operator changes the timeouts.
    pub sets_timeouts: bool,
    pub has_priorities: bool,
    /// Time between two checkpoints of a lease, in half of the runs.
    pub lease_checkpoint_interval: Option<Duration>,
    /// Network conditions during a storm.
    pub storm: Weather,
    /// Procedure with which the run begins.
    pub runbook: Option<Runbook>,
    /// Setup of new members.
    pub setup: Setup,
    /// Limits for large writes, mostly scaled down to the simulated values.
    pub bulk: BulkLimits,
}

impl Conditions {
    /// Makes these the conditions of one of several shards.
    pub(super) fn divide(&mut self, shard: ShardId, options: &Options) {
        let count = options.shards;
        self.shard = shard;
        self.prefixes = Prefixes::new((1..count).map(|number| format!("{number:02}/")).collect())
            .expect("a valid number of shards");
        // One shard begins these faults for all.
        if u64::from(shard.0) != options.seed % count as u64 {
            (self.hangs_in_calm, self.slow_in_calm) = (false, false);
        }
        self.runbook = None;
        // Only the root shard takes compactions, so the operator of a prefix shard could not free space.
        self.setup.limit.take_if(|_| shard != ShardId::ROOT);
        self.faults
            .retain(|(_, kind)| shard == ShardId::ROOT || *kind != FaultKind::Membership);
    }

    /// Draws the conditions of one seed.
    #[must_use]
    pub fn of(members: usize, seed: u64) -> Conditions {
        let dice = &mut Dice::new(seed, 1);
        // A stream of its own, so that these draws leave the other conditions of a seed as they are.
        let extra = &mut Dice::new(seed, 10);
        let mut faults = Vec::new();
        // The operator may add members to a lone one.
        let grows = members == 1 && dice.below(2) == 0;
        let peers = if members > 1 || grows {
            PEER_WEIGHTS
        } else {
            &[]
        };
        for &(kind, most) in WEIGHTS.iter().chain(peers) {
            let weight = if dice.below(4) == 0 {
                0
            } else {
                dice.between(1, most)
            };
            faults.push((u32::try_from(weight).expect("small"), kind));
        }
        let millis = Duration::from_millis;
        // A short log, so that a member needs a checkpoint after a short absence.
        let log_bytes_max = match members {
            1 => 30_000_000,
            _ => 4_000_000,
        };
        let mut checkpoints = CheckpointLimits {
            payload_bytes_min: dice.between(10_000, 400_000),
            log_bytes_max: dice.between(log_bytes_max / 30, log_bytes_max),
            states_bytes_max: [0, 50_000, u64::MAX][dice.place(3)],
            is_log_in_memory: Dice::new(seed, 14).below(8) == 0,
            grows_with_state: Dice::new(seed, 15).below(4) == 0,
        };
        let segment_size_bytes = [64, 128, 256, 1_024][dice.place(4)] * 1_024;
        checkpoints.log_bytes_max = checkpoints.log_bytes_max.max(4 * segment_size_bytes);
        // A transaction has up to four values.
        let value_long_max = Geometry::new(segment_size_bytes).entry_size_bytes_max() / 5;
        let mut conditions = Conditions {
            shard: ShardId::ROOT,
            prefixes: Prefixes::default(),
            faults,
            fault_interval: dice.time(millis(450), millis(850)),
            pursued_per_million: [0, 0, 200_000, 600_000][dice.place(4)],
            pursuit: dice.time(Duration::from_micros(500), millis(300)),
            new_leader_struck_per_million: [0, 0, 200_000, 600_000][dice.place(4)],
            again_per_million: [0, 0, 300_000, 700_000][dice.place(4)],
            lost_again_per_million: [0, 0, 100_000, 500_000][dice.place(4)],
            burst_interval: dice.time(millis(40), millis(80)),
            burst_max: dice.between(2, 6),
            patience: dice.time(millis(500), millis(7_000)),
            keys: dice.between(3, 40),
            sync_time: dice.time(Duration::from_micros(50), millis(4)),
            slow_sync_time: dice.time(millis(20), millis(400)),
            segment_size_bytes,
            plain_bytes_max: [16, 17, 18, 19]
                .map(|stream| [0, 3_000, 50_000, u64::MAX][Dice::new(seed, stream).place(4)]),
            has_read_errors: Dice::new(seed, 13).below(3) == 0,
            value_long_max: usize::try_from(value_long_max).expect("far below a segment"),
            turn_steps: [7, 64, 2_048, 2_048][dice.place(4)],
            down_max: dice.time(millis(20), millis(2_000)),
            hang_max: dice.time(millis(1_000), millis(12_000)),
            hangs_in_calm: dice.below(2) == 0,
            slow_in_calm: dice.below(2) == 0,
            network_fault_max: dice.time(millis(300), millis(8_000)),
            break_interval: (extra.below(2) == 0).then(|| extra.time(millis(500), millis(4_000))),
            unmet_pairs: match members {
                0..UNMET_MEMBERS_MIN => 0,
                _ => [0, 1, 2, 2][dice.place(4)],
            },
            unmet_max: dice.time(millis(1_500), millis(30_000)),
            group_max: match members {
                1 => dice.place(2) + 2,
                _ => GROUP_MAX,
            },
            has_mixed_flags: extra.below(2) == 0,
            election_timeout: match dice.below(5) {
                // Terms change while disks are still busy with the previous one.
                0 => dice.time(ELECTION_TIMEOUT_MIN, millis(300)),
                _ => dice.time(millis(300), millis(1_500)),
            },
            windows: windows(dice),
            recent_bytes_max: [0, 4_096, 65_536, 1 << 24][dice.place(4)],
            checkpoints,
            membership: MembershipRules {
                strict: dice.below(2) == 0,
                learners_max: dice.place(3) + 1,
                auto_promote: false,
            },
            operator_waits: dice.below(4) != 0,
            read_modes: dice.below(2) == 0,
            pre_vote: dice.below(4) != 0,
            storm: Weather {
                lost_per_million: dice.below(200_000),
                doubled_per_million: dice.below(200_000),
                held_per_million: dice.below(300_000),
                delay_min: Duration::from_micros(50),
                delay_max: dice.time(millis(1), millis(100)),
                held_max: dice.time(millis(10), millis(3_000)),
            },
            wants_lease_reads: extra.below(4) == 0,
            adapts_timeouts: dice.below(2) == 0,
            sets_timeouts: dice.below(3) == 0,
            has_priorities: dice.below(4) == 0,
            lease_checkpoint_interval: (dice.below(2) == 0)
                .then(|| dice.time(millis(500), millis(5_000))),
            runbook: None,
            setup: Setup::UPGRADED,
            bulk: BulkLimits {
                large_bytes: [256, 256, 2_048, LARGE_WRITE_BYTES][extra.place(4)],
                ..BulkLimits::default()
            },
        };
        if conditions.has_mixed_flags {
            // Long enough for other members to have a fraction of it.
            conditions.election_timeout = extra.time(millis(900), millis(1_500));
        }
        // With an even number of members, half of them are no minority.
        let has_minority = members > 1 && members % 2 == 1;
        let is_chosen = match members {
            0..UNMET_MEMBERS_MIN => dice.below(2) == 0,
            _ => conditions.unmet_pairs == 0,
        };
        if has_minority && is_chosen {
            conditions.runbook = Some(Runbook::ALL[dice.place(Runbook::ALL.len())]);
        }
        conditions.setup = Setup::draw(&conditions, &mut Dice::new(seed, 30));
        conditions
    }
}

fn windows(dice: &mut Dice) -> Windows {
    let production = Windows::default();
    Windows {
        append_bytes_max: [1, 16_384, production.append_bytes_max][dice.place(3)],
        inflight_frames_max: [1, 4, production.inflight_frames_max][dice.place(3)],
        ..production
    }
}
