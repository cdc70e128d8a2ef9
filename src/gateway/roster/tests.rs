//! Three simulated members, with seeded delays and phases of their probes.

use std::collections::BTreeSet;

use super::*;

const PATIENCE_MS: u64 = 400;
const STEP_MS: u64 = 10;
const OWN: u64 = 7;
const OTHER: u64 = 8;

struct World {
    roster: Roster,
    random: fastrand::Rng,
    now_ms: u64,
    responses: [Response; 3],
    /// Time of each member's next response.
    due_ms: [u64; 3],
    delay_ms_max: [u64; 3],
    commits: bool,
}

fn address(index: usize) -> SocketAddr {
    ([127, 0, 0, 1], index as u16).into()
}

impl World {
    fn new(seed: u64, clusters: [u64; 3], flag: Option<u64>) -> World {
        let patience_min = Duration::from_millis(PATIENCE_MS);
        let mut roster = Roster::new(Timing { patience_min }, 3, flag, Instant::default());
        (0..3).for_each(|index| roster.set(address(index), Origin::Listed(index)));
        let mut random = fastrand::Rng::with_seed(seed);
        World {
            roster,
            now_ms: 0,
            responses: clusters.map(|cluster| Response {
                cluster,
                term: 1,
                ..Response::default()
            }),
            due_ms: [(); 3].map(|()| random.u64(..100)),
            delay_ms_max: [10; 3],
            commits: false,
            random,
        }
    }

    fn now(&self) -> Instant {
        Instant(self.now_ms * 1_000_000)
    }

    fn silence(&mut self, index: usize, span_ms: u64) {
        self.due_ms[index] = self.now_ms + span_ms;
    }

    /// Returns the members that were reset.
    fn run(&mut self, span_ms: u64) -> Vec<u16> {
        let mut reset = BTreeSet::new();
        for _ in 0..span_ms / STEP_MS {
            self.now_ms += STEP_MS;
            let now = self.now();
            for (index, response) in self.responses.iter_mut().enumerate() {
                if self.due_ms[index] <= self.now_ms {
                    response.commit_index += u64::from(self.commits && !response.lacks_leader);
                    self.roster.handle_response(address(index), *response, now);
                    self.due_ms[index] = self.now_ms
                        + PATIENCE_MS / 4
                        + self.random.u64(..=self.delay_ms_max[index]);
                }
            }
            reset.extend(self.roster.tick(now).iter().map(SocketAddr::port));
        }
        reset.into_iter().collect()
    }

    #[track_caller]
    fn expect(&mut self, span_ms: u64, reset: &[u16]) {
        assert_eq!(self.run(span_ms), reset, "at {} ms", self.now_ms);
    }

    /// Returns the first of the best members.
    fn chosen(&self) -> Option<u16> {
        self.roster
            .choose(|address| address)
            .map(|address| address.port())
    }
}

fn with_seeds(test: impl Fn(u64)) {
    for seed in 0..30 {
        println!("seed {seed}");
        test(seed);
    }
}

fn with_healthy_cluster(test: impl Fn(&mut World)) {
    with_seeds(|seed| {
        let mut world = World::new(seed, [OWN; 3], None);
        world.expect(1_000, &[]);
        assert_eq!(world.chosen(), Some(0));
        test(&mut world);
    });
}

/// Goal: a silent member is avoided first and reset later, and as quickly in its next outage.
#[test]
fn silent_member() {
    with_healthy_cluster(|world| {
        for _ in 0..3 {
            world.silence(0, 1_000);
            world.expect(250, &[]);
            assert_eq!(world.chosen(), Some(1));
            world.expect(170, &[0]);
            world.run(580);
            world.expect(3_000, &[]);
            assert_eq!(world.chosen(), Some(0));
        }
    });
}

/// Goal: a gap of the gateway's link resets nothing, although the members return at different times.
#[test]
fn common_silence() {
    with_healthy_cluster(|world| {
        for _ in 0..5 {
            let gap_ms = world.random.u64(..4_000);
            for index in 0..3 {
                let backoff_ms = world.random.u64(..=gap_ms / 3);
                world.silence(index, gap_ms + backoff_ms);
            }
            world.expect(6_000, &[]);
        }
        (0..3).for_each(|index| world.silence(index, 3_000));
        world.silence(2, 60_000);
        world.expect(2_900, &[]);
        assert_eq!(world.chosen(), None);
        world.expect(2_200, &[2]);
    });
}

