//! Hands an event to a member and performs its effects, one after the other.
//!
//! A trap may end the member between any two effects; the rest then never happens.

use std::time::Duration;

use kontiki_engine::base::limits::TICK_MILLIS;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::shard::event::{Event, Notice, PeerMessage};

use super::{Watched, member_number};
use crate::checker::Verdict;
use crate::clients::watchers::WATCH_CORE;
use crate::cluster::{Cluster, Next};
use crate::siblings::News;
use crate::trace::What;

/// Delay of timers: clocks are not exact, and a late member is not called again within one moment.
const TICK_LATE: Duration = Duration::from_micros(50);
/// Idle time before a seal. Shorter than a server's, so that busy runs have seals too.
const SEAL_IDLE: Duration = Duration::from_millis(1);
/// Turns within one moment after which a shard counts as hung.
const TURNS_PER_MOMENT_MAX: u32 = 1_000_000;
/// Interval, in events, between comparisons of the accepted directories: each one takes long.
const DIRECTORIES_COMPARED_EVERY: u64 = 64;

impl Cluster {
    pub(crate) fn hand_in(&mut self, number: usize, event: Event<'_>) -> Verdict {
        self.turn(number, Some(event))
    }

    /// Runs a turn of a member with one event, or for a timer of its shard.
    pub(crate) fn turn(&mut self, number: usize, event: Option<Event<'_>>) -> Verdict {
        self.turns_of_moment += 1;
        assert!(
            self.turns_of_moment < TURNS_PER_MOMENT_MAX,
            "a shard has work for ever"
        );
        let member = &mut self.members[number];
        let Some(process) = &mut member.process else {
            return Ok(());
        };
        let (now, life) = (member.clock.read(self.now), member.life);
        process.hub.begin_turn(&process.shard);
        process.shard.begin_turn(now);
        if let Some(event) = event {
            // Other messages of this moment share the next event.
            let is_raft = matches!(
                event,
                Event::Peer {
                    message: PeerMessage::Raft { .. },
                    ..
                }
            );
            let event = match is_raft && self.schedule.next_time() != Some(self.now) {
                true => Some(event),
                false => process.shard.queue_message(event, now),
            };
            let Some(event) = event else {
                self.statistics.appends_queued += u64::from(is_raft);
                self.schedule.plan(self.now, Next::Turn(number, life));
                return Ok(());
            };
            self.handle(number, event)?;
        }
        if self
            .process(number, life)
            .is_some_and(|process| process.shard.release_writes(now).is_some())
        {
            self.statistics.write_rounds += 1;
            self.perform(number)?;
            self.handle(number, Event::Continue)?;
        }
        self.end_turn(number)?;
        self.feed_watches(number);
        self.plan_more(number);
        Ok(())
    }

    fn handle(&mut self, number: usize, event: Event<'_>) -> Verdict {
        let member = &mut self.members[number];
        let Some(process) = &mut member.process else {
            return Ok(());
        };
        self.statistics.sent.insert(&event);
        let mut steps = Steps::new(self.conditions.turn_steps);
        process.shard.handle(
            event,
            member.clock.read(self.now),
            &mut steps,
            &mut self.effects,
        );
        self.note(number);
        self.observe(number)?;
        self.observe_v2(number)
    }

    /// Ends a member's turn, performs its effects, and plans the release of the messages that it holds.
    fn end_turn(&mut self, number: usize) -> Verdict {
        let member = &mut self.members[number];
        let Some(process) = &mut member.process else {
            return Ok(());
        };
        let local = member.clock.read(self.now);
        if let Some(due) = process.shard.end_turn(local, &mut self.effects) {
            let at = self
                .now
                .after(member.clock.true_time(due.since(local)) + TICK_LATE);
            if process.release_planned <= self.now || at < process.release_planned {
                process.release_planned = at;
                self.statistics.appends_held += u64::from(process.shard.queued_write_count() == 0);
                self.schedule.plan(at, Next::Release(number, member.life));
            }
        }
        self.perform(number)
    }

