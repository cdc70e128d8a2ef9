//! Narrow links: messages wait in the product's own queues, and take their time by their size.
//!
//! Each path is a connection of its own, and gets the whole rate. Rates and bounds are small, like the simulated values.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::shard::event::PeerMessage;
use kontiki_engine::shard::peer_queue::{Path, PeerQueue, path_of, weight};

use crate::clock::Moment;
use crate::cluster::{Cluster, Next};
use crate::trace::What;

/// Links that are narrow or still have a backlog, by sender and receiver.
pub(crate) type Pipes = BTreeMap<(usize, usize), Pipe>;

pub(crate) struct Pipe {
    bytes_per_second: u64,
    until: Moment,
    /// Lives of both members. Their connections end with either.
    lives: [Option<u32>; 2],
    lanes: BTreeMap<Path, Lane>,
}

struct Lane {
    queue: PeerQueue,
    /// Message on the wire, and the time at which its last byte leaves.
    sending: Option<(Moment, PeerMessage)>,
}

impl Cluster {
    /// Narrows both directions of one link of a member, or of all. Returns those peers.
    pub(crate) fn narrow(&mut self, number: usize, until: Moment) -> Vec<usize> {
        let mut peers = self.peers(number);
        if !peers.is_empty() && self.link_dice.below(2) == 0 {
            peers = vec![peers[self.link_dice.place(peers.len())]];
        }
        for &peer in &peers {
            self.narrow_link(number, peer, until);
            self.narrow_link(peer, number, until);
        }
        peers
    }

    pub(crate) fn narrow_link(&mut self, from: usize, to: usize, until: Moment) {
        let bytes_per_second = self.link_dice.between(20_000, 100_000);
        let client_bytes_max = [1_000, 1_000, 200_000][self.link_dice.place(3)];
        let lane = |path| {
            let queue = match path {
                Path::Ordered => PeerQueue::new(client_bytes_max),
                Path::Prompt | Path::Bulk => PeerQueue::default(),
            };
            (
                path,
                Lane {
                    queue,
                    sending: None,
                },
            )
        };
        let (lives, lanes) = (self.lives(from, to), Path::ALL.map(lane).into());
        self.pipes.entry((from, to)).or_insert(Pipe {
            bytes_per_second,
            until,
            lives,
            lanes,
        });
        self.line(
            from,
            What::Narrow {
                to,
                bytes_per_second,
            },
        );
    }

    pub(crate) fn send(&mut self, from: usize, to: usize, message: PeerMessage) {
        let Some(pipe) = self.pipe(from, to) else {
            let (path, _) = path_of(&message, &PeerQueue::default(), &PeerQueue::default());
            return self.post(from, to, path, message);
        };
        let (path, class) = path_of(
            &message,
            &pipe.lanes[&Path::Prompt].queue,
            &pipe.lanes[&Path::Ordered].queue,
        );
        let lane = pipe.lanes.get_mut(&path).expect("each path has a lane");
        let is_queued = lane.queue.push(class, message);
        self.statistics.messages_without_room += u64::from(!is_queued);
        self.transmit(from, to, path);
    }

    /// Posts the message whose last byte has left, and begins the next one.
    pub(crate) fn transmit(&mut self, from: usize, to: usize, path: Path) {
        let now = self.now;
        let Some(pipe) = self.pipe(from, to) else {
            return;
        };
        let lane = pipe.lanes.get_mut(&path).expect("each path has a lane");
        let sent = lane.sending.take_if(|(at, _)| *at <= now);
        if lane.sending.is_none()
            && let Some(next) = lane.queue.pop()
        {
            let span =
                Duration::from_micros(weight(&next) as u64 * 1_000_000 / pipe.bytes_per_second);
            let at = now.after(span).min(pipe.until).max(now);
            lane.sending = Some((at, next));
            self.schedule.plan(at, Next::Transmit(from, to, path));
        }
        if let Some((_, message)) = sent {
            self.post(from, to, path, message);
        }
    }

    /// Returns a narrow link, without the messages of connections that have ended.
    fn pipe(&mut self, from: usize, to: usize) -> Option<&mut Pipe> {
        let lives = self.lives(from, to);
        let pipe = self.pipes.get_mut(&(from, to))?;
        if std::mem::replace(&mut pipe.lives, lives) != lives {
            for lane in pipe.lanes.values_mut() {
                lane.queue.clear();
                lane.sending = None;
            }
        }
        if pipe.until <= self.now && pipe.lanes.values().all(|lane| lane.sending.is_none()) {
            self.pipes.remove(&(from, to));
        }
        self.pipes.get_mut(&(from, to))
    }

    fn lives(&self, from: usize, to: usize) -> [Option<u32>; 2] {
        [&self.members[from], &self.members[to]]
            .map(|member| member.process.as_ref().map(|_| member.life))
    }
}
