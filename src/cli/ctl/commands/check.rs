//! `check perf` and `check datascale`: the loads and thresholds of etcdctl, with a thread for each client.
//!
//! Writes only below a prefix that has no keys, and deletes them afterwards, also after a signal.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use kontiki_client::{CallError, Client, in_parallel, now, pause};
use kontiki_engine::base::limits::MIB;
use kontiki_etcd::api::pb::etcdserverpb as pb;

use crate::connect::flags::duration;
use crate::connect::keys::prefix_range;
use crate::ctl::quoting::quote;
use crate::terminal::failure::{EXIT_ERROR, EXIT_INPUT, EXIT_INTERRUPTED, Failure, Outcome};
use crate::terminal::{Interrupt, print_line};

/// Share of the offered rate that a cluster must exceed.
const THROUGHPUT_SHARE_MIN: f64 = 0.9;
const LATENCY_SECONDS_MAX: f64 = 0.5;
const DEVIATION_SECONDS_MAX: f64 = 0.1;
/// Least time for each request that cleans up.
const CLEANUP_TIME_MIN: Duration = Duration::from_secs(30);

#[derive(Subcommand)]
pub(crate) enum Check {
    /// Write at a fixed rate, and judge throughput and latency
    Perf {
        #[command(flatten)]
        options: Options,
        /// Begin of the keys
        #[arg(long, default_value = "/etcdctl-check-perf/")]
        prefix: String,
        /// Time to write for
        #[arg(long, value_parser = duration, default_value = "60s")]
        duration: Duration,
    },
    /// Write a fixed number of keys, and print the memory that the first endpoint needs for them
    Datascale {
        #[command(flatten)]
        options: Options,
        /// Begin of the keys
        #[arg(long, default_value = "/etcdctl-check-datascale/")]
        prefix: String,
    },
}

#[derive(Args)]
pub(crate) struct Options {
    /// Size of the load
    #[arg(long, default_value = "s")]
    load: Size,
    /// Compact the whole history afterwards
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the endpoints afterwards
    #[arg(long)]
    auto_defrag: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Size {
    #[value(alias = "small")]
    S,
    #[value(alias = "medium")]
    M,
    #[value(alias = "large")]
    L,
    #[value(alias = "xLarge")]
    Xl,
}

// Figures for each size.
const CLIENT_COUNTS: [usize; 4] = [50, 200, 500, 1_000];
const PUTS_PER_SECOND: [u32; 4] = [150, 1_000, 8_000, 15_000];
const KEY_COUNTS: [u32; 4] = [10_000, 100_000, 1_000_000, 3_000_000];

struct Load<'a> {
    options: &'a Options,
    prefix: &'a str,
    key_bytes: usize,
    value_bytes: usize,
    /// Time between the puts of all clients.
    interval: Duration,
    put_count_max: u32,
    time_max: Duration,
}

/// Results of a load. Times are in seconds, and count only successful puts.
#[derive(Default)]
struct Tally {
    count: f64,
    latency_sum: f64,
    latency_square_sum: f64,
    latency_max: f64,
    elapsed: f64,
    errors: BTreeMap<String, u64>,
}

impl Check {
    pub(super) fn run(self, mut client: Client) -> Outcome {
        let has_passed = match self {
            Check::Perf {
                options,
                prefix,
                duration,
            } => perf(&mut client, &options, &prefix, duration)?,
            Check::Datascale { options, prefix } => datascale(&mut client, &options, &prefix)?,
        };
        has_passed.then_some(()).ok_or(Failure::Silent(EXIT_ERROR))
    }
}

fn perf(client: &mut Client, options: &Options, prefix: &str, time_max: Duration) -> Outcome<bool> {
    let offered = PUTS_PER_SECOND[options.load as usize];
    let load = Load {
        options,
        prefix,
        key_bytes: 256,
        value_bytes: 1_024,
        interval: Duration::from_secs(1) / offered,
        put_count_max: u32::MAX,
        time_max,
    };
    let tally = load.write(client)?;
    load.clean_up(client)?;
    let rate = tally.count / tally.elapsed;
    let mean = tally.latency_sum / tally.count;
    let deviation = (tally.latency_square_sum / tally.count - mean * mean)
        .max(0.0)
        .sqrt();
    let verdicts = [
        (
            rate > THROUGHPUT_SHARE_MIN * f64::from(offered),
            ["FAIL: Throughput too low:", "PASS: Throughput is"],
            format!("{} writes/s", rate.ceil()),
        ),
        (
            tally.latency_max <= LATENCY_SECONDS_MAX,
            [
                "Slowest request took too long:",
                "PASS: Slowest request took",
            ],
            format!("{:.6}s", tally.latency_max),
        ),
        (
            deviation <= DEVIATION_SECONDS_MAX,
            ["Stddev too high:", "PASS: Stddev is"],
            format!("{deviation:.6}s"),
        ),
    ];
    tally.show_errors()?;
    let mut has_passed = tally.errors.is_empty();
    for (is_good, [bad, good], figure) in verdicts {
        print_line(format!("{} {figure}", if is_good { good } else { bad }))?;
        has_passed &= is_good;
    }
    print_line(if has_passed { "PASS" } else { "FAIL" })?;
    Ok(has_passed)
}

