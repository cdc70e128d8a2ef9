//! The simulator finds every planted defect.
//!
//! No seed is stored, because any change of the engine or the simulator changes the events of every seed.

use std::process::Command;
use std::thread;

use kontiki_engine::base::planted::Defect;

/// Goal: for every defect, a seed up to `SEEDS_MAX` of `src/survey.rs` fails with the defect and passes without it.
#[test]
fn every_defect_is_found() {
    let jobs = thread::available_parallelism().map_or(1, usize::from);
    let output = Command::new(env!("CARGO_BIN_EXE_simrun"))
        .args(["--planted", "all", "--found-by", "1"])
        .args(["--jobs", &jobs.to_string()])
        .output()
        .expect("simrun starts");
    let table = String::from_utf8_lossy(&output.stdout);
    println!("{table}");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let count = Defect::ALL.len();
    assert!(table.contains(&format!("{count} of {count} defects found")));
}
