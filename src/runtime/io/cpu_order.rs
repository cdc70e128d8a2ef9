//! Order in which a member uses CPUs, as a pure function of their topology.
//!
//! The shards come first, each on a fast physical core, and all in one NUMA node if they fit. The other physical cores
//! follow, nearest first, because busy connections move to the lowest idle core ids. Second hardware threads come last.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::topology::{Cpu, cores_by_node};

/// Needs of a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) core_count: usize,
    pub(super) shard_count: usize,
    /// Chooses among equally good CPUs, and avoids CPU 0. Without it, the lowest CPU comes first.
    pub(super) seed: Option<usize>,
}

/// Returns the CPUs of the cores, by core id. `cpus` must be sorted by number, and not empty.
///
/// For each shard, `choose` gets the remaining physical cores, best first, and returns the index of the one to use.
pub(super) fn order(
    cpus: &[Cpu],
    demand: Demand,
    mut choose: impl FnMut(&[Cpu]) -> usize,
) -> Vec<Cpu> {
    let mut seen = BTreeSet::new();
    let (mut cores, mut siblings): (Vec<Cpu>, Vec<Cpu>) =
        cpus.iter().partition(|cpu| seen.insert(cpu.physical));
    // CPU 0 usually has the most interrupts. Of two cores, both are needed.
    let is_avoided = |cpu: &Cpu| cpu.physical == 0 && seen.len() > 2 && demand.seed.is_some();

    let sizes = cores_by_node(cpus);
    let rank = |cpu: &Cpu| {
        let room = sizes.get(&cpu.node).min(Some(&demand.core_count));
        (cpu.slowness, Reverse(room), is_avoided(cpu))
    };
    cores.sort_by_key(rank);
    let best_count = cores.partition_point(|cpu| rank(cpu) == rank(&cores[0]));
    cores[..best_count].rotate_left(demand.seed.unwrap_or(0) % best_count);
    let root = cores.remove(choose(&cores));

    let distance = |cpu: &Cpu| {
        let other_node = (cpu.node != root.node).then_some((cpu.socket != root.socket, cpu.node));
        let other_cache = cpu.cache != root.cache;
        // Counting from the root shard keeps the cores of different members apart.
        let offset = cpu.number.wrapping_sub(root.number);
        (
            other_node,
            cpu.slowness,
            is_avoided(cpu),
            other_cache,
            offset,
        )
    };
    cores.sort_by_key(distance);
    let mut shards = vec![root];
    while shards.len() < demand.shard_count.min(demand.core_count) && !cores.is_empty() {
        shards.push(cores.remove(choose(&cores)));
    }
    siblings.sort_by_key(|cpu| {
        (
            shares_core(cpu, &shards),
            cpu.physical == root.physical,
            distance(cpu),
        )
    });
    let all = shards.into_iter().chain(cores).chain(siblings);
    all.take(demand.core_count).collect()
}

/// Returns the CPUs for background threads: those of the shards' nodes. Leaves the shards' physical cores out, if at
/// least half of the CPUs remain, and at least two.
pub(super) fn background(allowed: &[Cpu], shards: &[Cpu]) -> Vec<Cpu> {
    let mut near = allowed.to_vec();
    near.retain(|cpu| shards.iter().any(|shard| shard.node == cpu.node));
    if near.len() == 1 {
        // Remote memory costs less than taking turns with the shard.
        return allowed.to_vec();
    }
    let mut spare = near.clone();
    spare.retain(|cpu| !shares_core(cpu, shards));
    if spare.len() >= near.len().div_ceil(2).max(2) {
        spare
    } else {
        near
    }
}

