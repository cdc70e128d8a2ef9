//! The choice of a cluster and a member through a cluster's life, in seeded sequences of events.
//!
//! The simulated operator helps only where the manual requires it: with `--cluster-id` if a start is ambiguous, and with
//! a restart if a successor appears at no former endpoint.

use super::*;

const STEP: Duration = Duration::from_millis(200);
/// Steps within which the gateway must reach a cluster that serves.
const SETTLE_STEPS: usize = 75;
/// Steps for which a member may keep reporting a lost leader, or miss a new leader.
const ELECTION_STEPS_MAX: usize = 5;
const HOST_COUNT: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Event {
    Stop,
    /// The disk is full until the host returns or is installed again.
    FillDisk,
    /// The host boots with its data, which may be of a former cluster.
    Return,
    ReturnAll,
    /// The host survives alone, under a new cluster id.
    Recover,
    /// The two other hosts get a new cluster. This host runs on.
    Restore,
    Join,
    /// The host's name gets a new address.
    Rename,
    /// A foreign cluster takes the host's address.
    Reuse,
    RestartGateway,
}

#[derive(Debug)]
struct Host {
    address: SocketAddr,
    response: Response,
    is_up: bool,
    is_full: bool,
    /// Whether the running gateway has seen the host as a member of the application's cluster.
    is_known: bool,
}

struct Life {
    random: fastrand::Rng,
    now: Instant,
    hosts: [Host; HOST_COUNT],
    /// Number of voters of each cluster id.
    sizes: BTreeMap<u64, usize>,
    /// The application's cluster.
    current: u64,
    /// Previous cluster, until the gateway has left it.
    former: Option<u64>,
    roster: Roster,
    has_flag: bool,
}

/// Goal: clients reach their cluster or its successor while it serves, and never a foreign cluster or one that was left.
#[test]
fn clients_follow_their_cluster() {
    use Event::*;
    let events = [
        Stop,
        FillDisk,
        Return,
        ReturnAll,
        Recover,
        Restore,
        Join,
        Join,
        Rename,
        Reuse,
        RestartGateway,
    ];
    for seed in 0..60 {
        let mut life = Life::new(seed);
        for _ in 0..20 {
            let event = events[life.random.usize(..events.len())];
            let index = life.random.usize(..HOST_COUNT);
            if life.apply(event, index) {
                println!("seed {seed}: {event:?} at host {index}");
                life.run();
            }
        }
    }
}

fn new_roster(hosts: &[Host], flag: Option<u64>, now: Instant) -> Roster {
    let mut roster = Roster::new(
        Timing {
            patience_min: 2 * STEP,
        },
        hosts.len(),
        flag,
        now,
    );
    for (index, host) in hosts.iter().enumerate() {
        roster.set(host.address, Origin::Listed(index));
    }
    roster
}

impl Life {
    fn new(seed: u64) -> Life {
        let hosts = std::array::from_fn(|index| Host {
            address: ([10, 0, 0, index as u8], 1).into(),
            response: Response::default(),
            is_up: false,
            is_full: false,
            is_known: false,
        });
        let mut life = Life {
            random: fastrand::Rng::with_seed(seed),
            now: Instant::default(),
            roster: new_roster(&hosts, None, Instant::default()),
            hosts,
            sizes: BTreeMap::new(),
            current: UNIDENTIFIED,
            former: None,
            has_flag: false,
        };
        life.current = life.found(&[0, 1, 2], HOST_COUNT);
        life.run();
        life
    }

    /// Returns whether the event was possible.
    fn apply(&mut self, event: Event, index: usize) -> bool {
        let is_own = self.hosts[index].response.cluster == self.current;
        let others = [1, 2].map(|offset| (index + offset) % HOST_COUNT);
        let (size, serving_count) = (self.sizes[&self.current], self.serving_count(self.current));
        match event {
            Event::Stop => self.hosts[index].is_up = false,
            Event::FillDisk => self.hosts[index].is_full = true,
            Event::Return => self.hosts[index].boot(),
            Event::ReturnAll => self.hosts.iter_mut().for_each(Host::boot),
            Event::Recover if is_own => {
                others
                    .iter()
                    .for_each(|other| self.hosts[*other].is_up = false);
                self.replace(&[index], 1);
            }
            Event::Restore if !is_own || size > 1 => self.replace(&others, HOST_COUNT),
            Event::Join if !is_own && serving_count > 0 => {
                self.install(index, self.current);
                self.sizes.insert(self.current, HOST_COUNT.min(size + 1));
            }
            Event::Rename => {
                let address = &mut self.hosts[index].address;
                self.roster.remove(*address);
                address.set_port(address.port() + 1);
                self.roster.set(*address, Origin::Listed(index));
            }
            // During an outage, nothing tells this from a recovery.
            Event::Reuse if serving_count > size / 2 + usize::from(is_own) => {
                self.found(&[index], 1);
                self.hosts[index].is_known = false;
            }
            Event::RestartGateway => self.restart_gateway(),
            _ => return false,
        }
        true
    }