/// Goal: a learner that responds does not hide a common silence of the voters.
#[test]
fn common_silence_beside_a_learner() {
    with_healthy_cluster(|world| {
        world.responses[2].is_learner = true;
        world.run(500);
        world.silence(0, 3_000);
        world.silence(1, 3_200);
        world.expect(6_000, &[2]);
    });
}

/// Goal: a probe that cannot see a leader is no evidence of a quorum.
#[test]
fn blind_probe_is_no_witness() {
    with_healthy_cluster(|world| {
        world.responses[2] = Response::default();
        world.responses[0].lacks_leader = true;
        world.responses[1].lacks_leader = true;
        world.expect(6_000, &[]);
    });
}

/// Goal: a pause of the gateway resets nothing, even if a member was close to its reset.
#[test]
fn own_pause() {
    with_healthy_cluster(|world| {
        world.silence(0, 60_000);
        while world.now()
            < world.roster.members[&address(0)].heard + Duration::from_millis(PATIENCE_MS - STEP_MS)
        {
            world.expect(STEP_MS, &[]);
        }
        world.now_ms += world.random.u64(250..10_000);
        world.silence(0, 300);
        world.expect(3_000, &[]);
    });
}

/// Goal: on a host that stalls every second, a silent member is still reset.
#[test]
fn repeated_pauses() {
    with_healthy_cluster(|world| {
        let stall = |world: &mut World| {
            world.now_ms += 500;
            world.run(500)
        };
        assert!((0..5).all(|_| stall(world).is_empty()));
        world.silence(0, 60_000);
        assert!((0..3).any(|_| stall(world) == [0]));
    });
}

/// Goal: the patience grows with the delays of a member, and shrinks after them.
#[test]
fn patience_follows_delays() {
    with_healthy_cluster(|world| {
        for delay_ms_max in [150, 400, 800] {
            world.delay_ms_max[0] = delay_ms_max;
            world.expect(5_000, &[]);
        }
        world.delay_ms_max[0] = 10;
        world.expect(62_000, &[]);
        world.silence(0, 60_000);
        world.expect(420, &[0]);
    });
}

/// Goal: a member that is suddenly slow is not reset again and again, and a slow member is still a witness.
#[test]
fn slow_members() {
    with_healthy_cluster(|world| {
        for round in 0..10 {
            world.silence(0, 900);
            assert_eq!(world.run(900).is_empty(), round >= 2);
        }
        world.delay_ms_max[0] = 800;
        (1..3).for_each(|index| world.silence(index, 60_000));
        world.expect(3_000, &[1, 2]);
    });
}

/// Goal: a member that responds to clients keeps them, even if it rejects new connections.
#[test]
fn traffic_counts() {
    with_healthy_cluster(|world| {
        world.silence(0, 60_000);
        world.roster.handle_failure(address(0));
        for _ in 0..20 {
            assert_eq!(world.chosen(), Some(1));
            world.roster.handle_traffic(address(0), world.now());
            world.expect(200, &[]);
        }
        world.expect(220, &[0]);
    });
}

/// Goal: neither a lost quorum nor an election resets anything, although the members notice them at different times.
#[test]
fn elections() {
    with_healthy_cluster(|world| {
        for index in 0..3 {
            world.responses[index].lacks_leader = true;
            let lag_ms = world.random.u64(..900);
            world.expect(lag_ms, &[]);
        }
        world.silence(0, 4_000);
        world.expect(3_000, &[]);
        assert_eq!(world.chosen(), Some(1));
        world.expect(2_000, &[]);
        for index in 0..3 {
            (
                world.responses[index].lacks_leader,
                world.responses[index].term,
            ) = (false, 2);
            world.expect(100, &[]);
        }
        world.expect(3_000, &[]);
    });
}

/// Goal: a member that is cut off from its peers is reset: soon if they prove a quorum, and otherwise later.
#[test]
fn cut_off_member() {
    for (commits, wait_ms) in [(true, 400), (false, 2_000)] {
        with_healthy_cluster(|world| {
            (world.commits, world.responses[0].lacks_leader) = (commits, true);
            world.expect(wait_ms, &[]);
            assert_eq!(world.chosen(), Some(1));
            world.expect(250, &[0]);
        });
    }
    // This leader has not noticed its successor.
    with_healthy_cluster(|world| {
        (1..3).for_each(|index| world.responses[index].term = 2);
        world.expect(650, &[0]);
    });
}

