//! Busiest prefixes, keys and clients of a member, estimated from samples of its requests and watch events.
//!
//! Each core keeps a uniform sample of fixed size for this minute and for the last one. Samples are grouped only when a
//! client asks, on a background thread, so any prefix and depth can be asked for. A core never waits for that thread: it
//! drops a sample while the thread holds the lock.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::Instant;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::keyspace::read::events::Event;
use kontiki_engine::keyspace::read::usage::USAGE_KEY_BYTES_MAX;
use kontiki_engine::keyspace::request::KeyValue;
use kontiki_engine::shard::event::{Request, Response};
use kontiki_etcd::api::pb::kontiki::{Busy, UsageResponse};
use kontiki_etcd::api::usage::{ROWS_MAX, UsageQuery, busiest};

use super::observer::{Action, Observed, Source, operations};

pub(super) const REQUESTS_PER_SAMPLE: u64 = 32;
/// An event costs far less than a request.
pub(super) const EVENTS_PER_SAMPLE: u64 = 256;
/// Samples of each kind that a core keeps for one period.
const SAMPLES_MAX: usize = 2_048;
const PERIOD_SECONDS: u64 = 60;
/// Divisor for the part of all samples from which a connection has its own row. Those below it add up by host.
const OWN_ROW_DIVISOR: usize = 10;
/// Samples of a row. With fewer, a single request would look busy.
const ROW_SAMPLES_MIN: usize = 4;

const UNPOISONED: &str = "a panic ends the process";

/// Samples of all cores.
#[derive(Debug, Default)]
pub struct Samples(Mutex<Vec<CoreSamples>>);

#[derive(Clone, Debug)]
pub(super) struct CoreSamples {
    start: Instant,
    /// Requests and events of the even periods, and of the odd ones.
    reservoirs: Arc<Mutex<[[Reservoir; 2]; 2]>>,
}

/// Uniform choice among the samples of one period.
#[derive(Debug, Default)]
struct Reservoir {
    /// Number of the period, from the start of the core.
    period: u64,
    seen: usize,
    /// Samples from index `seen` on belong to an earlier period. Each is freed when it is replaced.
    kept: Vec<Sample>,
}

#[derive(Debug)]
pub(super) struct Sample {
    source: Source,
    /// The name is the key, and empty for a request without keys.
    counts: Busy,
}

impl Sample {
    /// Returns the sample of a request. If it has several operations, a random operation represents all.
    pub(super) fn of_request(
        observed: Observed,
        response: Option<&Response>,
        random: &mut Prng,
    ) -> Sample {
        let mut counts = Busy::default();
        match (&observed.request, response) {
            (Some(request), _) => {
                let (mut chosen, mut count) = (None, 0);
                operations(request, response, &mut |operation| {
                    if operation.action != Action::Compare {
                        count += 1;
                        if random.below(count) == 0 {
                            chosen = Some(operation);
                        }
                    }
                });
                let is_write = match chosen {
                    Some(operation) => {
                        let size = operation.written_bytes as u64 + size_bytes(operation.found);
                        counts.name = name(operation.key);
                        counts.bytes = count * size;
                        matches!(operation.action, Action::Put | Action::Delete)
                    }
                    None => matches!(request, Request::Write(_)),
                };
                match is_write {
                    true => counts.writes = count.max(1),
                    false => counts.reads = count.max(1),
                }
            }
            (None, Some(Response::Range(page))) if !page.kvs.is_empty() => {
                counts.name = name(&page.kvs[0].key);
                counts.bytes = size_bytes(&page.kvs);
            }
            (None, _) => {}
        }
        Sample {
            source: observed.source,
            counts,
        }
    }

    pub(super) fn of_event(source: Source, event: &Event) -> Sample {
        let counts = Busy {
            name: name(&event.kv.key),
            bytes: size_bytes(std::slice::from_ref(&event.kv)),
            watch_events: 1,
            ..Busy::default()
        };
        Sample { source, counts }
    }
}

