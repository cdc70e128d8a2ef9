//! How a process ends that must not go on, seen from outside: exit code and message.
//!
//! Each case runs this very test again as a child, which then does the one thing that ends it.

use std::process::{Command, Output};

use kontiki_runtime::io::backend::{self, Backend};
use kontiki_runtime::io::executor;
use kontiki_runtime::io::fatal::{EXIT_CODE_FATAL, fatal, install_panic_hook};
use kontiki_runtime::io::preflight;

/// Set in the child: what it is to do.
const CASE: &str = "KONTIKI_TEST_CASE";

/// Runs the test `name` as a child in which `CASE` is set.
fn child(name: &str) -> Output {
    Command::new(std::env::current_exe().expect("this test"))
        .args(["--exact", name, "--nocapture", "--test-threads=1"])
        .env(CASE, "1")
        .output()
        .expect("started")
}

fn is_child() -> bool {
    std::env::var_os(CASE).is_some()
}

fn check(output: &Output, code: Option<i32>, expected: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), code, "{stderr}");
    assert!(stderr.contains(expected), "{stderr:?} lacks {expected:?}");
}

/// Goal: a fatal error ends the process with its code and its message.
#[test]
fn fatal_error() {
    if is_child() {
        fatal("the disk said no");
    }
    check(
        &child("fatal_error"),
        Some(EXIT_CODE_FATAL),
        "kontiki: fatal: the disk said no\n",
    );
}

/// Goal: a panic on any thread ends the whole process, by a signal, after its message.
#[test]
fn panic_anywhere() {
    if is_child() {
        install_panic_hook();
        let thread = std::thread::spawn(|| panic!("an index went backwards"));
        // Never reached: the hook does not return.
        let _ = thread.join();
        return;
    }
    check(&child("panic_anywhere"), None, "an index went backwards");
}

/// Goal: too little lockable memory is found before any executor is built, with the remedy. epoll works then.
#[test]
fn little_memlock() {
    if is_child() {
        let limit = rustix::process::Rlimit {
            current: Some(64 << 10),
            maximum: Some(64 << 10),
        };
        rustix::process::setrlimit(rustix::process::Resource::Memlock, limit).expect("lowered");
        preflight::check().expect("enough descriptors");
        eprintln!("{}", backend::probe().expect_err("refused"));
        assert_eq!(Backend::current(), Backend::Epoll);
        executor::run(async {}).expect("an executor");
        return;
    }
    // A machine may refuse io_uring for another reason already.
    let remedy = backend::probe().map_or("io_uring", |()| "LimitMEMLOCK=infinity");
    check(&child("little_memlock"), Some(0), remedy);
}