    fn found(&mut self, indexes: &[usize], size: usize) -> u64 {
        let cluster = self.random.u64(1..);
        self.sizes.insert(cluster, size);
        indexes
            .iter()
            .for_each(|index| self.install(*index, cluster));
        cluster
    }

    fn install(&mut self, index: usize, cluster: u64) {
        let host = &mut self.hosts[index];
        host.boot();
        host.response = Response {
            cluster,
            member: index as u64 + 1,
            applied_index: 1,
            lacks_leader: true,
            ..Response::default()
        };
    }

    fn replace(&mut self, indexes: &[usize], size: usize) {
        self.former = Some(self.current);
        self.current = self.found(indexes, size);
        if self.has_flag
            || self.random.u8(..3) == 0
            || !indexes.iter().any(|index| self.hosts[*index].is_known)
        {
            self.restart_gateway();
        }
    }

    fn restart_gateway(&mut self) {
        println!("the gateway restarts");
        let others = self.sizes.keys().filter(|id| **id != self.current);
        let rival_count = others.map(|id| self.serving_count(*id)).max().unwrap_or(0);
        self.has_flag = rival_count >= self.serving_count(self.current);
        self.roster = new_roster(&self.hosts, self.has_flag.then_some(self.current), self.now);
        self.hosts.iter_mut().for_each(|host| host.is_known = false);
    }

    /// Returns the number of members that take part in the cluster's quorum, or zero if it has none.
    fn serving_count(&self, cluster: u64) -> usize {
        let count = self
            .hosts
            .iter()
            .filter(|host| host.works_for(cluster))
            .count();
        if 2 * count > self.sizes[&cluster] {
            count
        } else {
            0
        }
    }

    fn run(&mut self) {
        let noticed = [(); HOST_COUNT].map(|()| self.random.usize(..=ELECTION_STEPS_MAX));
        let refuses = self.random.bool();
        for step in 0..SETTLE_STEPS {
            self.now = self.now + STEP;
            for (index, noticed) in noticed.into_iter().enumerate() {
                let has_quorum = self.serving_count(self.hosts[index].response.cluster) > 0;
                let host = &mut self.hosts[index];
                if step == noticed {
                    host.response.lacks_leader = !has_quorum;
                }
                if has_quorum && host.is_up && !host.is_full {
                    host.response.applied_index = self.now.0;
                }
                if host.is_up {
                    self.roster
                        .handle_response(host.address, host.response, self.now);
                } else if refuses {
                    self.roster.handle_failure(host.address);
                }
            }
            self.roster.tick(self.now);
            for host in self
                .hosts
                .iter()
                .filter(|host| self.roster.members[&host.address].state.is_usable())
            {
                if host.response.cluster == self.current {
                    self.former = None;
                } else {
                    assert_eq!(
                        Some(host.response.cluster),
                        self.former,
                        "clients reach the wrong cluster at {host:?}"
                    );
                }
            }
        }
        let serves = self.serving_count(self.current) > 0;
        for host in &mut self.hosts {
            host.is_known |= host.works_for(self.current);
            let is_chosen =
                self.roster.choose(|address| address != host.address) == Some(host.address);
            assert!(
                !serves || is_chosen == host.works_for(self.current),
                "chosen: {is_chosen}, {host:?}"
            );
        }
    }
}

impl Host {
    fn boot(&mut self) {
        (self.is_up, self.is_full) = (true, false);
    }

    fn works_for(&self, cluster: u64) -> bool {
        self.is_up && !self.is_full && self.response.cluster == cluster
    }
}
