//! Durations between the effects of a shard and the events that end them, for the metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::{Index, Instant, MemberId};
use kontiki_engine::checkpoint::Source;
use kontiki_engine::raft::Body;
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::event::{CheckpointEffect, Effects, Event, LogEffect, PeerMessage};
use kontiki_host::clock::wall;
use kontiki_runtime::io::meters::{METERS, TransferMeters};

/// Beginnings of the work in flight. There is one commit and one checkpoint at a time.
#[derive(Default)]
pub(super) struct Timing {
    commit: Instant,
    checkpoint: Instant,
    checkpoint_sync: (Instant, Source),
    /// Last floor that was seen, and the beginning of reclaim while it lasts.
    floor: Option<i64>,
    compaction: Option<Instant>,
    sending: Transfers,
    receiving: Transfers,
}

/// Peer and index of a checkpoint in transfer.
type Transfer = (MemberId, Index);

/// Beginnings of the transfers in one direction.
#[derive(Default)]
struct Transfers(BTreeMap<Transfer, Instant>);

impl Transfers {
    fn follow(
        &mut self,
        present: &[Transfer],
        has_arrived: impl Fn(Transfer) -> bool,
        meters: &TransferMeters,
        now: Instant,
    ) {
        for (ended, began) in self
            .0
            .extract_if(.., |transfer, _| !present.contains(transfer))
        {
            let peer = [ended.0.to_string()];
            meters.in_flight.with_label_values(&peer).set(0);
            if has_arrived(ended) {
                meters.successes.with_label_values(&peer).inc();
                meters
                    .seconds
                    .with_label_values(&peer)
                    .observe(now.since(began).as_secs_f64());
            } else {
                meters.failures.with_label_values(&peer).inc();
            }
        }
        for transfer in present {
            self.0.entry(*transfer).or_insert_with(|| {
                meters
                    .in_flight
                    .with_label_values(&[transfer.0.to_string()])
                    .set(1);
                now
            });
        }
    }
}

impl Timing {
    pub(super) fn commit_age(&self, now: Instant) -> Duration {
        now.since(self.commit)
    }

    pub(super) fn note_effects(&mut self, effects: &Effects, now: Instant) {
        if effects
            .log
            .iter()
            .any(|effect| matches!(effect, LogEffect::Commit(_)))
        {
            self.commit = now;
        }
        for effect in &effects.checkpoint {
            match effect {
                CheckpointEffect::Begin(_) => self.checkpoint = now,
                CheckpointEffect::Finish(_, source) => self.checkpoint_sync = (now, *source),
                _ => {}
            }
        }
    }

    /// Follows the work that has no event at its end.
    pub(super) fn end_turn(&mut self, shard: &Shard, now: Instant) {
        if !(self.sending.0.is_empty() && self.receiving.0.is_empty())
            || shard.checkpoint_receivers().next().is_some()
            || shard.checkpoint_sender().is_some()
        {
            self.follow_transfers(shard, now);
        }
        self.follow_compaction(shard, now);
    }

    #[cold]
    fn follow_transfers(&mut self, shard: &Shard, now: Instant) {
        let raft = shard.raft();
        let receivers: Vec<_> = shard.checkpoint_receivers().collect();
        let has_arrived = |(to, index)| {
            raft.progress(to)
                .is_some_and(|progress| progress.matched >= index || progress.next > index)
        };
        self.sending
            .follow(&receivers, has_arrived, &METERS.sending, now);
        self.receiving.follow(
            shard.checkpoint_sender().as_slice(),
            |(_, index)| raft.commit() >= index,
            &METERS.receiving,
            now,
        );
    }

    fn follow_compaction(&mut self, shard: &Shard, now: Instant) {
        let floor = shard.keyspace().compacted_revision();
        if self
            .floor
            .replace(floor)
            .is_some_and(|before| before < floor)
        {
            self.compaction.get_or_insert(now);
        }
        if let Some(began) = self
            .compaction
            .take_if(|_| shard.keyspace().reclaimed_through() >= floor)
        {
            let took = now.since(began);
            METERS.compaction_millis.observe(took.as_secs_f64() * 1e3);
            METERS.last_compaction.set(wall().as_secs().cast_signed());
            tracing::info!(
                compact_revision = floor,
                ?took,
                "finished scheduled compaction"
            );
        }
    }

    pub(super) fn note_event(&mut self, event: &Event<'_>, shard: &Shard, now: Instant) {
        let seconds = |began| now.since(began).as_secs_f64();
        match event {
            Event::CommitDurable(commit) => {
                METERS.log_sync.observe(seconds(self.commit));
                METERS.log_write.observe(seconds(self.commit));
                METERS.log_bytes.add(commit.size_bytes() as i64);
            }
            Event::CheckpointDurable(_) => {
                let (whole, sync) = match self.checkpoint_sync.1 {
                    Source::Log => (&METERS.checkpoint, &METERS.checkpoint_sync),
                    Source::Member => (
                        &METERS.received_checkpoint,
                        &METERS.received_checkpoint_sync,
                    ),
                };
                whole.observe(seconds(self.checkpoint));
                sync.observe(seconds(self.checkpoint_sync.0));
            }
            Event::Peer {
                from,
                message: PeerMessage::Raft { message, .. },
                ..
            } => {
                if let Body::HeartbeatResponse(response) = &message.body
                    && message.term == shard.raft().term()
                    && shard.raft().progress(*from).is_some()
                {
                    METERS
                        .round_trip
                        .with_label_values(&[from.to_string()])
                        .observe(seconds(response.sent));
                }
            }
            _ => {}
        }
    }
}
