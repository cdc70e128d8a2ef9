//! Runs each fuzz target on its corpus, on the seeds of today's encoders, and on seeded mutations of both.
//!
//! There is only one test, because the target `http2` measures the heap of the process.

use std::panic::catch_unwind;
use std::path::Path;
use std::{env, fs};

use fastrand::Rng;
use kontiki_fuzz::{TARGETS, Target};

/// Mutations for each target, unless `KONTIKI_FUZZ_MUTATIONS` has a number.
const MUTATIONS: u64 = 100;
const EDITS_MAX: usize = 4;
/// Values at which lengths and counts overflow.
const EDGES: [u8; 5] = [0, 1, 0x7f, 0x80, 0xff];

/// Goal: no parser panics or breaks its target's expectation.
#[test]
fn parsers_survive_their_corpora() {
    let mutations = env::var("KONTIKI_FUZZ_MUTATIONS")
        .map_or(MUTATIONS, |text| text.parse().expect("a number"));
    for target in TARGETS {
        let inputs = inputs(target);
        inputs.iter().for_each(|input| check(target, input));
        for seed in 0..mutations {
            check(target, &mutate(&inputs, &mut Rng::with_seed(seed)));
        }
    }
}

fn inputs(target: &Target) -> Vec<Vec<u8>> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/fuzz/corpus");
    let files = fs::read_dir(corpus.join(target.name)).expect("a corpus");
    let read = |file: std::io::Result<fs::DirEntry>| fs::read(file?.path());
    let mut inputs: Vec<_> = files.map(|file| read(file).expect("an input")).collect();
    assert!(!inputs.is_empty(), "{} has no corpus", target.name);
    inputs.extend((target.seeds)());
    inputs.sort();
    inputs.dedup();
    inputs
}

fn mutate(inputs: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut input = inputs[rng.usize(..inputs.len())].clone();
    for _ in 0..rng.usize(1..=EDITS_MAX) {
        let at = rng.usize(..=input.len());
        match (rng.u8(..8), input.get_mut(at)) {
            (0..2, Some(byte)) => *byte ^= 1 << rng.u8(..8),
            (2..4, Some(byte)) => *byte = EDGES[rng.usize(..EDGES.len())],
            (4, Some(_)) => drop(input.remove(at)),
            (5, _) => input.truncate(at),
            (6, _) => {
                let other = &inputs[rng.usize(..inputs.len())];
                input.splice(at.., other[rng.usize(..=other.len())..].iter().copied());
            }
            _ => input.insert(at, rng.u8(..)),
        }
    }
    input
}

/// Keeps a failing input as a file.
fn check(target: &Target, input: &[u8]) {
    if catch_unwind(|| (target.check)(input)).is_err() {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("fuzz-{}", target.name));
        fs::write(&path, input).expect("room for the input");
        panic!("{} fails on the input {}", target.name, path.display());
    }
}
