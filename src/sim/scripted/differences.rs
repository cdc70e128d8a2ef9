//! Scripted tests of differences: a base that is corrupt in memory, and the replay of a flood.

use std::time::Duration;

use kontiki_engine::base::FeatureLevel;
use kontiki_engine::keyspace::request::PutRequest;
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::checkpoints::CheckpointLimits;
use kontiki_engine::shard::event::WriteRequest;

use crate::checker::history::{edit_of, value_of};
use crate::clients::workload::key;
use crate::cluster::Cluster;
use crate::operator::runbooks::Runbook;

const DOCUMENT_BYTES: usize = 20_000;
const SECOND: Duration = Duration::from_secs(1);

impl Cluster {
    /// Waits for the newest level, and writes a document. Returns the leader.
    fn begin_document(&mut self) -> usize {
        self.run_until(|cluster| {
            let leader = cluster
                .first_leader()
                .and_then(|leader| cluster.shard(leader));
            leader.is_some_and(|shard| shard.cluster().feature_level() == FeatureLevel::NEWEST)
        });
        self.run_for(10 * SECOND);
        let leader = self.first_leader().expect("a leader");
        self.edit(leader);
        self.run_for(SECOND);
        leader
    }

    /// Puts a new version of the document, which must succeed.
    fn edit(&mut self, number: usize) {
        let name = (self.history.next_operation(), 0);
        self.call(
            number,
            WriteRequest::Put(PutRequest {
                key: key(0),
                value: edit_of(name, &value_of(0, 0, DOCUMENT_BYTES), 0..0, 0),
                ..PutRequest::default()
            }),
        );
    }

    fn call(&mut self, number: usize, request: WriteRequest) {
        let done = self.statistics.done;
        assert_eq!(self.ask(number, request.into(), "scripted", false), Ok(()));
        self.run_until(|cluster| cluster.asked.is_empty());
        assert_eq!(self.statistics.done, done + 1);
    }

    /// Waits until all members have committed everything, which compares their digests.
    fn await_agreement(&mut self) {
        let revision = Some(self.history.model().revision());
        let committed = |shard: &Shard| shard.keyspace().committed_revision();
        self.run_until(|cluster| {
            (0..3).all(|number| cluster.shard(number).map(committed) == revision)
        });
    }

    fn corrupt_document(&mut self, number: usize) {
        let process = self.members[number].process.as_mut().expect("it runs");
        assert!(process.shard.corrupt_value(&key(0), DOCUMENT_BYTES));
    }
}

/// Returns a cluster that takes no checkpoint for these few puts. A checkpoint would notice a corrupt value first.
fn without_checkpoints() -> Cluster {
    let mut cluster = Cluster::scripted(3);
    for member in &mut cluster.members {
        member.conditions.checkpoints = CheckpointLimits::default();
    }
    cluster
}

/// Goal: a follower with a corrupt base stops and is rebuilt, while the other members commit.
#[test]
fn follower_with_a_corrupt_base_is_rebuilt() {
    let mut cluster = without_checkpoints();
    let leader = cluster.begin_document();
    let follower = (leader + 1) % 3;
    cluster.conditions.runbook = Some(Runbook::FollowerDiverges);
    cluster.corrupt_document(follower);
    cluster.edit(leader);
    cluster.run_until(|cluster| cluster.shard(follower).is_some_and(Shard::is_fenced));
    cluster.edit(leader);
    cluster.run_until(|cluster| cluster.statistics.rebuilt == 1);
    cluster.edit(follower);
    assert_eq!(cluster.statistics.differences, 3);
    assert_eq!(cluster.statistics.crashes, 1);
    cluster.await_agreement();
}

/// Goal: a leader with a corrupt base stops, instead of serving that version.
#[test]
#[should_panic(expected = "checksum mismatch in the value of revision")]
fn leader_with_a_corrupt_base_stops() {
    let mut cluster = without_checkpoints();
    let leader = cluster.begin_document();
    cluster.corrupt_document(leader);
    cluster.edit(leader);
}

/// Goal: tiny differences make checkpoints due by half the size of their values, so a restart rebuilds only a few of them.
#[test]
fn replay_of_a_flood_is_bounded() {
    const PUTS_PER_CHECKPOINT: u64 = 10;
    let mut cluster = without_checkpoints();
    for member in &mut cluster.members {
        member.conditions.checkpoints.payload_bytes_min =
            PUTS_PER_CHECKPOINT * DOCUMENT_BYTES as u64 / 2;
    }
    let leader = cluster.begin_document();
    // Fewer versions than would bring a whole one.
    for _ in 0..5 * PUTS_PER_CHECKPOINT {
        cluster.edit(leader);
        let (revision, physical) = (cluster.history.seen(), true);
        cluster.call(leader, WriteRequest::Compact { revision, physical });
        cluster.run_for(SECOND / 10);
    }
    assert_eq!(cluster.statistics.differences, 5 * PUTS_PER_CHECKPOINT);
    for number in 0..3 {
        cluster.crash(number, None);
        assert_eq!(cluster.start(number), Ok(()));
        let replayed = cluster
            .shard(number)
            .expect("it runs")
            .keyspace()
            .tally()
            .puts;
        assert!(replayed <= PUTS_PER_CHECKPOINT + 1, "{replayed} puts");
    }
}
