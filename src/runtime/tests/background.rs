//! CPUs of background threads. The test changes all threads of its process, so it has a program of its own.

use std::sync::mpsc;

use kontiki_runtime::io::background::{confine, remember_cpus, spawn_background};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Goal: threads stay on the chosen CPUs, whether they were running already or start later on other CPUs.
#[test]
fn threads_are_confined() {
    remember_cpus();
    let all = sched_getaffinity(None).unwrap();
    let cpu = (0..CpuSet::MAX_CPU).find(|&cpu| all.is_set(cpu)).unwrap();
    let check = move || {
        let found = sched_getaffinity(None).unwrap();
        assert!(found.is_set(cpu) && found.count() == 1, "{found:?}");
    };
    let (confined, wait) = mpsc::channel();
    let earlier = std::thread::spawn(move || {
        wait.recv().unwrap();
        check();
    });
    confine(&[cpu]);
    confined.send(()).unwrap();
    earlier.join().unwrap();
    sched_setaffinity(None, &all).unwrap();
    spawn_background("later", check).unwrap().join().unwrap();
}
