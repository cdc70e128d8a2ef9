//! Costs of `kontiki ctl usage` and of `--audit-log`, on one member under puts at a fixed rate.
//!
//! `cargo bench --bench usage` fails unless the usage of a million keys equals a full scan, and the audit log has one
//! line for each put. With `--test` it runs small.

#![allow(
    clippy::disallowed_methods,
    reason = "real clocks, sockets and processes are what this bench is about"
)]

#[path = "../tests/process/usage/scenario.rs"]
mod scenario;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::join;
use kontiki_harness::client::{Client, block_on};
use kontiki_harness::cpu::CpuTime;
use kontiki_harness::messages::pb::kontiki::UsageRequest;

use self::scenario::{Member, new_home};

const VALUE: [u8; 256] = [b'v'; 256];
/// Keys that the puts cycle through.
const PUT_KEYS: u32 = 10_000;
/// Runs of each variant. The variants alternate, so that a drift of the machine affects both.
const ROUNDS: usize = 3;

#[derive(Clone, Copy)]
struct Size {
    keys: usize,
    /// Puts per second beside scans, and with the audit log.
    scan_rate: u32,
    audit_rate: u32,
    seconds: u32,
}

/// Measurements of all rounds of a variant.
#[derive(Default)]
struct Figures {
    latencies: Vec<Duration>,
    cpu: Duration,
    elapsed: Duration,
}

fn main() {
    let size = match std::env::args().any(|argument| argument == "--test") {
        true => Size {
            keys: 10_000,
            scan_rate: 200,
            audit_rate: 200,
            seconds: 1,
        },
        false => Size {
            keys: 1_000_000,
            scan_rate: 5_000,
            audit_rate: 20_000,
            seconds: 10,
        },
    };
    println!(
        "{:<24}{:>10}{:>10}{:>10}{:>10}{:>14}",
        "", "puts/s", "p50 us", "p99 us", "max us", "CPU us/put"
    );
    block_on(async {
        measure_scans(size).await;
        measure_audit(size).await;
    });
}

async fn measure_scans(size: Size) {
    let member = Member::start(new_home(), &[]);
    let (client, operator) = (member.connect().await, member.connect().await);
    scenario::fill(&client, size.keys).await;
    scenario::compare_with_full_scan(&client, size.keys).await;
    let (mut alone, mut beside) = (Figures::default(), Figures::default());
    let mut scan_times = Vec::new();
    for _ in 0..ROUNDS {
        alone
            .add_puts(&member, &client, size.scan_rate, size.seconds)
            .await;
        let is_done = Cell::new(false);
        let puts = async {
            beside
                .add_puts(&member, &client, size.scan_rate, size.seconds)
                .await;
            is_done.set(true);
        };
        let scans = async {
            while !is_done.get() {
                let start = Instant::now();
                scenario::usage(&operator, &UsageRequest::default()).await;
                scan_times.push(start.elapsed());
            }
        };
        join(puts, scans).await;
    }
    let (p99_alone, p99_beside) = (alone.print("no scan"), beside.print("scan after scan"));
    scan_times.sort();
    println!(
        "the usage of {} keys equals a full scan; median scan {} ms; p99 of puts {:.2} times",
        size.keys,
        scan_times[scan_times.len() / 2].as_millis(),
        p99_beside.div_duration_f64(p99_alone)
    );
}

async fn measure_audit(size: Size) {
    let (mut without, mut with) = (Figures::default(), Figures::default());
    for _ in 0..ROUNDS {
        for (figures, flags) in [
            (&mut without, &[][..]),
            (&mut with, &["--audit-log={home}/audit.log"]),
        ] {
            let member = Member::start(new_home(), flags);
            let client = member.connect().await;
            figures
                .add_puts(&member, &client, size.audit_rate, size.seconds)
                .await;
            // The member waits for this connection, so its task must keep running.
            let stopped = tokio::task::spawn_blocking(move || member.stop());
            let home = stopped.await.expect("no panic");
            if !flags.is_empty() {
                let last = 1 + i64::from(size.audit_rate * size.seconds);
                scenario::check_one_line_each(&scenario::audit_lines(home.path()), last);
            }
        }
    }
    without.print("no audit log");
    with.print("--audit-log");
    println!(
        "the audit log has one line for each of {} puts",
        with.latencies.len()
    );
}

impl Figures {
    /// Sends puts on a schedule, without waiting for their responses.
    async fn add_puts(&mut self, member: &Member, client: &Client, rate: u32, seconds: u32) {
        let cpu = || {
            CpuTime::of_process(member.server.pid())
                .expect("it runs")
                .total()
        };
        let (start, cpu_before) = (Instant::now(), cpu());
        let latencies = Rc::new(RefCell::new(Vec::new()));
        let mut puts = tokio::task::JoinSet::new();
        for number in 0..rate * seconds {
            let due = start + Duration::from_secs(number.into()) / rate;
            if due > Instant::now() {
                tokio::time::sleep_until(due.into()).await;
            }
            let (client, latencies) = (client.clone(), Rc::clone(&latencies));
            puts.spawn_local(async move {
                let sent = Instant::now();
                scenario::put(&client, format!("/puts/{}", number % PUT_KEYS), &VALUE).await;
                latencies.borrow_mut().push(sent.elapsed());
            });
        }
        puts.join_all().await;
        self.elapsed += start.elapsed();
        self.cpu += cpu().saturating_sub(cpu_before);
        self.latencies.append(&mut latencies.borrow_mut());
    }

    /// Prints a row, and returns its p99.
    fn print(&mut self, name: &str) -> Duration {
        self.latencies.sort();
        let count = self.latencies.len();
        let [p50, p99, max] =
            [count / 2, count * 99 / 100, count - 1].map(|rank| self.latencies[rank]);
        println!(
            "{name:<24}{:>10.0}{:>10}{:>10}{:>10}{:>14.1}",
            count as f64 / self.elapsed.as_secs_f64(),
            p50.as_micros(),
            p99.as_micros(),
            max.as_micros(),
            self.cpu.as_secs_f64() * 1e6 / count as f64
        );
        p99
    }
}
