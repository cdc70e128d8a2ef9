//! One request deletes a million keys of the real binary.

mod scenario;

use std::io::Write;
use std::path::Path;

const VALUE_BYTES: usize = 64;
/// One commit with the entry, and the seals before and after it: a page each.
const LOG_BYTES_MAX: u64 = 4 * 4_096;

/// Goal: many keys are deleted by one request as one revision and one small entry, and stay deleted.
#[test]
fn many_keys() {
    check(50_000);
}

/// Goal: the same holds for a million keys.
#[test]
#[ignore = "takes long; tools/test scale runs it"]
fn slow_million_keys() {
    check(1_000_000);
}

fn check(keys: usize) {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory below target");
    let program = Path::new(env!("CARGO_BIN_EXE_kontiki"));
    let outcome = scenario::run(program, home.path(), keys, VALUE_BYTES);
    // Says something even when the test passes. A closed stderr is no reason to fail.
    let _ = writeln!(
        std::io::stderr(),
        "{:?}, longest turns {:?} us\n{}",
        outcome.took,
        outcome.longest_turn_us,
        outcome.cores.join("\n")
    );
    assert_eq!(outcome.deleted, keys as i64);
    assert_eq!(outcome.revisions, 1);
    assert_eq!(outcome.entries, 1);
    assert!(
        outcome.log_bytes <= LOG_BYTES_MAX,
        "{} bytes of log",
        outcome.log_bytes
    );
    assert_eq!(outcome.left, [0, 0]);
    assert!(outcome.revision_kept);
}
