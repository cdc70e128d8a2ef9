//! Liveness of elections: if some voter can win, a leader commits soon, and then stays.
//!
//! Links, orders of logs and the ways to lose a leader are enumerated. Timeouts, delays and sync times are drawn from the
//! seed of each case.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::{Instant, MemberId};
use kontiki_engine::raft::{Membership, majority_size};

use crate::raft::cluster::{Cluster, Flight, known_disk};
use crate::raft::member::{ELECTION_TIMEOUT, Member, Options, Payload};

// Spans in election timeouts.
/// Longest time until all voters miss a leader: it steps down after one timeout, and its followers wait another.
const NOTICE: f64 = 2.0;
/// Longest time between two rounds of pre-votes: a retry, and half a timeout for another candidate.
const ROUND: f64 = 2.5;
/// Longest attempt. The winner asks, higher ranks insist for a timeout, and the winner asks again.
const ATTEMPT: f64 = ROUND + 1.0 + ROUND;
/// Timers are random, so campaigns may collide. That may cost one attempt.
const SOON: f64 = NOTICE + 2.0 * ATTEMPT;
/// Time in which pre-votes from before its election may depose a leader: a heartbeat interval and ten delays.
const RACE: f64 = 0.2;

/// Longest delay of a message, and longest sync.
const DELAY_MAX: Duration = Duration::from_millis(10);

/// Directed links that lose all messages.
type Cuts = BTreeSet<(MemberId, MemberId)>;

/// Event with which the links of a case come into force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Onset {
    /// All voters start. Some had entered the next term.
    Restart,
    /// A gap of all links ends, after retries have become as rare as they get.
    Gap,
    /// The cut links fall silent under a leader.
    Silence,
    /// The connections of the cut links close under a leader.
    Close,
}

impl Onset {
    const ALL: [Onset; 4] = [Onset::Restart, Onset::Gap, Onset::Silence, Onset::Close];

    fn has_leader(self) -> bool {
        matches!(self, Onset::Silence | Onset::Close)
    }
}

/// Order of the voters' logs.
#[derive(Debug)]
struct Logs {
    /// Entries beyond the shortest log.
    lengths: BTreeMap<MemberId, u64>,
    /// Leader that wrote them. No log is longer than its own.
    leader: MemberId,
}

impl Logs {
    /// Returns each order, ties included, with each possible leader.
    fn all(count: u64) -> Vec<Logs> {
        let mut all = Vec::new();
        for digits in 0..count.pow(count as u32) {
            let digit = |id: MemberId| (id, digits / count.pow(id.0 as u32 - 1) % count);
            let lengths: BTreeMap<_, _> = voters(count).map(digit).collect();
            let longest = lengths.values().collect::<BTreeSet<_>>().len() as u64 - 1;
            if lengths.values().all(|&length| length <= longest) {
                for leader in voters(count).filter(|id| lengths[id] == longest) {
                    let lengths = lengths.clone();
                    all.push(Logs { lengths, leader });
                }
            }
        }
        all
    }

    /// Returns whether this order stands for those that differ only in ids that no rule compares.
    ///
    /// Ids rank equal logs. Under a leader they also stagger all its followers, so only the leader may be renumbered.
    fn is_canonical(&self, onset: Onset) -> bool {
        if onset.has_leader() {
            let previous = self.lengths.get(&MemberId(self.leader.0 - 1));
            previous.is_none_or(|&length| length == self.lengths[&self.leader])
        } else {
            self.lengths.values().is_sorted() && self.leader.0 == self.count()
        }
    }

    fn count(&self) -> u64 {
        self.lengths.len() as u64
    }
}

#[derive(Debug)]
struct Case<'a> {
    onset: Onset,
    logs: &'a Logs,
    cuts: &'a Cuts,
    seed: u64,
}

