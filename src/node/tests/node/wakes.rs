//! Wakes between threads under stress, on each back end. No timer runs, so a lost wake would hang for ever.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use kontiki_engine::base::prng::Prng;
use kontiki_runtime::io::backend::Backend;
use kontiki_runtime::io::executor::{Queue, run_on, spawn_local};
use kontiki_runtime::io::mailbox::mailbox;

/// Number of wakes on each back end; `tools/test` sets more.
const WAKES_VARIABLE: &str = "KONTIKI_WAKES";
const WAKES: u64 = 200_000;
/// Tasks on each side.
const PAIRS: u64 = 64;
/// Time without a single round after which a wake is lost.
const HANG: Duration = Duration::from_secs(60);

/// Goal: no wake is lost, whether its core sleeps, is about to, or works.
#[test]
fn no_wake_is_lost() {
    let wanted =
        std::env::var(WAKES_VARIABLE).map_or(WAKES, |text| text.parse().expect("a number"));
    for &backend in Backend::available() {
        let rounds = Arc::new(AtomicU64::new(0));
        let (running, has_ended) = mpsc::channel::<()>();
        let counted = Arc::clone(&rounds);
        let players = thread::spawn(move || {
            play(backend, wanted, &counted);
            drop(running);
        });
        let mut before = 0;
        while has_ended.recv_timeout(HANG) == Err(mpsc::RecvTimeoutError::Timeout) {
            let now = rounds.load(Ordering::Relaxed);
            assert_ne!(
                std::mem::replace(&mut before, now),
                now,
                "{backend:?} hangs"
            );
        }
        players.join().expect("both sides end well");
        println!("{}: {wanted} wakes in {rounds:?} rounds", backend.name());
    }
}

/// Plays rounds in which some tasks of each thread are woken by the other one. A round ends before the next begins, so no
/// later wake can make up for a lost one.
fn play(backend: Backend, wanted: u64, rounds: &AtomicU64) {
    let (pings, pinged): (Vec<_>, Vec<_>) = (0..PAIRS).map(|_| mailbox::<u64>(1)).unzip();
    let (pongs, mut ponged): (Vec<_>, Vec<_>) = (0..PAIRS).map(|_| mailbox::<u64>(1)).unzip();
    let echo = async {
        let tasks = pinged.into_iter().zip(pongs).map(|(mut pinged, pong)| {
            spawn_local(Queue::Connections, async move {
                while let Some(round) = pinged.receive().await {
                    pong.send(round).expect("one at a time");
                }
            })
        });
        futures_util::future::join_all(tasks).await;
    };
    let lead = async {
        let mut random = Prng::from_seed(1);
        let mut wakes = 0;
        while wakes < wanted {
            let round = rounds.fetch_add(1, Ordering::Relaxed);
            // Half of the rounds have a single wake each way.
            let count = 1 + random.below(2) * random.below(PAIRS);
            for ping in &pings[..count as usize] {
                ping.send(round).expect("one at a time");
            }
            for ponged in &mut ponged[..count as usize] {
                assert_eq!(ponged.receive().await, Some(round));
            }
            // The pongs of a round may share one wake.
            wakes += count + 1;
            // The next round meets the other side at any point on its way to sleep.
            (0..random.below(64)).for_each(|_| std::hint::spin_loop());
        }
        drop(pings);
    };
    thread::scope(|scope| {
        scope.spawn(|| run_on(backend, echo).expect("an executor"));
        run_on(backend, lead).expect("an executor");
    });
}
