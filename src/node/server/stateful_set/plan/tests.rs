//! The decisions in a model of a StatefulSet, under random interleavings from a seed.
//!
//! Pods crash, lose their volumes, are cut off, learn the number of replicas late, and have missing or outdated names.
//! A survey asks one pod at a time, with any events in between. The model's log rejects only what consensus cannot do,
//! so every other guard must be in the decisions.

use kontiki_engine::base::prng::Prng;

use super::*;

const PODS: usize = 7;

/// Member in a volume.
#[derive(Clone, Copy)]
struct Data {
    own: Own,
    /// Last list that it has.
    applied: Option<usize>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Name {
    #[default]
    Current,
    Missing,
    /// The name leads to the pod with this ordinal.
    Outdated(usize),
}

#[derive(Default)]
struct Process {
    is_waiting: bool,
    replicas: usize,
    leader: Option<Leader>,
    earlier: Vec<Pod>,
    pods: Vec<Pod>,
}

#[derive(Default)]
struct Node {
    volume: Option<Data>,
    process: Option<Process>,
    name: Name,
    is_cut_off: bool,
}

struct World {
    random: Prng,
    replicas: usize,
    nodes: [Node; PODS],
    /// Number of bootstraps, which is the id of the newest cluster.
    cluster: u64,
    /// Successive member lists of the newest cluster.
    log: Vec<Vec<(Listed, Role)>>,
    leader: usize,
    last_id: u64,
    steps: Vec<Step>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Prng::from_seed(seed);
        World {
            replicas: 1 + random.below(5) as usize,
            random,
            nodes: Default::default(),
            cluster: 0,
            log: Vec::new(),
            leader: 0,
            last_id: 0,
            steps: Vec::new(),
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    fn members(&self) -> Vec<(Listed, Role)> {
        self.log.last().cloned().unwrap_or_default()
    }

    fn has_data(&self, member: Listed) -> bool {
        let volume = self.nodes[ordinal(member)].volume;
        volume.is_some_and(|data| data.own.id == member.id)
    }

    fn is_up(&self, member: Listed) -> bool {
        let node = &self.nodes[ordinal(member)];
        let runs = node.process.as_ref().is_some_and(|one| !one.is_waiting);
        self.has_data(member) && runs && !node.is_cut_off
    }

    fn has_majority(&self, counts: impl Fn(Listed) -> bool) -> bool {
        let mut voters = self.members();
        voters.retain(|(_, role)| *role == Role::Voter);
        voters.iter().filter(|(voter, _)| counts(*voter)).count() >= majority_size(voters.len())
    }

    /// Returns whether the wanted pods have the data of a majority, without the pod `but`.
    fn can_recover(&self, replicas: usize, but: Option<usize>) -> bool {
        self.has_majority(|one| self.has_data(one) && ordinal(one) < replicas && one.ordinal != but)
    }

    fn leads(&self, at: usize) -> bool {
        let is_leader = |&(member, role): &(Listed, Role)| {
            ordinal(member) == at && role == Role::Voter && self.is_up(member)
        };
        self.leader == at
            && self.members().iter().any(is_leader)
            && self.has_majority(|voter| self.is_up(voter))
    }

    fn commit(&mut self, members: Vec<(Listed, Role)>) {
        self.log.push(members.clone());
        for (member, role) in members {
            if role == Role::Voter {
                self.replicate(member);
            }
        }
    }

    fn replicate(&mut self, member: Listed) {
        if self.is_up(member)
            && let Some(data) = &mut self.nodes[ordinal(member)].volume
        {
            data.applied = Some(self.log.len() - 1);
        }
    }

    fn probe(&self, from: usize, asked: usize) -> Pod {
        let at = match self.nodes[asked].name {
            Name::Missing => return Pod::Unresolved,
            Name::Outdated(other) => other,
            Name::Current if asked >= self.replicas && self.nodes[asked].process.is_none() => {
                return Pod::Unresolved;
            }
            Name::Current => asked,
        };
        let node = &self.nodes[at];
        let is_reached = at == from || !(node.is_cut_off || self.nodes[from].is_cut_off);
        let process = node.process.as_ref().filter(|_| is_reached);
        match (process.map(|process| process.is_waiting), node.volume) {
            (Some(true), None) if at == asked => Pod::Empty,
            (Some(true), Some(_)) if at == asked => Pod::Removed,
            (Some(false), Some(data)) => {
                let is_newest = data.own.history.cluster.0 == self.cluster;
                let applied = data.applied.filter(|_| is_newest);
                let members = applied.iter().flat_map(|index| &self.log[*index]);
                Pod::Member(View {
                    history: data.own.history,
                    index: applied.unwrap_or(0) as u64,
                    members: members.map(|(member, _)| *member).collect(),
                })
            }
            _ => Pod::Unreachable,
        }
    }

    /// Lets one pod do one thing: start, stop when it is not wanted, replicate, ask one pod, or decide.
    fn progress(&mut self) {
        let at = self.below(PODS);
        if at >= self.replicas && self.below(20) == 0 {
            self.nodes[at].process = None;
        }
        if !self.leads(self.leader) || self.below(200) == 0 {
            self.leader = at;
        }
        let Some(process) = &self.nodes[at].process else {
            self.nodes[at].process = (at < self.replicas).then(|| Process {
                is_waiting: self.nodes[at].volume.is_none(),
                replicas: self.replicas,
                ..Process::default()
            });
            return;
        };
        let (asked, replicas) = (process.pods.len(), process.replicas);
        if asked == 0 {
            let own = self.nodes[at].volume.filter(|_| self.leads(at));
            self.process(at).leader = own.map(|data| Leader {
                own: data.own,
                replicas,
                members: self.members(),
            });
        }
        if asked < PODS {
            let pod = self.probe(at, asked);
            self.process(at).pods.push(pod);
        } else {
            self.decide(at);
        }
        if self.below(4) == 0 {
            self.catch_up(at);
        }
    }

    fn process(&mut self, at: usize) -> &mut Process {
        self.nodes[at].process.as_mut().expect("the pod runs")
    }

    fn catch_up(&mut self, at: usize) {
        let mut members = self.members();
        let Some((member, role)) = members.iter_mut().find(|(one, _)| ordinal(*one) == at) else {
            return;
        };
        if self.leads(self.leader) && self.is_up(*member) {
            self.replicate(*member);
            if !std::mem::replace(&mut member.has_started, true) {
                *role = Role::Learner { is_in_sync: true };
                self.commit(members);
            }
        }
    }

    fn decide(&mut self, at: usize) {
        let process = self.process(at);
        let pods = std::mem::take(&mut process.pods);
        let earlier = std::mem::replace(&mut process.earlier, pods.clone());
        let newcomer = Newcomer {
            ordinal: at,
            replicas: process.replicas,
            may_bootstrap: true,
        };
        if process.is_waiting {
            self.start(newcomer, next_start(newcomer, &earlier, &pods), &pods);
        } else if let Some(leader) = process.leader.take() {
            self.change(&leader, next_step(&leader, &earlier, &pods), &pods);
        } else if let Some(Data { own, .. }) = self.nodes[at].volume
            && is_removed(own, &pods)
        {
            let is_member = self.members().iter().any(|(one, _)| one.id == own.id);
            assert!(!is_member, "a member gives up its data");
            *self.process(at) = Process {
                is_waiting: true,
                replicas: newcomer.replicas,
                ..Process::default()
            };
        }
    }

    fn start(&mut self, newcomer: Newcomer, start: Start, pods: &[Pod]) {
        let (history, id, listed_at, applied) = match start {
            Start::Wait(_) => return,
            Start::Bootstrap => {
                let mut wanted = self.nodes[..newcomer.replicas].iter();
                assert!(
                    wanted.all(|node| node.volume.is_none_or(|data| data.applied.is_none())),
                    "a second cluster"
                );
                self.cluster += 1;
                let member = Listed {
                    has_started: true,
                    ..self.new_member(newcomer.ordinal)
                };
                self.log = vec![vec![(member, Role::Voter)]];
                let history = History {
                    cluster: ClusterId(self.cluster),
                    restored_from: 0,
                };
                (history, member.id, 0, Some(0))
            }
            Start::Join { source, id } => {
                let Pod::Member(view) = &pods[source] else {
                    panic!("the source is no member");
                };
                let is_used = |(one, _): &(Listed, Role)| one.id == id && one.has_started;
                let has_aliases = self.nodes.iter().any(|node| node.name != Name::Current);
                // An outdated name lets one member count twice. Consensus then rejects the second directory.
                assert!(
                    has_aliases || !self.members().iter().any(is_used),
                    "an id with two directories"
                );
                (view.history, id, view.index, None)
            }
        };
        let own = Own {
            history,
            id,
            listed_at: Some(listed_at),
        };
        self.nodes[newcomer.ordinal].volume = Some(Data { own, applied });
        self.process(newcomer.ordinal).is_waiting = false;
    }

    fn new_member(&mut self, ordinal: usize) -> Listed {
        self.last_id += 1;
        Listed {
            id: MemberId(self.last_id),
            ordinal: Some(ordinal),
            has_started: false,
        }
    }

    fn change(&mut self, leader: &Leader, step: Step, pods: &[Pod]) {
        let mut members = self.members();
        let shape = |members: &[(Listed, Role)]| -> Vec<_> {
            let shape = |(one, role): &(Listed, Role)| (one.id, *role == Role::Voter);
            members.iter().map(shape).collect()
        };
        let mut own = members.iter().filter(|(one, _)| one.id == leader.own.id);
        if !own.any(|(own, _)| self.leads(ordinal(*own)))
            || shape(&members) != shape(&leader.members)
        {
            return;
        }
        let position = |id| members.iter().position(|(one, _)| one.id == id);
        match step {
            Step::Wait(_) | Step::Settled => return,
            Step::Add(at) => {
                assert!(at < leader.replicas, "an unwanted pod is added");
                assert!(
                    members.iter().all(|(_, role)| *role == Role::Voter),
                    "two learners"
                );
                assert!(
                    members.iter().all(|(one, _)| ordinal(*one) != at),
                    "two members in a pod"
                );
                members.push((self.new_member(at), Role::Learner { is_in_sync: false }));
            }
            Step::Promote(id) => {
                let position = position(id).expect("a member");
                assert!(members[position].0.has_started, "a voter without data");
                if !self.is_up(members[position].0) {
                    return;
                }
                members[position].1 = Role::Voter;
            }
            Step::RemoveLost(id) | Step::RemoveUnwanted(id) => {
                let (member, role) = members.remove(position(id).expect("a member"));
                assert!(
                    !self.has_data(member) || ordinal(member) >= leader.replicas,
                    "a wanted member with its data is removed"
                );
                let is_running = matches!(pods[ordinal(member)], Pod::Member(_));
                assert!(!is_running, "a running member is removed");
                let voters = members.iter().filter(|(_, role)| *role == Role::Voter);
                let heard = voters.clone().filter(|(one, _)| {
                    one.id == leader.own.id || matches!(pods[ordinal(*one)], Pod::Member(_))
                });
                assert!(
                    role != Role::Voter || heard.count() >= majority_size(voters.count()),
                    "a removal without a responding majority"
                );
            }
        }
        self.steps.push(step);
        self.commit(members);
    }

    /// Injects one fault, or a change of the operator. Without `is_reckless`, the wanted pods keep a majority's data.
    fn disturb(&mut self, is_reckless: bool) {
        let at = self.below(PODS);
        match self.below(12) {
            0 => self.nodes[at].process = None,
            1 if is_reckless || self.can_recover(self.replicas, Some(at)) => {
                (self.nodes[at].process, self.nodes[at].volume) = (None, None);
            }
            2 => self.nodes[at].is_cut_off = true,
            3 => self.nodes[at].name = Name::Missing,
            4 => self.nodes[at].name = Name::Outdated(self.below(PODS)),
            5 if is_reckless || self.can_recover(at + 1, None) => self.replicas = at + 1,
            6 | 7 => self.update_file(at),
            _ => (self.nodes[at].name, self.nodes[at].is_cut_off) = (Name::Current, false),
        }
    }

    fn update_file(&mut self, at: usize) {
        if let Some(process) = &mut self.nodes[at].process {
            process.replicas = self.replicas;
        }
    }

    fn run(&mut self, events: usize) {
        (0..events).for_each(|_| self.progress());
    }
}

fn ordinal(member: Listed) -> usize {
    member.ordinal.expect("all members of the model are pods")
}

/// Goal: no interleaving breaks a rule of the module. Once the faults end, leaders with different numbers do not undo
/// each other's changes, and with equal numbers the voters become the wanted pods.
#[test]
fn random_interleavings_keep_the_rules() {
    let (mut steps, mut bootstraps, mut converged) = (Vec::new(), 0, 0);
    for seed in 0..200 {
        println!("seed {seed}");
        let (mut world, is_reckless) = (World::new(seed), seed % 4 == 0);
        world.run(seed as usize % 3 * 500);
        for _ in 0..150 {
            world.disturb(is_reckless);
            let events = world.below(80);
            world.run(events);
        }
        for (at, node) in world.nodes.iter_mut().enumerate() {
            (node.name, node.is_cut_off) = (Name::Current, false);
            node.process.take_if(|_| at >= world.replicas);
        }
        let before = world.steps.len();
        world.run(3_000);
        // Each pod needs at most a removal, an addition and a promotion, after the steps that were under way.
        assert!(world.steps.len() - before <= 3 * PODS + 2, "leaders fight");
        (0..PODS).for_each(|at| world.update_file(at));
        if !is_reckless && (world.log.is_empty() || world.can_recover(world.replicas, None)) {
            let is_done = |world: &World| {
                let members = world.members();
                let is_wanted = |&(one, role): &(Listed, Role)| {
                    role == Role::Voter && world.is_up(one) && ordinal(one) < world.replicas
                };
                members.len() == world.replicas && members.iter().all(is_wanted)
            };
            let mut rounds = 0..100;
            while !is_done(&world) {
                assert!(rounds.next().is_some(), "stuck at {:?}", world.members());
                world.run(200);
            }
            converged += 1;
        }
        bootstraps += world.cluster;
        steps.append(&mut world.steps);
    }
    let count = |is_kind: fn(&&Step) -> bool| steps.iter().filter(is_kind).count();
    assert!(count(|step| matches!(step, Step::RemoveLost(_))) > 100);
    assert!(count(|step| matches!(step, Step::RemoveUnwanted(_))) > 100);
    assert!(
        bootstraps > 200 && converged > 100,
        "{bootstraps} {converged}"
    );
}

const HISTORY: History = History {
    cluster: ClusterId(1),
    restored_from: 0,
};

/// Returns a pod whose list has the first `count` pods, each with its ordinal as its id. None has started.
fn listing(index: u64, count: usize) -> Pod {
    let listed = |ordinal| Listed {
        id: MemberId(ordinal as u64),
        ordinal: Some(ordinal),
        has_started: false,
    };
    Pod::Member(View {
        history: HISTORY,
        index,
        members: (0..count).map(listed).collect(),
    })
}

/// Goal: a member gives up its data neither for lists from before its addition, nor for a single list, nor for another
/// cluster.
#[test]
fn only_later_lists_of_a_majority_prove_a_removal() {
    let own = Own {
        history: HISTORY,
        id: MemberId(3),
        listed_at: Some(10),
    };
    let later = [listing(11, 3), listing(11, 3), Pod::Unreachable];
    assert!(is_removed(own, &later));
    assert!(!is_removed(own, &vec![listing(9, 3); 3]));
    assert!(!is_removed(
        own,
        &[listing(99, 3), listing(10, 4), listing(10, 4)]
    ));
    let listed_at = None;
    assert!(!is_removed(Own { listed_at, ..own }, &later));
    let history = History {
        restored_from: 1,
        ..HISTORY
    };
    assert!(!is_removed(Own { history, ..own }, &later));
}

/// Goal: an empty pod does not take an id on the word of one member, which may lag.
#[test]
fn joining_needs_the_lists_of_a_majority() {
    let newcomer = Newcomer {
        ordinal: 3,
        replicas: 4,
        may_bootstrap: true,
    };
    let start = |second| {
        next_start(
            newcomer,
            &[],
            &[listing(5, 4), second, Pod::Unreachable, Pod::Empty],
        )
    };
    assert_eq!(start(Pod::Unreachable), Start::Wait(Obstacle::NotAdded));
    let (source, id) = (0, MemberId(3));
    assert_eq!(start(listing(5, 4)), Start::Join { source, id });
}

/// Goal: a pod forces a new cluster only while no other pod can have a member.
#[test]
fn forces_only_beside_waiting_pods() {
    let member = Pod::Member(View {
        history: History {
            cluster: ClusterId(1),
            restored_from: 0,
        },
        index: 1,
        members: Vec::new(),
    });
    let (running, silent) = (Some(Obstacle::Running(2)), Some(Obstacle::Silent(2)));
    for (third, if_wanted, if_unwanted) in [
        (Pod::Empty, None, None),
        (Pod::Removed, None, None),
        (Pod::Unresolved, silent, None),
        (Pod::Unreachable, silent, silent),
        (member, running, running),
    ] {
        let pods = [Pod::Empty, Pod::Unreachable, third];
        assert_eq!(obstacle_to_force(1, 3, &pods), if_wanted, "{pods:?}");
        assert_eq!(obstacle_to_force(1, 2, &pods), if_unwanted, "{pods:?}");
    }
}