impl Case<'_> {
    /// Returns whether this voter has two-way links to a majority, counting only the `willing` voters.
    fn reaches_majority(&self, id: MemberId, willing: impl Fn(MemberId) -> bool) -> bool {
        let is_cut = |other| self.cuts.contains(&(id, other)) || self.cuts.contains(&(other, id));
        let reached = voters(self.logs.count()).filter(|&other| willing(other) && !is_cut(other));
        reached.count() >= majority_size(self.logs.lengths.len())
    }

    /// Returns whether some voter can win, and the order lasts. A follower that catches up makes this another case.
    fn is_relevant(&self) -> bool {
        let Logs { lengths, leader } = self.logs;
        let catches_up = |id| lengths[&id] < lengths[leader] && !self.cuts.contains(&(*leader, id));
        let order_changes = self.onset.has_leader() && voters(self.logs.count()).any(catches_up);
        let can_win = |id| self.reaches_majority(id, |other| lengths[&other] <= lengths[&id]);
        !order_changes && voters(self.logs.count()).any(can_win)
    }

    /// Returns the cluster at the onset.
    fn begin(&self) -> Run {
        let (count, leader) = (self.logs.count(), self.logs.leader);
        let mut prng = Prng::from_seed(self.seed);
        let mut cluster = Cluster::empty(Options::default(), prng.next_u64());
        let ids: Vec<_> = voters(count).collect();
        let has_mixed_flags = prng.below(2) == 0;
        for &id in &ids {
            cluster.options = options(has_mixed_flags, &mut prng);
            cluster.start(
                id,
                known_disk(id, Membership::of_voters(voters(count)), &ids),
            );
        }
        cluster.tick(leader);
        cluster.now = cluster.now + 2 * ELECTION_TIMEOUT;
        cluster.tick(leader);
        cluster.settle();
        assert_eq!(cluster.leader(), Some(leader));
        for written in 0..self.logs.lengths[&leader] {
            let complete = voters(count).filter(|id| self.logs.lengths[id] == written);
            cluster.cuts.extend(complete.map(|id| (leader, id)));
            cluster.propose(leader, Payload::Data(written));
            cluster.settle();
        }
        let mut run = Run::new(cluster, prng);
        match self.onset {
            Onset::Restart => voters(count).for_each(|id| run.restart(id, has_mixed_flags)),
            Onset::Gap => {
                run.cluster.cuts = links(count).collect();
                run.until(run.after(2.0 * ROUND), |_| false);
            }
            Onset::Silence => {}
            Onset::Close => {
                for &(from, to) in self.cuts {
                    run.schedule_soon(Event::Closed { from, to });
                }
            }
        }
        run.cluster.cuts.clone_from(self.cuts);
        run
    }

    fn check(&self) {
        let mut run = self.begin();
        let serving = |cluster: &Cluster| {
            let mut rafts = cluster.members.values().map(|member| &member.raft);
            let leader = rafts.find(|raft| {
                raft.has_committed_in_term() && self.reaches_majority(raft.id(), |_| true)
            });
            leader.map(|raft| (raft.id(), raft.term()))
        };
        let deadline = run.after(SOON);
        let mut leader = serving(&run.cluster).filter(|_| self.onset.has_leader());
        while leader.is_none() {
            let is_elected = run.until(deadline, |cluster| serving(cluster).is_some());
            assert!(is_elected, "no leader in {SOON} timeouts: {self:?}");
            let elected = serving(&run.cluster);
            let is_deposed = run.until(run.after(RACE), |cluster| serving(cluster) != elected);
            leader = elected.filter(|_| !is_deposed);
        }
        let is_deposed = run.until(run.after(ROUND), |cluster| serving(cluster) != leader);
        assert!(!is_deposed, "{leader:?} was deposed: {self:?}");
    }
}

enum Event {
    Arrival(Flight),
    Synced(MemberId),
    Closed { from: MemberId, to: MemberId },
}

/// Cluster whose messages and syncs take time, and whose timers fire exactly.
struct Run {
    cluster: Cluster,
    prng: Prng,
    /// Constant for each link, so that messages keep their order and a lost race is lost in every round.
    delays: BTreeMap<(MemberId, MemberId), Duration>,
    /// By time and sequence number.
    events: BTreeMap<(Instant, u64), Event>,
    scheduled_count: u64,
}

impl Run {
    fn new(cluster: Cluster, mut prng: Prng) -> Run {
        let links = links(cluster.members.len() as u64);
        Run {
            delays: links.map(|link| (link, delay(&mut prng))).collect(),
            cluster,
            prng,
            events: BTreeMap::new(),
            scheduled_count: 0,
        }
    }

    fn restart(&mut self, id: MemberId, has_mixed_flags: bool) {
        self.cluster.crash(id, true);
        let disk = self.cluster.disks.get_mut(&id).expect("it has crashed");
        if self.prng.below(4) == 0 {
            disk.hard_state.term = disk.hard_state.term.next();
            disk.hard_state.vote = Some(id);
        }
        self.cluster.options = options(has_mixed_flags, &mut self.prng);
        self.cluster.restart(id);
        self.cluster.tick(id);
    }

    fn after(&self, timeouts: f64) -> Instant {
        self.cluster.now + ELECTION_TIMEOUT.mul_f64(timeouts)
    }

    fn schedule(&mut self, delay: Duration, event: Event) {
        self.scheduled_count += 1;
        let key = (self.cluster.now + delay, self.scheduled_count);
        self.events.insert(key, event);
    }

    fn schedule_soon(&mut self, event: Event) {
        let delay = delay(&mut self.prng);
        self.schedule(delay, event);
    }