/// Goal: a learner, another cluster and an unidentified member are never chosen and are no witnesses, whichever responds first.
#[test]
fn unfit_members() {
    for cluster in [OWN, OTHER, UNIDENTIFIED] {
        with_seeds(|seed| {
            let mut world = World::new(seed, [cluster, OWN, OWN], None);
            world.responses[0].is_learner = cluster == OWN;
            for _ in 0..100 {
                world.run(STEP_MS);
                assert_ne!(world.chosen(), Some(0));
            }
            assert_eq!(world.chosen(), Some(1));
            (1..3).for_each(|index| world.silence(index, 60_000));
            assert!(world.run(7_000).iter().all(|index| *index == 0));
            assert_eq!(world.chosen(), None);
        });
    }
}

/// Goal: a tie chooses no cluster, a majority does not overrule a cluster that serves, and the flag overrules all.
#[test]
fn choice_of_cluster() {
    let check = |silent: &[usize], flag, expected: [Option<u16>; 2]| {
        let mut world = World::new(0, [OTHER, OWN, OWN], flag);
        silent.iter().for_each(|index| world.silence(*index, 4_000));
        for chosen in expected {
            world.run(3_000);
            assert_eq!(world.chosen(), chosen, "{silent:?}, {flag:?}");
        }
    };
    check(&[2], None, [None, Some(1)]);
    check(&[1, 2], None, [Some(0), Some(0)]);
    check(&[1, 2], Some(OWN), [None, Some(1)]);
    check(&[], Some(OTHER), [Some(0), Some(0)]);
}

/// Goal: a restored cluster replaces the old cluster only when that has lost its leader for long.
#[test]
fn restored_cluster() {
    with_healthy_cluster(|world| {
        (0..2).for_each(|index| world.responses[index].cluster = OTHER);
        world.expect(6_000, &[0, 1]);
        assert_eq!(world.chosen(), Some(2));
        world.responses[2].lacks_leader = true;
        world.run(9_000);
        assert_eq!(world.chosen(), Some(2));
        world.run(2_000);
        assert_eq!(world.chosen(), Some(0));
    });
}

/// Goal: when the gateway's certificate begins or ceases to work, no client notices.
#[test]
fn changed_credentials() {
    let mut world = World::new(0, [UNIDENTIFIED; 3], None);
    world.expect(1_000, &[]);
    for cluster in [OWN, UNIDENTIFIED] {
        for index in 0..3 {
            world.responses[index].cluster = cluster;
            world.expect(6_000, &[]);
            assert!(world.roster.serves());
        }
        assert_eq!(world.roster.cluster(), Some(OWN));
    }
}

/// Goal: after a lost quorum, the survivor serves with its new cluster id, also if the old members return.
#[test]
fn forced_new_cluster() {
    with_healthy_cluster(|world| {
        (1..3).for_each(|index| world.silence(index, 20_000));
        world.responses[0].cluster = OTHER;
        for chosen in [None, Some(0), Some(0)] {
            world.run(8_000);
            assert_eq!(world.chosen(), chosen);
        }
    });
}

/// Goal: if all endpoints lead to a new cluster, the gateway follows them only when its own cluster has stopped.
#[test]
fn moved_endpoints() {
    with_healthy_cluster(|world| {
        world.roster.set(address(2), Origin::Learned);
        (0..2).for_each(|index| world.responses[index].cluster = OTHER);
        world.expect(15_000, &[0, 1]);
        world.silence(2, 60_000);
        world.run(13_000);
        assert_eq!(world.roster.cluster(), Some(OTHER));
    });
}

/// Goal: a member with two addresses counts once, and each member behind a common name counts.
#[test]
fn members_are_counted() {
    for (members, endpoints, expected) in
        [([1, 2, 2], [0, 1, 2], None), ([1, 2, 3], [0; 3], Some(OWN))]
    {
        let mut world = World::new(0, [OTHER, OWN, OWN], None);
        for (index, response) in world.responses.iter_mut().enumerate() {
            response.member = members[index];
            world
                .roster
                .set(address(index), Origin::Listed(endpoints[index]));
        }
        world.run(3_000);
        assert_eq!(world.roster.cluster(), expected);
    }
}

