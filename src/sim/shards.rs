//! All shards of a run, on one line of time, and the promises between them.
//!
//! Each shard has its own clients, checkers and faults. So the replicas of a member fail apart from each other, which is harder
//! than in a real process. In the later phases of a run, all shards have the same faults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_engine::base::{Index, LeaseId, ShardId};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::shard::event::Ticket;

use super::Options;
use super::checker::{Promise, Verdict, broken};
use super::clock::Moment;
use super::cluster::{Cluster, DRAIN_TIME, Next};
use super::member::Member;
use super::report::Statistics;
use super::siblings::{MAIL_TIME, News, SIBLING_CORE};
use super::trace::Trace;
use crate::clients::workload::LEASES_USED;

/// Time within which prefix shards follow the end of a lease, without faults.
const FOLLOW_TIME: Duration = Duration::from_secs(1);
/// Time after the faults within which each prefix shard has paired its revisions with the root shard's.
const PAIR_TIME: Duration = Duration::from_secs(15);

pub(super) struct Shards {
    groups: Vec<Cluster>,
    /// Shard of the last event or check.
    present: usize,
    /// Newest committed state of the root shard.
    root_index: Index,
    root_floor: i64,
    leases: Vec<LeaseId>,
    ended: BTreeMap<LeaseId, Mark>,
    revoked: BTreeSet<LeaseId>,
    /// First commit of each revision of the root shard.
    reached: Vec<Mark>,
}

/// A moment, with the committed revision of each shard.
#[derive(Clone)]
struct Mark {
    at: Moment,
    revisions: Vec<i64>,
}

impl Shards {
    pub(super) fn new(options: Options) -> Shards {
        let groups = (0..)
            .take(options.shards)
            .map(|shard| Cluster::new(options, ShardId(shard)))
            .collect();
        Shards {
            groups,
            present: 0,
            root_index: Index(0),
            root_floor: 0,
            leases: Vec::new(),
            ended: BTreeMap::new(),
            revoked: BTreeSet::new(),
            reached: Vec::new(),
        }
    }

    /// Runs until the end or the first violation.
    pub(super) fn run(&mut self) -> Verdict {
        self.groups.iter_mut().for_each(Cluster::begin);
        loop {
            self.present = (0..self.groups.len())
                .min_by_key(|shard| self.groups[*shard].schedule.next_time())
                .expect("there is a shard");
            let group = &mut self.groups[self.present];
            let before = group.history.model().revision();
            if !group.step()? {
                return self.finish();
            }
            if self.groups.len() == 1 {
                let news = &mut self.groups[0].siblings.news;
                news.retain(|news| matches!(news, News::CalmOver));
            } else if self.present == 0 {
                self.observe_root();
                self.mirror_members();
                self.share_faults();
            } else {
                self.observe_prefix_shard(before)?;
                self.share_faults();
            }
            self.pass_news(self.present)?;
        }
    }

    pub(super) fn statistics(&self) -> Statistics {
        let mut all = Statistics::default();
        for group in &self.groups {
            all += &group.statistics();
        }
        Statistics {
            simulated_nanos: self.now().0,
            ..all
        }
    }

    /// Returns the trace of the shard that has ended the run.
    pub(super) fn trace(&self) -> &Trace {
        &self.groups[self.present].trace
    }

    fn now(&self) -> Moment {
        self.groups[self.present].now
    }