    /// Runs until the condition holds, and returns whether that was before `end`.
    fn until(&mut self, end: Instant, condition: impl Fn(&Cluster) -> bool) -> bool {
        while !condition(&self.cluster) {
            self.start_io();
            let members = self.cluster.members.values();
            let timers = members.filter_map(|it| Some((it.raft.next_deadline()?, Some(it.id))));
            let event = self.events.keys().next().map(|&(at, _)| (at, None));
            let (at, timer) = timers.chain(event).min().unwrap_or((end, None));
            // The members' clocks count whole microseconds.
            let at = Instant(at.0.next_multiple_of(1_000));
            self.cluster.now = at.clamp(self.cluster.now, end);
            match timer {
                _ if at >= end => return false,
                Some(id) => self.cluster.tick(id),
                None => self.handle_event(),
            }
        }
        true
    }

    fn start_io(&mut self) {
        while let Some(flight) = self.cluster.network.pop_front() {
            let link = (flight.from, flight.to);
            if !self.cluster.cuts.contains(&link) {
                self.schedule(self.delays[&link], Event::Arrival(flight));
            }
        }
        let is_due = |member: &&mut Member| member.needs_sync() && !member.is_syncing();
        while let Some(member) = self.cluster.members.values_mut().find(is_due) {
            member.begin_sync();
            let event = Event::Synced(member.id);
            self.schedule_soon(event);
        }
    }

    fn handle_event(&mut self) {
        match self.events.pop_first().expect("an event is due").1 {
            Event::Arrival(flight) => self.cluster.deliver(flight),
            Event::Synced(id) => self.cluster.act(id, Member::end_sync),
            Event::Closed { from, to } => self.cluster.with(to, |raft, outputs, now| {
                raft.peer_disconnected(from, now, outputs);
            }),
        }
    }
}

/// With mixed flags, some voters ask for pre-votes four times as often.
fn options(has_mixed_flags: bool, prng: &mut Prng) -> Options {
    let mut options = Options::default();
    if has_mixed_flags && prng.below(2) == 0 {
        options.election_timeout /= 4;
    }
    options
}

fn delay(prng: &mut Prng) -> Duration {
    Duration::from_micros(1 + prng.below(DELAY_MAX.as_micros() as u64))
}

fn voters(count: u64) -> impl Iterator<Item = MemberId> {
    (1..=count).map(MemberId)
}

fn links(count: u64) -> impl Iterator<Item = (MemberId, MemberId)> {
    let pairs = voters(count).flat_map(move |from| voters(count).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

/// Returns every graph of two-way links.
fn two_way_graphs(count: u64) -> Vec<Cuts> {
    let mut graphs = vec![Cuts::new()];
    for (from, to) in links(count).filter(|(from, to)| from < to) {
        for mut cuts in graphs.clone() {
            cuts.extend([(from, to), (to, from)]);
            graphs.push(cuts);
        }
    }
    graphs
}

/// Returns every graph of two-way links, where two thirds of the cut links work in one random direction.
fn one_way_graphs(count: u64) -> Vec<Cuts> {
    let mut prng = Prng::from_seed(count);
    let mut graphs = two_way_graphs(count);
    for cuts in &mut graphs {
        for (from, to) in links(count).filter(|(from, to)| from < to) {
            if let Some(link) = [(from, to), (to, from)].get(prng.below(3) as usize) {
                cuts.remove(link);
            }
        }
    }
    graphs
}

/// Checks each onset and order of logs on these graphs, or a random case out of `one_in`.
fn check(count: u64, graphs: fn(u64) -> Vec<Cuts>, one_in: u64) {
    let (orders, graphs) = (Logs::all(count), graphs(count));
    let mut prng = Prng::from_seed(count);
    for onset in Onset::ALL {
        let mut checked_count = 0;
        for logs in orders.iter().filter(|logs| logs.is_canonical(onset)) {
            for cuts in &graphs {
                let seed = prng.next_u64();
                let case = Case {
                    onset,
                    logs,
                    cuts,
                    seed,
                };
                if seed.is_multiple_of(one_in) && case.is_relevant() {
                    case.check();
                    checked_count += 1;
                }
            }
        }
        assert!(checked_count > 0, "no case of {onset:?} for {count} voters");
        println!("{count} voters, {onset:?}: {checked_count} cases");
    }
}

/// Goal: up to four voters elect a leader on every graph on which they can.
#[test]
fn up_to_four_voters() {
    for count in 1..=4 {
        check(count, two_way_graphs, 1);
        check(count, one_way_graphs, 1);
    }
}

/// Goal: five voters elect a leader in a sample of the cases.
#[test]
fn sample_of_five_voters() {
    check(5, two_way_graphs, 50);
    check(5, one_way_graphs, 50);
}

/// Goal: five voters elect a leader on every graph on which they can.
#[test]
#[ignore = "takes a minute; tools/test scale runs it"]
fn slow_five_voters() {
    check(5, two_way_graphs, 1);
    check(5, one_way_graphs, 4);
}
