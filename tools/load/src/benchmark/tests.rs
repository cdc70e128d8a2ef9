//! Tests of the model and the verdict, against a simulation of single puts.

use fastrand::Rng;

use super::model::Model;
use super::verdict::Verdict;
use super::{Baseline, Benchmark, Link};
use crate::experiment::{Found as _, Outcome};
use crate::report::Block;
use crate::result::Latency;

const MEMBERS: [&str; 5] = ["a", "b", "c", "d", "e"];
const CLIENTS: [&str; 2] = ["x", "y"];
const INTERVAL_NS: u64 = 2_000_000;

/// Times in microseconds. A round trip is the sum of the distances of its two hosts.
struct Hosts<'a> {
    syncs: &'a [u64],
    distances: &'a [u64],
    clients: [u64; 2],
}

impl Hosts<'_> {
    fn links(&self) -> Vec<Link> {
        let members = || MEMBERS.iter().zip(self.distances);
        let from = members().chain(CLIENTS.iter().zip(&self.clients));
        let links = from.flat_map(|(from, own)| {
            members().map(move |(to, other)| Link {
                from: (*from).into(),
                to: (*to).into(),
                round_trip_ns: (own + other) * 1_000,
                is_from_client: CLIENTS.contains(from),
            })
        });
        links.collect()
    }

    /// Returns the p50 of the farther client. Each disk syncs all entries that have arrived during its previous sync.
    fn simulate(&self, leader: usize, lost: Option<usize>, random: &mut Rng) -> u64 {
        let mut syncs = vec![(0, 0); self.syncs.len()];
        let mut latencies = Vec::from_iter((1..=300).map(|number| {
            let sent = number * INTERVAL_NS + random.u64(..INTERVAL_NS / 4);
            let up = syncs
                .iter_mut()
                .enumerate()
                .filter(|(at, _)| Some(*at) != lost);
            let mut acks = Vec::from_iter(up.map(|(at, (begin, end))| {
                let way =
                    u64::from(at != leader) * (self.distances[at] + self.distances[leader]) * 500;
                if *begin < sent + way {
                    *begin = (sent + way).max(*end);
                    *end = *begin + self.syncs[at] * 1_000;
                }
                *end + way - sent
            }));
            acks.sort_unstable();
            let client = self.clients[0].max(self.clients[1]) + self.distances[leader];
            acks[self.syncs.len() / 2] + client * 1_000 + random.u64(100_000..300_000)
        }));
        *latencies.select_nth_unstable(150).1
    }

    /// The first member leads.
    fn verdict<'a>(&self, links: &'a [Link], random: &mut Rng) -> Verdict<'a> {
        let syncs = MEMBERS
            .into_iter()
            .zip(self.syncs.iter().map(|us| us * 1_000));
        let model =
            Model::new(syncs.collect(), links, 1e9 / INTERVAL_NS as f64).expect("all links");
        Verdict {
            path: model.path(None, "a", None).expect("a majority"),
            model,
            p50_ns: self.simulate(0, None, random),
            clients: Vec::new(),
            stages_us: None,
            lacks_cpu: false,
        }
    }
}

/// Returns the warnings and the advice, each up to its first full stop and without figures.
fn advice(verdict: &Verdict<'_>) -> Vec<String> {
    let shown = verdict
        .blocks()
        .into_iter()
        .filter_map(|block| match block {
            Block::Warning(text) => Some(text),
            Block::Text(text) => text.starts_with("Improve").then_some(text),
            _ => None,
        });
    let begin = |text: String| {
        text.split(|it: char| it == '.' || it.is_ascii_digit())
            .next()
            .map(|it| it.trim().into())
    };
    shown.filter_map(begin).collect()
}

/// Goal: with unequal disks, links and clients, no floor is above the latency of any leader and any loss. From 2 ms on,
/// that latency is within a third of the prediction.
#[test]
fn predicts_each_leader_and_loss() {
    for seed in 0..200 {
        let (mut random, count) = (Rng::with_seed(seed), [3, 5][seed as usize % 2]);
        let mut times = |max| {
            [0; 5].map(|_| {
                if random.bool() {
                    random.u64(20..200)
                } else {
                    random.u64(200..max)
                }
            })
        };
        let (syncs, distances, [x, y, ..]) = (times(8_000), times(5_000), times(5_000));
        let hosts = Hosts {
            syncs: &syncs[..count],
            distances: &distances[..count],
            clients: [x, y],
        };
        let links = hosts.links();
        let verdict = hosts
            .verdict(&links, &mut random)
            .checked()
            .expect("the model fits");
        let mut worst_ns = 0;
        for (leader, lost) in (0..count * count).map(|case| (case / count, case % count)) {
            let lost = (lost != leader).then_some(lost);
            let p50_ns = hosts.simulate(leader, lost, &mut random);
            let path = verdict
                .model
                .path(None, MEMBERS[leader], lost.map(|at| MEMBERS[at]))
                .expect("a majority");
            let ns = verdict.predicted_ns(&path);
            assert!(
                path.floor_ns() <= p50_ns && (ns < 2_000_000 || ns.abs_diff(p50_ns) < ns / 3),
                "{seed}: {p50_ns} {path:?}"
            );
            worst_ns = worst_ns.max(if lost == Some(0) || leader == 0 {
                ns
            } else {
                0
            });
        }
        assert_eq!(
            verdict.after_loss().map(|it| it.1),
            Some(worst_ns),
            "{seed}"
        );
    }
}