fn shares_core(cpu: &Cpu, others: &[Cpu]) -> bool {
    others.iter().any(|other| other.physical == cpu.physical)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `describe` returns the physical core, cache, node, socket and slowness of a CPU.
    fn machine(count: usize, describe: impl Fn(usize) -> [usize; 5]) -> Vec<Cpu> {
        let cpu = |number| {
            let [physical, cache, node, socket, slowness] = describe(number);
            Cpu {
                number,
                physical,
                cache: Some(cache),
                node: Some(node),
                socket: Some(socket),
                slowness,
            }
        };
        (0..count).map(cpu).collect()
    }

    /// Two Xeon Silver 4110, with even CPUs on the first socket and odd ones on the second.
    fn xeon() -> Vec<Cpu> {
        machine(32, |cpu| [cpu % 16, cpu % 2, cpu % 2, cpu % 2, 0])
    }

    /// Two EPYC 7502 with four nodes each, and a cache for every four cores.
    fn epyc() -> Vec<Cpu> {
        machine(128, |cpu| [1, 4, 8, 32, 64].map(|size| cpu % 64 / size))
    }

    /// Graviton3: one node, without SMT.
    fn graviton() -> Vec<Cpu> {
        machine(64, |cpu| [cpu, 0, 0, 0, 0])
    }

    /// Core i5-13500: six fast cores with adjacent threads, and eight efficiency cores.
    fn hybrid() -> Vec<Cpu> {
        machine(20, |cpu| match cpu {
            ..12 => [cpu & !1, 0, 0, 0, 0],
            _ => [cpu, 0, 0, 0, 1],
        })
    }

    /// RK3588: four little cores, then four big ones. Older kernels report each cluster as a socket.
    fn big_little() -> Vec<Cpu> {
        machine(8, |cpu| match cpu {
            ..4 => [cpu, 0, 0, 0, 2],
            _ => [cpu, 0, 0, cpu / 2 - 1, 0],
        })
    }

    /// Machine whose sysfs describes only the first CPUs.
    fn partial(known_count: usize) -> Vec<Cpu> {
        let mut cpus = graviton();
        for cpu in &mut cpus[known_count..] {
            (cpu.cache, cpu.node, cpu.socket) = (None, None, None);
        }
        cpus
    }

    fn cpuset(machine: &[Cpu], numbers: &[usize]) -> Vec<Cpu> {
        numbers.iter().map(|&number| machine[number]).collect()
    }

    fn numbers(cpus: &[Cpu]) -> Vec<usize> {
        cpus.iter().map(|cpu| cpu.number).collect()
    }

    fn demand(core_count: usize, shard_count: usize, seed: Option<usize>) -> Demand {
        Demand {
            core_count,
            shard_count,
            seed,
        }
    }

    #[track_caller]
    fn check(cpus: &[Cpu], shard_count: usize, seed: Option<usize>, expected: &[usize]) {
        let found = order(cpus, demand(expected.len(), shard_count, seed), |_| 0);
        assert_eq!(numbers(&found), expected);
    }

    /// Goal: after the shards come their cache, node and socket. Slow cores follow the fast ones.
    #[test]
    fn nearest_cores_come_first() {
        check(&xeon(), 1, Some(0), &[1, 3]);
        check(&xeon(), 2, Some(9), &[10, 12, 14, 2, 4, 6, 8, 0, 11]);
        check(&epyc(), 1, Some(61), &[62, 63, 60, 61, 56, 57, 58, 59, 32]);
        check(&graviton(), 1, Some(61), &[62, 63, 1]);
        check(&hybrid(), 2, Some(13), &[8, 10, 2, 4, 6, 0, 12]);
        check(&big_little(), 1, Some(2), &[6, 7, 4, 5, 1, 2, 3, 0]);
        check(&graviton()[..2], 1, Some(0), &[0, 1]);
        check(&graviton()[..2], 1, Some(1), &[1, 0]);
    }

    /// Goal: in a cpuset or a list, the larger node comes first, and the sibling of the root shard last.
    #[test]
    fn parts_of_a_machine() {
        let uneven = cpuset(&xeon(), &[2, 5, 7, 18, 21, 23]);
        check(&uneven, 1, Some(0), &[5, 7, 2, 23, 18, 21]);
        check(&cpuset(&xeon(), &[18, 19, 20]), 1, Some(1), &[20, 18]);
        check(&hybrid()[..4], 2, None, &[0, 2, 3, 1]);
        check(&hybrid()[..4], 9, None, &[0, 2, 3, 1]);
        check(&hybrid()[12..13], 3, Some(5), &[12]);
    }

    /// Goal: with every seed, shards have fast physical cores in one node, beside the background threads. No CPU is lost.
    #[test]
    fn rules_hold_for_every_seed() {
        let machines = [
            xeon(),
            epyc(),
            graviton(),
            hybrid(),
            big_little(),
            partial(0),
            partial(2),
        ];
        for cpus in machines {
            for seed in 0..cpus.len() {
                let mut found = order(&cpus, demand(cpus.len(), 3, Some(seed)), |_| 0);
                let (first, node) = (&found[..4], found[0].node);
                assert_eq!(cores_by_node(first), [(node, 4)].into());
                assert!(first.iter().all(|cpu| cpu.slowness == 0));
                let beside = background(&cpus, &first[..3]);
                assert!(beside.contains(&first[3]));
                for cpu in beside {
                    assert!(cpu.node == node && !shares_core(&cpu, &first[..3]));
                }
                found.sort_by_key(|cpu| cpu.number);
                assert_eq!(found, cpus);
            }
        }
    }

    /// Goal: if another member has the best core, all cores follow the root shard to its node.
    #[test]
    fn cores_follow_the_root_shard() {
        let is_free = |cpu: &Cpu| ![1, 4].contains(&cpu.number);
        let choose = |cores: &[Cpu]| cores.iter().position(is_free).unwrap();
        let found = order(&xeon(), demand(2, 2, Some(0)), choose);
        assert_eq!(numbers(&found), [2, 6]);
    }

    /// Goal: background threads are never confined to a single CPU if there is another.
    #[test]
    fn background_with_few_cpus() {
        let check = |allowed: &[usize], expected: &[usize]| {
            let allowed = cpuset(&xeon(), allowed);
            assert_eq!(numbers(&background(&allowed, &allowed[..1])), expected);
        };
        check(&[0], &[0]);
        check(&[0, 1], &[0, 1]);
        check(&[0, 1, 2], &[0, 2]);
        check(&[0, 1, 2, 16, 18], &[2, 18]);
    }
}