/// Goal: a cluster without a leader serves serializable reads, but does not bind the gateway.
#[test]
fn start_without_a_leader() {
    let mut world = World::new(0, [OTHER, OTHER, OWN], None);
    (0..2).for_each(|index| world.responses[index].lacks_leader = true);
    world.silence(2, 3_500);
    for chosen in [0, 2] {
        world.run(3_000);
        assert_eq!(world.chosen(), Some(chosen));
    }
}

/// Goal: a pause of the gateway does not count as an absence of its cluster.
#[test]
fn pause_changes_no_cluster() {
    with_healthy_cluster(|world| {
        world.responses[0].cluster = OTHER;
        world.run(3_000);
        world.now_ms += 60_000;
        (1..3).for_each(|index| world.silence(index, 500));
        world.expect(3_000, &[0]);
    });
}

/// Goal: a tie ends when one of its clusters is gone.
#[test]
fn tie_ends() {
    let mut world = World::new(0, [OTHER, OWN, OWN], None);
    world.silence(2, 60_000);
    world.run(3_000);
    world.silence(0, 60_000);
    world.run(6_000);
    assert_eq!(world.chosen(), Some(1));
}

/// Goal: another cluster at a reused address is not chosen in a later outage.
#[test]
fn reused_address() {
    with_healthy_cluster(|world| {
        world.responses[0].cluster = OTHER;
        world.run(11_000);
        (1..3).for_each(|index| world.silence(index, 60_000));
        world.run(20_000);
        assert_eq!(world.chosen(), None);
    });
}

/// Goal: a member loses its clients only if it is behind and applies nothing, and it serves again once it applies.
#[test]
fn stalled_member() {
    let mut world = World::new(0, [OWN; 3], None);
    let mut check = |indexes: [u64; 3], span_ms, reset: &[u16]| {
        for (response, index) in world.responses.iter_mut().zip(indexes) {
            response.applied_index = index;
        }
        world.expect(span_ms, reset);
        world.chosen()
    };
    // Idle, and one probe sees no index.
    assert_eq!(check([5, 5, 0], 5_000, &[]), Some(0));
    // Ever further behind, in batches.
    for index in 5..9 {
        assert_eq!(check([index, 100 * index, 0], 3_000, &[]), Some(0));
    }
    assert_eq!(check([8, 800, 0], 1_000, &[0]), Some(1));
    world.responses[0].applied_index += 1;
    world.run(200);
    assert_eq!(world.chosen(), Some(0));
}

/// Goal: a member whose handshakes fail keeps its connections. It gets new ones only if all handshakes fail.
#[test]
fn failed_handshakes() {
    with_healthy_cluster(|world| {
        for (index, chosen) in [1, 2, 0].into_iter().enumerate() {
            world.responses[index] = Response {
                fails_handshakes: true,
                ..Response::default()
            };
            world.expect(1_000, &[]);
            assert_eq!(world.chosen(), Some(chosen));
        }
    });
}

/// Goal: a connection of a silent member is reset soon only if its client waits. The silence begins at 2,000 ms.
#[test]
fn patience_of_connections() {
    let reset_ms = |requests_ms: &[u64], responses_ms: &[u64]| {
        let (mut world, mut activity) = (World::new(0, [OWN; 3], None), Activity::default());
        (0..1_000).find_map(|_| {
            let is_lost = world.run(STEP_MS) == [0];
            if world.now_ms == 2_000 {
                world.roster.handle_traffic(address(0), world.now());
                world.silence(0, 60_000);
            }
            let member = &world.roster.members[&address(0)];
            if requests_ms.contains(&world.now_ms) {
                activity.handle_request(world.roster.timing, member.heard, world.now());
            }
            if responses_ms.contains(&world.now_ms) {
                activity.handle_response();
            }
            (is_lost && world.roster.resets(member, activity)).then_some(world.now_ms)
        })
    };
    assert_eq!(reset_ms(&[1_990], &[2_000]), Some(5_400), "answered");
    assert_eq!(reset_ms(&[1_000], &[]), Some(5_400), "needs no response");
    assert_eq!(reset_ms(&[1_990], &[]), Some(2_400), "in flight");
    assert_eq!(reset_ms(&[1_000, 3_000, 3_300], &[]), Some(3_400), "later");
    let steady = [1_500, 1_650, 1_800, 1_950];
    assert_eq!(reset_ms(&steady, &steady), Some(2_400), "busy");
}