    fn pass_news(&mut self, from: usize) -> Verdict {
        let now = self.now();
        for news in std::mem::take(&mut self.groups[from].siblings.news) {
            match news {
                News::Question(number, question) => {
                    let (member, to) = (&self.groups[from].members[number], question.to.place());
                    let ticket = Ticket {
                        core: SIBLING_CORE,
                        connection: self.groups[from].conditions.shard.0,
                        generation: member.life,
                        request: question.number,
                    };
                    let patience = question.deadline.since(member.clock.read(now));
                    self.groups[to].take_question(
                        number,
                        question.with_ticket(ticket),
                        patience,
                        now,
                    );
                    self.pass_news(to)?;
                }
                News::Answer(number, answer) => {
                    let Ticket {
                        connection,
                        generation,
                        ..
                    } = answer.ticket;
                    self.groups[connection as usize].schedule.plan(
                        now.after(MAIL_TIME),
                        Next::Answered(number, generation, Box::new(answer)),
                    );
                }
                News::Revoked(lease) => {
                    self.revoked.insert(lease);
                    self.has_no_keys(lease)?;
                }
                News::NotFound(lease) if self.leases.contains(&lease) => {
                    return Err(broken(
                        Promise::LeaseTime,
                        format_args!("shard {from} denies {lease:?}, which exists"),
                    ));
                }
                News::NotFound(_) => {}
                News::CalmOver => self.begin_lasting(now)?,
                News::Cuts(cuts) => {
                    for group in &mut self.groups[1..] {
                        group.siblings.root_cuts = Some(cuts.clone());
                    }
                }
            }
        }
        Ok(())
    }

    /// Begins the lasting faults, if all shards are ready and have the same voters.
    fn begin_lasting(&mut self, now: Moment) -> Verdict {
        let mut all = self.groups.iter().map(Cluster::lasting_voters);
        let voters = all.next().flatten();
        let voters = voters.filter(|voters| all.all(|other| other.as_ref() == Some(voters)));
        let timeout = self.groups.iter().map(Cluster::longest_timeout).max();
        for group in &mut self.groups {
            group.now = now;
            group.begin_lasting(voters.clone(), timeout.unwrap_or_default())?;
        }
        Ok(())
    }

    /// Gives all shards the faults of disks in the calm, and tells them whether every shard commits.
    fn share_faults(&mut self) {
        let all_commit = self.groups.iter().all(|group| group.lasting.commits);
        let present = &self.groups[self.present];
        let (now, hung, slow) = (present.now, present.hung_in_calm, present.slow_in_calm);
        for group in &mut self.groups {
            group.siblings.all_commit = all_commit;
            group.slow_in_calm = group.slow_in_calm.or(slow);
            if let (None, Some((number, excused_until))) = (group.hung_in_calm, hung) {
                group.now = now;
                group.hang_in_calm_at(number, excused_until);
            }
        }
    }

    fn observe_root(&mut self) {
        let Some(keyspace) = keyspaces(&self.groups[0])
            .find(|keyspace| keyspace.committed_index() > self.root_index)
        else {
            return;
        };
        let mark = Mark {
            at: self.now(),
            revisions: self
                .groups
                .iter()
                .map(|group| group.history.model().revision())
                .collect(),
        };
        (self.root_index, self.root_floor) = (
            keyspace.committed_index(),
            keyspace.compacted_revision().max(0),
        );
        for lease in std::mem::replace(&mut self.leases, keyspace.committed_leases()) {
            if !self.leases.contains(&lease) {
                self.ended.insert(lease, mark.clone());
            }
        }
        self.reached
            .resize(keyspace.committed_revision() as usize + 1, mark);
        let newest = self.groups[0].leases.newest(LEASES_USED);
        for group in &mut self.groups[1..] {
            group.siblings.root_leases = Some(newest.clone());
        }
    }

    /// Starts and retires the replicas of prefix shards with those of the root shard.
    fn mirror_members(&mut self) {
        let (root, others) = self.groups.split_first_mut().expect("there is a shard");
        for group in others {
            for (number, member) in root.members.iter().enumerate() {
                if number == group.members.len() {
                    group.members.push(Member::new(
                        number,
                        0,
                        &group.conditions,
                        &mut group.dice,
                        root.now,
                    ));
                    group.schedule.plan(root.now, Next::Start(number));
                }
                if member.retired && !group.members[number].retired {
                    group.now = root.now;
                    group.retire(number);
                }
            }
        }
    }