/// Goal: each kind of host that differs is named, and five runs with noise of a fifth give the same advice.
#[test]
fn names_what_differs() {
    let check = |syncs: &[u64], distances: &[u64], clients, expected: &[&str]| {
        for mut random in (0..5).map(Rng::with_seed) {
            let mut noisy =
                |all: &[u64]| Vec::from_iter(all.iter().map(|us| us * random.u64(80..=120) / 100));
            let hosts = Hosts {
                syncs: &noisy(syncs),
                distances: &noisy(distances),
                clients,
            };
            assert_eq!(
                advice(&hosts.verdict(&hosts.links(), &mut random)),
                expected
            );
        }
    };
    check(&[200; 3], &[50; 3], [50, 60], &[]);
    check(&[200; 5], &[50; 5], [50, 60], &[]);
    check(
        &[5_000; 5],
        &[50; 5],
        [50, 60],
        &["Improve first: the disks"],
    );
    check(
        &[200; 3],
        &[3_000, 50, 200],
        [50, 50],
        &[
            "Move the leader from a to b or c: a put then takes about",
            "a differs from its peers: it reaches a majority in",
        ],
    );
    let slow = "c differs from its peers: its disk syncs in";
    check(&[200, 200, 5_000, 200, 200], &[50; 5], [50, 50], &[slow]);
    check(
        &[200, 200, 5_000],
        &[10, 200, 50],
        [50, 50],
        &[slow, "After the loss of a, a put may take about"],
    );
    check(
        &[200; 3],
        &[50; 3],
        [50, 5_000],
        &[
            "y differs from its peers: it reaches a in",
            "Improve first: the network between clients and members",
        ],
    );
}

/// Goal: only the stages tell where the time above the floor goes, and a model that contradicts the latency is dropped.
#[test]
fn advice_needs_evidence() {
    let hosts = Hosts {
        syncs: &[200; 3],
        distances: &[50; 3],
        clients: [50; 2],
    };
    let links = hosts.links();
    let with = |p50_ns, stages_us, lacks_cpu| Verdict {
        p50_ns,
        stages_us,
        lacks_cpu,
        ..hosts.verdict(&links, &mut Rng::with_seed(0))
    };
    let stages = |work, peer| Some([0.0, work, 200.0, peer, 0.0, 0.0]);
    for (stages_us, lacks_cpu, expected) in [
        (None, false, ""),
        (
            stages(50.0, 4_000.0),
            false,
            "the network between the members",
        ),
        (stages(50.0, 4_000.0), true, ""),
        (stages(4_000.0, 100.0), true, "the leader's CPU"),
        (
            stages(50.0, 100.0),
            false,
            "the way between clients and members",
        ),
        (stages(2_000.0, 2_000.0), false, ""),
        (Some([0.0, 0.0, 4_000.0, 0.0, 0.0, 0.0]), false, "the disks"),
    ] {
        let verdict = with(5_000_000, stages_us, lacks_cpu);
        assert_eq!(
            advice(&verdict).concat().replace("Improve first: ", ""),
            expected
        );
        assert_eq!(
            format!("{:?}", verdict.blocks()).contains("No other leader"),
            expected != "the leader's CPU"
        );
        assert_eq!(
            verdict.parts().iter().map(|it| it.1).sum::<u64>(),
            5_000_000
        );
    }
    assert!(with(300_000, None, false).checked().is_none());
    assert!(Model::new(vec![("a", 1), ("f", 1)], &links, 1.0).is_none());
}

/// Goal: the advice names only leaders that are clearly faster than the present one, the fastest first.
#[test]
fn names_only_better_leaders() {
    for (distances, expected) in [
        ([5_000, 4_000, 1_000], "c"),
        ([9_000, 1_200, 1_000], "c or b"),
    ] {
        let hosts = Hosts {
            syncs: &[200; 3],
            distances: &distances,
            clients: [50; 2],
        };
        assert_eq!(
            advice(&hosts.verdict(&hosts.links(), &mut Rng::with_seed(0)))[0],
            format!("Move the leader from a to {expected}: a put then takes about")
        );
    }
}

/// Goal: the delay of a near client host without free CPUs is not added to the link of a far one.
#[test]
fn predicts_for_each_client() {
    let hosts = Hosts {
        syncs: &[200; 3],
        distances: &[50; 3],
        clients: [50, 5_000],
    };
    let links = hosts.links();
    let mut verdict = hosts.verdict(&links, &mut Rng::with_seed(0));
    verdict.path = verdict
        .model
        .path(Some("x"), "a", None)
        .expect("a majority");
    (verdict.p50_ns, verdict.clients) = (6_000_000, vec![(6_000_000, "x"), (5_500_000, "y")]);
    assert_eq!(verdict.after_loss().map(|it| it.1), Some(6_000_000));
}

/// Returns a saved benchmark of the equal members a, b and c, which `--rate-max` has ended.
pub(crate) fn released() -> Outcome<Benchmark> {
    serde_json::from_str(include_str!("../../tests/results/benchmark.json")).expect("a result")
}

/// Goal: without links, the report still names a slow disk. A comparison shows the missing links, and an open search.
#[test]
fn reports_without_links() {
    let (mut now, mut syncs) = (released(), Latency::new());
    now.found.links.clear();
    let opening = |it: &Benchmark| format!("{:?}", it.opening());
    assert!(!opening(&now.found).contains("differs"));
    syncs.record_ns(20_000_000);
    now.found.runs[0].members[2].syncs = Some(syncs.pack());
    assert!(opening(&now.found).contains("c differs from its peers: its disk syncs in 20"));
    let rows = format!("{:?}", Baseline::of(&now, &released()));
    for part in [r#""round trip from a to b", "120 us", "-""#, "at least 996"] {
        assert!(rows.contains(part), "{rows}");
    }
}
