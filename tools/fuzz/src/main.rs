//! Runs the target that `KONTIKI_FUZZ_TARGET` names under libFuzzer. With `KONTIKI_FUZZ_SEEDS`, writes the target's seeds
//! into that directory instead.

#![no_main]

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, process};

use kontiki_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("KONTIKI_FUZZ_TARGET").unwrap_or_default();
    let found = TARGETS.iter().find(|target| target.name == name);
    found.unwrap_or_else(|| panic!("there is no fuzz target {name:?}"))
});

libfuzzer_sys::fuzz_target!(
    init: write_seeds_if_asked(),
    |data: &[u8]| (TARGET.check)(data)
);

fn write_seeds_if_asked() {
    let Some(directory) = env::var_os("KONTIKI_FUZZ_SEEDS") else {
        return;
    };
    let directory = Path::new(&directory);
    fs::create_dir_all(directory).expect("the directory of the seeds");
    for (number, seed) in (TARGET.seeds)().into_iter().enumerate() {
        fs::write(directory.join(format!("{number:02}")), seed).expect("room for a seed");
    }
    process::exit(0);
}