    /// Traces a member's notices about checkpoints in transfer.
    fn note(&mut self, number: usize) {
        for notice in std::mem::take(&mut self.effects.notices) {
            let (what, id) = match notice {
                Notice::SyncStalled { .. } => {
                    self.line(number, What::Says("sync stalled"));
                    continue;
                }
                Notice::Diverged(_) | Notice::RebuildFailed(_) => {
                    self.line(number, What::Says("diverged"));
                    continue;
                }
                Notice::DiskFull => {
                    self.line(number, What::Says("disk full"));
                    continue;
                }
                Notice::NearLimit { .. } => continue,
                Notice::FitLeader(_) => {
                    self.statistics.fitness_transfers += 1;
                    self.line(
                        number,
                        What::Says("hands over to a member that reaches the root"),
                    );
                    continue;
                }
                Notice::LargerLeader(_) => {
                    self.line(number, What::Says("hands over to a larger budget"));
                    continue;
                }
                Notice::MemoryFull { .. }
                | Notice::FollowersFull { .. }
                | Notice::AboveBudget { .. }
                | Notice::CursorsEnded => {
                    self.line(number, What::Says("memory full"));
                    continue;
                }
                Notice::PreferredLeader(_) => {
                    self.statistics.priority_transfers += 1;
                    self.note_hand_over(number);
                    self.line(number, What::Says("hands over to a higher priority"));
                    continue;
                }
                Notice::DiskHasRoom => {
                    self.line(number, What::Says("disk has room"));
                    continue;
                }
                Notice::Compacting { .. } => {
                    self.line(number, What::Says("compacts"));
                    continue;
                }
                Notice::SteppedDown(_) => {
                    self.line(number, What::Says("leads no longer"));
                    continue;
                }
                Notice::FollowerLostEntries { .. } => {
                    self.line(number, What::Says("follower forgot"));
                    continue;
                }
                Notice::EntriesLost(_) => {
                    self.line(number, What::Says("notices lost entries"));
                    self.statistics.old_copies += 1;
                    let member = &self.members[number];
                    assert!(
                        member.may_lack_entries(),
                        "member {number} has lost nothing, and begins a rebuild"
                    );
                    continue;
                }
                Notice::PeerRejected { .. } => {
                    self.line(number, What::Says("refuses a peer"));
                    continue;
                }
                Notice::LogUnreadable { index, .. } => {
                    let index = index.0;
                    let what = "log unreadable";
                    self.line(number, What::Transfer { what, index });
                    continue;
                }
                Notice::TransferBegins { id, .. } => ("begins", id),
                Notice::TransferAbandoned { id, .. } => {
                    self.statistics.transfers_abandoned += 1;
                    ("abandoned", id)
                }
                Notice::Unreadable { id } => {
                    self.statistics.bad_checkpoints += 1;
                    ("unreadable", id)
                }
                Notice::BlockRefused { id, .. } => ("block refused", id),
                Notice::Refused { id, .. } => ("refused", id),
                Notice::Reloading { id } => {
                    self.statistics.checkpoint_reloads += 1;
                    ("reloading", id)
                }
                Notice::Installed { id } => {
                    self.statistics.checkpoint_installs += 1;
                    self.members[number].installed_at = self.now;
                    if let Some(process) = &mut self.members[number].process {
                        // The state was replaced, so observation starts anew, as after a restart.
                        process.watched = Watched {
                            leads: process.watched.leads,
                            leads_since: process.watched.leads_since,
                            ..Watched::default()
                        };
                    }
                    ("installed", id)
                }
            };
            let index = id.index.0;
            self.line(number, What::Transfer { what, index });
        }
    }