impl CoreSamples {
    pub(super) fn add(&self, now: Instant, random: &mut Prng, sample: Sample) {
        let Ok(mut reservoirs) = self.reservoirs.try_lock() else {
            return;
        };
        let period = now.since(self.start).as_secs() / PERIOD_SECONDS;
        let kind = usize::from(sample.counts.watch_events > 0);
        let reservoir = &mut reservoirs[usize::from(period % 2 == 1)][kind];
        if reservoir.period != period {
            (reservoir.period, reservoir.seen) = (period, 0);
        }
        let index = match reservoir.seen {
            seen @ ..SAMPLES_MAX => seen,
            seen => random.below(seen as u64 + 1) as usize,
        };
        reservoir.seen += 1;
        if let Some(place) = reservoir.kept.get_mut(index) {
            *place = sample;
        } else if index < SAMPLES_MAX {
            reservoir.kept.push(sample);
        }
    }

    /// Appends the samples of this period and the last one, each scaled to what it stands for. Returns their time span.
    fn copy_into(&self, now: Instant, copies: &mut Vec<Sample>) -> Duration {
        let age = now.since(self.start);
        let first_period = (age.as_secs() / PERIOD_SECONDS).saturating_sub(1);
        let reservoirs = self.reservoirs.lock().expect(UNPOISONED);
        let strides = [REQUESTS_PER_SAMPLE, EVENTS_PER_SAMPLE].into_iter().cycle();
        for (reservoir, stride) in reservoirs.iter().flatten().zip(strides) {
            if reservoir.period < first_period {
                continue;
            }
            let kept = &reservoir.kept[..reservoir.seen.min(SAMPLES_MAX)];
            let scale = |count: u64| {
                count.saturating_mul(stride * reservoir.seen as u64) / kept.len() as u64
            };
            copies.extend(kept.iter().map(|Sample { source, counts }| Sample {
                source: source.clone(),
                counts: Busy {
                    name: counts.name.clone(),
                    writes: scale(counts.writes),
                    reads: scale(counts.reads),
                    bytes: scale(counts.bytes),
                    watch_events: scale(counts.watch_events),
                },
            }));
        }
        age.saturating_sub(Duration::from_secs(first_period * PERIOD_SECONDS))
    }
}

impl Samples {
    /// Adds a core that starts now.
    pub(super) fn add_core(&self, now: Instant) -> CoreSamples {
        let core = CoreSamples {
            start: now,
            reservoirs: Arc::default(),
        };
        self.0.lock().expect(UNPOISONED).push(core.clone());
        core
    }

    /// Returns a response with only the busy lists. Takes milliseconds, and must not run on a core.
    pub(crate) fn report(&self, now: Instant, query: &UsageQuery) -> UsageResponse {
        let cores = self.0.lock().expect(UNPOISONED).clone();
        let mut samples = Vec::new();
        let windows = cores.iter().map(|core| core.copy_into(now, &mut samples));
        let window = windows.max().unwrap_or_default();
        let grouping = &query.grouping;
        samples.retain(|sample| sample.counts.name.starts_with(&grouping.prefix));
        let mut by_connection = BTreeMap::<Option<SocketAddr>, usize>::new();
        for sample in &samples {
            *by_connection.entry(sample.source.address).or_default() += 1;
        }
        let own_row_samples = (samples.len() / OWN_ROW_DIVISOR).max(ROW_SAMPLES_MIN);
        // A caller that wants all rows may add them up, as `kontiki-load capture` does.
        let wants_all = query.rows_max == ROWS_MAX as usize;
        let list = |name: &dyn Fn(&Sample) -> Bytes| {
            let rows = samples.iter().map(|sample| Busy {
                name: name(sample),
                ..sample.counts.clone()
            });
            let mut rows = Vec::from_iter(rows.filter(|row| !row.name.is_empty()));
            rows.sort_by(|one, other| one.name.cmp(&other.name));
            let by_name = rows.chunk_by(|one, other| one.name == other.name);
            let listed = by_name.filter(|parts| wants_all || parts.len() >= ROW_SAMPLES_MIN);
            busiest(listed.flatten().cloned(), query.order, query.rows_max)
        };
        UsageResponse {
            busy_prefixes: list(&|Sample { counts, .. }| {
                let row = grouping.row_of(&counts.name);
                counts.name.slice(..row.map_or(0, <[u8]>::len))
            }),
            busy_keys: list(&|sample| sample.counts.name.clone()),
            busy_clients: list(&|Sample { source, .. }| {
                let has_port = by_connection[&source.address] >= own_row_samples;
                client_name(source, has_port).into()
            }),
            window_seconds: window.as_secs().max(1),
            ..UsageResponse::default()
        }
    }
}

