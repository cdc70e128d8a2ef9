//! Connections that break or fall silent while both members keep running.
//!
//! A break hits one path or both, in one direction or both. Messages are lost until the new connection works. Each end
//! notices the break at a time of its own, or never. Messages of the old connection may arrive after those of the new.

use std::time::Duration;

use crate::cluster::{Cluster, Next, Phase};
use crate::conditions::FaultKind;
use crate::network::{Link, Path, Silence};
use crate::trace::What;

/// Upper bounds of a silence, from a reset to a gap in which the kernel gives up.
const SILENCES_MAX_MS: [u64; 4] = [2, 50, 500, 2_200];
/// Shortest silence. It outlasts the messages in flight.
const SILENCE_MIN: Duration = Duration::from_millis(1);
/// Time from which a member takes the end of a connection for silence, and not for a reset.
const LONG_SILENCE: Duration = Duration::from_secs(1);
/// Longest time after a silence until an end notices it.
const NOTICED_MAX: Duration = Duration::from_millis(100);

impl Cluster {
    /// Plans the next break among the random faults, in the runs that have them.
    pub(crate) fn plan_break(&mut self) {
        if let Some(interval) = self.conditions.break_interval {
            let after = self.link_dice.around(interval);
            self.plan_in(after, Next::Break);
        }
    }

    /// Breaks a connection of the leader, or of any member without one. Sometimes all its connections fall silent.
    pub(crate) fn break_any(&mut self) {
        if self.phase != Phase::Faults {
            return;
        }
        self.plan_break();
        let present = self.present();
        let any = present[self.link_dice.place(present.len())];
        let leader = present.into_iter().find(|&number| self.leads(number));
        let number = leader.unwrap_or(any);
        if self.link_dice.below(4) != 0 {
            self.break_connection(number);
            return;
        }
        let span = self.link_dice.around(self.conditions.election_timeout);
        self.isolate(number, span);
        if self.conditions.has_mixed_flags && self.link_dice.below(2) == 0 {
            self.restart_peers(number);
        }
    }

    /// Restarts the peers of a member at once. They return with other flags than those of their last promises.
    fn restart_peers(&mut self, number: usize) {
        for peer in self.peers(number) {
            if self.members[peer].process.is_some() {
                self.crash(peer, None);
                self.plan_in(SILENCE_MIN, Next::Start(peer));
            }
        }
    }

    /// Drops all messages from and to a member for a time. No connection is closed.
    pub(crate) fn isolate(&mut self, number: usize, span: Duration) {
        let silence = Silence {
            until: self.now.after(span),
            late_per_million: 0,
        };
        for peer in self.peers(number) {
            for (from, to) in [(number, peer), (peer, number)] {
                for path in Path::ALL {
                    self.network.silence(Link { from, to, path }, silence);
                }
            }
        }
        self.line(number, What::Isolated(span));
        *self.statistics.faults.entry(FaultKind::Break).or_default() += 1;
    }

    /// Breaks the connection between this member and a peer. Returns the duration of the silence.
    pub(crate) fn break_connection(&mut self, one: usize) -> Duration {
        let peers = self.peers(one);
        if peers.is_empty() {
            return Duration::ZERO;
        }
        let dice = &mut self.link_dice;
        let other = peers[dice.place(peers.len())];
        let span_max = Duration::from_millis(SILENCES_MAX_MS[dice.place(SILENCES_MAX_MS.len())]);
        let span = dice.time(SILENCE_MIN, span_max);
        let ends = [(one, other), (other, one)];
        let directions = one_or_both(&ends, dice.place(4));
        let paths = one_or_both(&Path::ALL, dice.place(4));
        let silence = Silence {
            until: self.now.after(span),
            late_per_million: [0, 0, 500_000][dice.place(3)],
        };
        for &(from, to) in directions {
            for &path in paths {
                self.network.silence(Link { from, to, path }, silence);
                self.line(from, What::Silent { to, path, span });
            }
        }
        for (member, peer) in ends {
            let after = match self.link_dice.below(4) {
                0 => continue,
                1 => Duration::ZERO,
                2 => span,
                _ => self.link_dice.time(Duration::ZERO, span + NOTICED_MAX),
            };
            let noticed = if after < LONG_SILENCE {
                Next::Disconnected
            } else {
                Next::Silent
            };
            self.plan_in(after, noticed(member, peer));
        }
        *self.statistics.faults.entry(FaultKind::Break).or_default() += 1;
        span
    }
}

/// Returns the element at `place`, or both if there is none.
fn one_or_both<T>(both: &[T; 2], place: usize) -> &[T] {
    both.get(place..=place).unwrap_or(both)
}