    /// Performs a member's effects in order; a trap may end that anywhere.
    fn perform(&mut self, number: usize) -> Verdict {
        let mut effects = std::mem::take(&mut self.effects);
        let mut alive = match effects.store_level.take() {
            Some(level) => self.store_level(number, level)?,
            None => true,
        };
        let admission = effects.admission.take();
        if let Some(process) = &mut self.members[number].process {
            if let Some(admission) = admission {
                process.admission = admission;
            }
            if self
                .statistics
                .events
                .is_multiple_of(DIRECTORIES_COMPARED_EVERY)
                && !process.shard.is_fenced()
            {
                let admission = process.shard.admission();
                assert_eq!(process.admission, admission, "a change was not said");
            }
        }
        for effect in effects.log.drain(..) {
            alive = alive && self.survives(number);
            if alive {
                self.check_commit(number, &effect)?;
                self.log_effect(number, effect);
            }
        }
        for effect in effects.checkpoint.drain(..) {
            alive = alive && self.survives(number);
            if alive {
                self.check_checkpoint(number, &effect)?;
                self.checkpoint_effect(number, effect);
            }
        }
        for (to, message) in effects.messages.drain(..) {
            alive = alive && self.survives(number);
            if alive {
                let to = member_number(to);
                self.pledge(number, to, &message)?;
                self.send(number, to, message);
            }
        }
        for job in effects.jobs.drain(..).filter(|_| alive) {
            self.start_job(number, job);
        }
        for read in effects.log_reads.drain(..) {
            if alive {
                let life = self.members[number].life;
                let after = self.dice.around(self.conditions.sync_time);
                self.plan_in(after, Next::LogRead(number, life, Box::new(read)));
            }
        }
        if let Some(known) = effects.known_members.take()
            && alive
        {
            let life = self.members[number].life;
            let after = self.sync_time(number);
            self.plan_in(after, Next::Known(number, life, Box::new(known)));
        }
        for question in effects.questions.drain(..).filter(|_| alive) {
            self.siblings.news.push(News::Question(number, question));
        }
        for answer in effects.answers.drain(..) {
            alive = alive && self.survives(number);
            if !alive {
                continue;
            }
            if answer.ticket.core == WATCH_CORE {
                self.answer_watch(number, answer);
            } else {
                self.answered(number, &answer)?;
            }
        }
        let end = effects.end.take().filter(|_| alive);
        self.effects = effects;
        end.map_or(Ok(()), |reason| self.ended(number, reason))
    }

    /// Returns whether the member lives to perform its next effect.
    pub(crate) fn survives(&mut self, number: usize) -> bool {
        let Some(trap) = &mut self.members[number].trap else {
            return true;
        };
        if trap.effects_left > 0 {
            trap.effects_left -= 1;
            return true;
        }
        if trap.writing {
            return true;
        }
        let power = trap.power;
        self.crash(number, power);
        false
    }

    /// Plans what a member wants later: a seal after idleness, or another turn.
    pub(crate) fn plan_more(&mut self, number: usize) {
        let member = &mut self.members[number];
        let life = member.life;
        let Some(process) = &mut member.process else {
            return;
        };
        let tick = member.clock.true_time(Duration::from_millis(TICK_MILLIS));
        let local = member.clock.read(self.now);
        let due = process
            .shard
            .next_deadline()
            .map(|deadline| member.clock.true_time(deadline.since(local)));
        // Not within this moment: a late member is not called again and again.
        let after = due.map_or(tick, |due| due.min(tick)) + TICK_LATE;
        let tick_at = self.now.after(after);
        let tick = process.tick_planned.is_none_or(|planned| planned > tick_at);
        if tick {
            process.tick_planned = Some(tick_at);
        }
        let seal = !process.seal_planned && process.shard.needs_seal();
        let has_work = process.shard.has_work() || process.hub.has_more();
        let turn = !process.turn_planned && has_work;
        process.seal_planned |= seal;
        process.turn_planned |= turn;
        if tick {
            self.schedule.plan(tick_at, Next::Tick(number, life));
        }
        if seal {
            self.plan_in(SEAL_IDLE, Next::Seal(number, life));
        }
        if turn {
            self.plan_in(Duration::from_micros(1), Next::Turn(number, life));
        }
    }

    pub(crate) fn seal(&mut self, number: usize, life: u32) -> Verdict {
        let now = self.members[number].clock.read(self.now);
        let Some(process) = self.process(number, life) else {
            return Ok(());
        };
        process.seal_planned = false;
        if now.since(process.last_write) >= SEAL_IDLE {
            return self.hand_in(number, Event::LogIdle);
        }
        self.plan_more(number);
        Ok(())
    }
}
