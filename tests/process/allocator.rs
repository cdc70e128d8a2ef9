//! The allocator's settings are part of the program.

use std::process::Command;

/// Goal: jemalloc finds the options of `src/allocator.rs`, whatever the build's environment was.
#[test]
fn huge_pages_are_requested() {
    let output = Command::new(env!("CARGO_BIN_EXE_kontiki"))
        .arg("--version")
        .env("_RJEM_MALLOC_CONF", "confirm_conf:true")
        .output()
        .expect("the program runs");
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(
        report.contains(
            "variable malloc_conf): \"thp:always,lg_extent_max_active_fit:63,narenas:8,cache_oblivious:false\""
        ),
        "{report}"
    );
}
