//! Durations between the effects of a shard and the events that end them, for the metrics.

use super::meters::METERS;
use crate::base::Instant;
use crate::raft::Body;
use crate::shard::Shard;
use crate::shard::event::{CheckpointEffect, Effects, Event, LogEffect, PeerMessage};

/// Beginnings of the work in flight. There is one commit and one checkpoint at a time.
#[derive(Default)]
pub(super) struct Timing {
    commit: Instant,
    checkpoint: Instant,
}

impl Timing {
    pub(super) fn note_effects(&mut self, effects: &Effects, now: Instant) {
        if effects
            .log
            .iter()
            .any(|effect| matches!(effect, LogEffect::Commit(_)))
        {
            self.commit = now;
        }
        if effects
            .checkpoint
            .iter()
            .any(|effect| matches!(effect, CheckpointEffect::Begin(_)))
        {
            self.checkpoint = now;
        }
    }

    pub(super) fn note_event(&self, event: &Event<'_>, shard: &Shard, now: Instant) {
        let seconds = |began| now.since(began).as_secs_f64();
        match event {
            Event::CommitDurable(commit) => {
                METERS.log_sync.observe(seconds(self.commit));
                METERS.log_bytes.add(commit.bytes().len() as i64);
            }
            Event::CheckpointDurable(_) => METERS.checkpoint.observe(seconds(self.checkpoint)),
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