fn client_name(source: &Source, has_port: bool) -> String {
    let address = match source.address {
        Some(address) if has_port => address.to_string(),
        Some(address) => address.ip().to_string(),
        None => "unknown".to_owned(),
    };
    match source.user_name() {
        Some(user) => format!("{user:.USAGE_KEY_BYTES_MAX$}@{address}"),
        None => address,
    }
}

/// Copies a key, so that a sample keeps no request in memory.
fn name(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(USAGE_KEY_BYTES_MAX)])
}

fn size_bytes(pairs: &[KeyValue]) -> u64 {
    let sizes = pairs.iter().map(|pair| pair.key.len() + pair.value.len());
    sizes.sum::<usize>() as u64
}

#[cfg(test)]
mod tests {
    use kontiki_engine::keyspace::read::usage::Grouping;
    use kontiki_etcd::api::pb::kontiki::BusyOrder;

    use super::*;

    /// Goal: among more distinct keys than a core keeps, a hot key and a busy prefix get their shares. Single samples
    /// get a row only among all rows. Old samples expire.
    #[test]
    fn shares_and_expiry() {
        const COUNT: u64 = 20_000;
        let at = |seconds| Instant(0) + Duration::from_secs(seconds);
        let samples = Samples::default();
        let (core, mut random) = (samples.add_core(at(0)), Prng::from_seed(1));
        let mut add = |seconds, key: String| {
            let counts = Busy {
                name: key.into(),
                writes: 1,
                ..Busy::default()
            };
            let source = Source::default();
            core.add(at(seconds), &mut random, Sample { source, counts });
        };
        for number in 0..COUNT {
            // The hot key comes last, when the reservoir is full.
            match number < COUNT * 3 / 4 {
                true => add(10, format!("/many/{number}")),
                false => add(10, "/hot/key".to_owned()),
            }
        }
        let mut query = UsageQuery {
            grouping: Grouping {
                prefix: Bytes::new(),
                separator: "/".into(),
                depth: 1,
            },
            rows_max: 5,
            skips_scan: true,
            order: BusyOrder::Load,
        };
        let report = samples.report(at(119), &query);
        let percent = |row: &Busy| 100 * row.writes / (COUNT * REQUESTS_PER_SAMPLE);
        let (key, prefix) = (&report.busy_keys[0], &report.busy_prefixes[0]);
        assert!(key.name == "/hot/key" && percent(key).abs_diff(25) < 4);
        assert!(prefix.name == "/many/" && percent(prefix).abs_diff(75) < 4);
        assert_eq!((report.busy_keys.len(), report.window_seconds), (1, 119));
        assert_eq!(
            core.reservoirs.lock().unwrap()[0][0].kept.len(),
            SAMPLES_MAX
        );

        query.rows_max = ROWS_MAX as usize;
        assert_eq!(samples.report(at(120), &query).busy_keys, []);
        add(121, "/new".to_owned());
        let report = samples.report(at(122), &query);
        assert_eq!((report.busy_keys.len(), report.window_seconds), (1, 62));
    }
}