    /// Checks the floor, and the revisions behind `before`.
    fn observe_prefix_shard(&self, before: i64) -> Verdict {
        let (shard, group) = (self.present, &self.groups[self.present]);
        let model = group.history.model();
        let mut changes = (before + 1..=model.revision())
            .filter_map(|revision| model.changes(revision))
            .flatten();
        if let Some(late) =
            changes.find(|change| change.value.is_some() && self.revoked.contains(&change.lease))
        {
            return Err(broken(
                Promise::LeaseTime,
                format_args!(
                    "shard {shard} attaches a key to {:?}, which is revoked",
                    late.lease
                ),
            ));
        }
        let allowed = self
            .reached
            .get(self.root_floor as usize)
            .map_or(0, |mark| mark.revisions[shard]);
        match keyspaces(group)
            .map(Keyspace::compacted_revision)
            .find(|floor| *floor > allowed)
        {
            Some(floor) => Err(broken(
                Promise::NothingLost,
                format_args!(
                    "shard {shard} is compacted up to {floor}, and had {allowed} at the root shard's floor"
                ),
            )),
            None => Ok(()),
        }
    }

    fn has_no_keys(&self, lease: LeaseId) -> Verdict {
        let mut models = self.groups.iter().map(|group| group.history.model());
        match models.position(|model| !model.lease_keys(lease, model.revision()).is_empty()) {
            Some(shard) => Err(broken(
                Promise::LeaseTime,
                format_args!("shard {shard} has keys of {lease:?}, which has ended"),
            )),
            None => Ok(()),
        }
    }

    fn finish(&mut self) -> Verdict {
        let now = self.now();
        for shard in 0..self.groups.len() {
            self.present = shard;
            self.groups[shard].finish()?;
            let group = &self.groups[shard];
            if shard == 0 {
                group
                    .history
                    .finish(|lease, revision| group.leases.ended(lease, revision))?;
            } else {
                self.has_followed(shard)?;
            }
        }
        // Prefix shards ask the root shard at their ticks. The shard that ends the run has had none during its drain, while
        // the root shard may not have begun its own.
        let mut followed = self
            .ended
            .iter()
            .filter(|(_, mark)| now.since(mark.at) > FOLLOW_TIME + DRAIN_TIME);
        followed.try_for_each(|(lease, _)| self.has_no_keys(*lease))
    }

    /// Checks that a prefix shard has ended no lease before the root shard, and has its members and its compaction.
    fn has_followed(&self, shard: usize) -> Verdict {
        let group = &self.groups[shard];
        group
            .history
            .finish(|lease, revision| match self.ended.get(&lease) {
                Some(mark) if mark.revisions[shard] < revision => Ok(()),
                _ => Err(broken(
                    Promise::LeaseTime,
                    format_args!(
                        "shard {shard} ends {lease:?} in revision {revision}, before the root shard"
                    ),
                )),
            })?;
        let (own, wanted) = (group.group.newest(), self.groups[0].group.newest());
        if own != wanted {
            return Err(broken(
                Promise::Liveness,
                format_args!("shard {shard} has the members {own:?}, the root shard {wanted:?}"),
            ));
        }
        let calm = Moment(0).after(group.options.faults_for);
        let is_due = self.reached[self.root_floor as usize].at > calm.after(PAIR_TIME);
        let wanted = self
            .reached
            .iter()
            .rfind(|mark| is_due && mark.at < calm)
            .map(|mark| mark.revisions[shard]);
        let floor = keyspaces(group).map(Keyspace::compacted_revision).max();
        if floor < wanted {
            return Err(broken(
                Promise::Liveness,
                format_args!("shard {shard} is compacted up to {floor:?}, and not {wanted:?}"),
            ));
        }
        Ok(())
    }
}

fn keyspaces(group: &Cluster) -> impl Iterator<Item = &Keyspace> {
    group
        .members
        .iter()
        .filter_map(|member| Some(member.process.as_ref()?.shard.keyspace()))
}