fn datascale(client: &mut Client, options: &Options, prefix: &str) -> Outcome<bool> {
    let load = Load {
        options,
        prefix,
        key_bytes: 512,
        value_bytes: 512,
        interval: Duration::ZERO,
        put_count_max: KEY_COUNTS[options.load as usize],
        time_max: Duration::MAX,
    };
    let first = client.fork();
    let memory = || {
        first
            .metrics()
            .sum("process_resident_memory_bytes")
            .ok_or_else(|| {
                Failure::error(format!(
                    "{}: /metrics does not report the memory",
                    first.endpoint()
                ))
            })
    };
    let before = memory()?;
    print_line(format!(
        "Start data scale check for work load [{} key-value pairs, {} bytes per key-value, {} concurrent clients].",
        load.put_count_max,
        load.key_bytes + load.value_bytes,
        CLIENT_COUNTS[options.load as usize]
    ))?;
    let tally = load.write(client)?;
    let after = memory();
    load.clean_up(client)?;
    tally.show_errors()?;
    if tally.errors.is_empty() {
        print_line(format!(
            "PASS: Approximate system memory used : {:.2} MB.",
            (after? - before) / MIB as f64
        ))?;
    }
    Ok(tally.errors.is_empty())
}

impl Load<'_> {
    fn write(&self, client: &mut Client) -> Outcome<Tally> {
        let mut writers = self.connect(client)?;
        let interrupt = Interrupt::catch()?;
        let (next, tally, begin) = (AtomicU32::new(0), Mutex::new(Tally::default()), now());
        in_parallel(&mut writers, |writer| {
            while !interrupt.is_raised() {
                let number = next.fetch_add(1, Ordering::Relaxed);
                let due = now().max(begin + self.interval * number);
                if number >= self.put_count_max || due.since(begin) >= self.time_max {
                    break;
                }
                pause(due.since(now()));
                let latency = writer.call(&self.put()).map(|_| now().since(due));
                tally.lock().expect("no writer panics").add(latency);
            }
        });
        if interrupt.is_raised() {
            self.delete_keys(client)?;
            return Err(Failure::new(EXIT_INTERRUPTED, "the check was interrupted"));
        }
        Ok(Tally {
            elapsed: now().since(begin).as_secs_f64(),
            ..tally.into_inner().expect("no writer panics")
        })
    }

    /// Returns writers that are spread over the endpoints, if the prefix has no keys.
    fn connect(&self, client: &mut Client) -> Outcome<Vec<Client>> {
        let (key, range_end) = prefix_range(self.prefix.as_bytes());
        let any_key = pb::RangeRequest {
            key,
            range_end,
            limit: 1,
            ..Default::default()
        };
        let mut writers = Vec::new();
        for _ in 0..CLIENT_COUNTS[self.options.load as usize] {
            if !client.call(&any_key)?.kvs.is_empty() {
                return Err(Failure::new(
                    EXIT_INPUT,
                    format!(
                        "there are keys below {}: delete them, or use another --prefix",
                        self.prefix
                    ),
                ));
            }
            writers.push(std::mem::replace(client, client.fork()));
            client.fail_over();
        }
        Ok(writers)
    }

    fn put(&self) -> pb::PutRequest {
        let key = format!(
            "{}{:0<width$x}",
            self.prefix,
            fastrand::u64(..),
            width = self.key_bytes
        );
        pb::PutRequest {
            key: key.into(),
            value: vec![0; self.value_bytes].into(),
            ..Default::default()
        }
    }

    /// Returns the revision of the deletion.
    fn delete_keys(&self, client: &mut Client) -> Outcome<i64> {
        client.settings.access.call_time = client.settings.access.call_time.max(CLEANUP_TIME_MIN);
        let (key, range_end) = prefix_range(self.prefix.as_bytes());
        let response = client.call(&pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        })?;
        Ok(response.header.unwrap_or_default().revision)
    }

    fn clean_up(&self, client: &mut Client) -> Outcome {
        let revision = self.delete_keys(client)?;
        if self.options.auto_compact {
            client.settings.shard = super::shards::shard_of(client, self.prefix.as_bytes());
            print_line(format!("Compacting with revision {revision}"))?;
            client.call(&pb::CompactionRequest {
                revision,
                physical: true,
            })?;
            print_line(format!("Compacted with revision {revision}"))?;
        }
        if self.options.auto_defrag {
            for mut member in client.split(false)? {
                print_line(format!("Defragmenting {}", quote(member.endpoint())))?;
                member.call(&pb::DefragmentRequest {})?;
                print_line(format!("Defragmented {}", quote(member.endpoint())))?;
            }
        }
        Ok(())
    }
}

impl Tally {
    fn add(&mut self, latency: Result<Duration, CallError>) {
        match latency.map(|latency| latency.as_secs_f64()) {
            Ok(seconds) => {
                self.count += 1.0;
                self.latency_sum += seconds;
                self.latency_square_sum += seconds * seconds;
                self.latency_max = self.latency_max.max(seconds);
            }
            Err(failure) => *self.errors.entry(failure.to_string()).or_default() += 1,
        }
    }

    fn show_errors(&self) -> Outcome {
        if !self.errors.is_empty() {
            print_line("FAIL: too many errors")?;
        }
        self.errors
            .iter()
            .try_for_each(|(error, count)| print_line(format!("FAIL: ERROR({error}) -> {count}")))
    }
}
