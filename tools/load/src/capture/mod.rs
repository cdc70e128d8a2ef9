//! `kontiki-load capture`: observes a cluster, and prints its workload as a file.
//!
//! Must never write to the cluster, nor print a value or a record's name. A watch gives the writes of each prefix. Reads,
//! watchers and leases come from the members' metrics, which know no prefixes. Kontiki also samples them by prefix
//! (`usage`). For an etcd, `model` has to guess, and `check` tells where the file is off.

mod check;
mod groups;
mod model;
mod names;
mod prefixes;
mod usage;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kontiki_client::{CallError, Client, ClientError, shown};
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::{
    Event, LeaseLeasesResponse, RANGE, RangeResponse, WATCH, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use prost::Message as _;

use self::model::Totals;
use self::names::{Named, SHARING_KEYS_MIN};
use self::prefixes::Prefixes;
use crate::connect::ConnectFlags;
use crate::flags::{Failure, at_least, duration, within};
use crate::output::{note, print};
use crate::run::Survey;
use crate::wire::{Access, Metrics};
use crate::workload::messages::{self, prefix_end};

const CALL_TIME_MAX: Duration = Duration::from_secs(15);
/// Limits of the sample of keys: reads for each span, and keys in each read.
const PAGES_MAX: usize = 500;
const PAGE_KEYS: i64 = SHARING_KEYS_MIN as i64;
/// Longest wait for a response, before the capture checks for a signal.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// Time within which the watch must reach a revision of the member. etcd keeps the backlog of a watch in its memory.
const LAG_MAX: Duration = Duration::from_secs(5);
/// Time between two readings of the member's revisions, which measure the lag.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two readings of Kontiki's samples, which cover at least this time.
const BUSY_INTERVAL: Duration = Duration::from_secs(60);

/// Command line of `kontiki-load capture`.
#[derive(Debug, clap::Args)]
pub(crate) struct Spec {
    /// Time of the observation.
    #[arg(long, value_parser = duration, default_value = "1m")]
    duration: Duration,
    /// Parts of a key that the file shows at most: 2 keeps /registry/pods/ of /registry/pods/default/web.
    #[arg(long, default_value_t = 2)]
    depth: usize,
    /// Observes only the keys with this prefix. Leases, and the reads of an etcd, still count for the whole cluster.
    #[arg(long, default_value = "")]
    prefix: String,
    #[command(flatten)]
    connect: ConnectFlags,
}

/// Keys of one shard, as the first key and the end of a range.
type Span = (Vec<u8>, Vec<u8>);

struct Capture<'a> {
    spec: &'a Spec,
    survey: Survey,
    access: Access,
    spans: Vec<Span>,
    /// For each span: the revision that the watch has reached, and after the observation the last one that counts.
    reached: Vec<i64>,
    ends: Vec<i64>,
    /// Times of the last event, and of the last request for progress.
    heard: Instant,
    asked: Instant,
    /// Keys at which the capture's own reads begin.
    own_keys: BTreeSet<Vec<u8>>,
    prefixes: Prefixes,
    totals: Totals,
    /// Reasons why the file is partial.
    gaps: Vec<String>,
}

/// Prints the file. If it is partial, that is an error too.
pub(crate) fn run(spec: &Spec, stop: &AtomicBool) -> Result<(), Failure> {
    at_least("--duration", spec.duration, Duration::from_secs(1))?;
    within("--depth", spec.depth, 0..=16)?;
    let (endpoints, access) = spec.connect.resolve()?;
    let mut survey = Survey::take(&endpoints, &access, CALL_TIME_MAX)?;
    survey.identify(&access);
    let shards = survey.up[0].prefix_shards(&access, CALL_TIME_MAX)?;
    let spans = spans(&spec.prefix, shards.iter().map(|shard| &*shard.prefix));
    note(format_args!(
        "Target: {survey}\n  It only reads, and adds this load for {:?}:\n  - one watch of all keys{}, which gets each written value and its previous one\n  \
         - one reading of the revisions each second, to end the watch if it lags by {LAG_MAX:?}\n  \
         - at most {} reads of {PAGE_KEYS} keys, one at a time. For each, etcd counts all following keys\n  \
         - one list of the leases, and two readings of each member's metrics\n  \
         - at a Kontiki, up to {} scans of the sizes as by `kontiki ctl usage`, and its busy lists each minute",
        spec.duration,
        if spec.prefix.is_empty() {
            ""
        } else {
            " with the prefix"
        },
        PAGES_MAX * spans.len(),
        spec.depth + 1
    ));
    let (prefixes, totals) = (
        Prefixes::new(spec.depth, spec.prefix.len()),
        Totals::default(),
    );
    let mut capture = Capture {
        spec,
        survey,
        access,
        reached: vec![0; spans.len()],
        spans,
        ends: Vec::new(),
        heard: Instant::now(),
        asked: Instant::now(),
        own_keys: BTreeSet::new(),
        prefixes,
        totals,
        gaps: Vec::new(),
    };
    let observed = capture.observe(stop);
    if stop.load(Ordering::Relaxed) && observed.is_err() {
        return Err("interrupted before the watch".into());
    }
    let remedy = "the cluster needs a leader, and the user must be allowed to read all keys, or those of --prefix";
    observed.map_err(|error| format!("cannot capture: {}; {remedy}", shown(&error.to_string())))?;

    let (mut gaps, totals) = (capture.gaps, &capture.totals);
    let named = Named::new(capture.prefixes.all, spec.prefix.len(), totals.has_sizes);
    if capture.prefixes.has_overflowed {
        gaps.push(
            "the prefixes beyond the limit count as (other); lower --depth, or add --prefix".into(),
        );
    }
    let Some((file, doubts)) = model::file(named, totals, spec.prefix.is_empty()) else {
        gaps.push("no operation was observed; lengthen --duration, or check --prefix".into());
        return Err(gaps.join("; ").into());
    };
    let mut text = format!(
        "# {:.1} s of {}
",
        totals.seconds,
        shown(&capture.survey.to_string())
    );
    for gap in &gaps {
        text += &format!("# PARTIAL: {}\n", shown(gap));
    }
    for doubt in doubts {
        text += &format!("# CHECK: {doubt}\n");
        note(format_args!("Check the file: {doubt}"));
    }
    print(&(text + &file))?;
    let partial = || format!("the file is partial: {}", gaps.join("; ")).into();
    gaps.is_empty().ok_or_else(partial)
}

/// Cuts the keys with `prefix` where a shard begins or ends, because no request may span two shards.
pub(crate) fn spans<'a>(prefix: &str, shards: impl Iterator<Item = &'a str>) -> Vec<Span> {
    // The shard of `/events/` also has the key `/events`.
    let cuts = shards.flat_map(|shard| {
        let bare = shard.strip_suffix('/').unwrap_or(shard).as_bytes();
        [
            bare.to_vec(),
            [bare, &[0]].concat(),
            shard.into(),
            prefix_end(shard),
        ]
    });
    let first = if prefix.is_empty() {
        vec![0]
    } else {
        prefix.into()
    };
    let mut cuts =
        Vec::from_iter(cuts.filter(|cut| cut.starts_with(prefix.as_bytes()) && *cut > first));
    cuts.push(first);
    cuts.sort();
    cuts.dedup();
    let ends = cuts[1..].iter().cloned().chain([prefix_end(prefix)]);
    cuts.iter().cloned().zip(ends).collect()
}

impl Capture<'_> {
    /// Fails only if there is nothing to print.
    fn observe(&mut self, stop: &AtomicBool) -> Result<(), Failure> {
        let (access, endpoint) = (self.access.clone(), self.survey.up[0].endpoint.clone());
        access.with_client(&endpoint, CALL_TIME_MAX, |client| {
            self.spans
                .clone()
                .iter()
                .try_for_each(|span| self.sample(client, span, stop))?;
            let leases =
                client.call_path::<LeaseLeasesResponse>("/etcdserverpb.Lease/LeaseLeases", &());
            self.totals.lease_count = leases.ok().map(|it| it.leases.len() as u64);
            Ok(())
        })?;
        self.add_sizes(stop);
        let before = self.metrics();
        let began = Instant::now();
        let watched = access.with_client(&endpoint, CALL_TIME_MAX, |client| {
            self.watch(client, &before, stop)
        });
        match watched {
            Ok(None) => {}
            Ok(Some(why)) if self.totals.seconds == 0.0 => return Err(why.into()),
            Err(error) if self.totals.seconds == 0.0 => return Err(error.into()),
            Ok(Some(why)) => self.gaps.push(why),
            Err(error) => self.gaps.push(format!(
                "the watch ended after {:.0?}: {error}",
                began.elapsed()
            )),
        }
        Ok(())
    }

    /// Counts the keys of each prefix, and reads its first ones. Each response counts all keys up to the end of the span.
    fn sample(
        &mut self,
        client: &mut Client,
        (first, end): &Span,
        stop: &AtomicBool,
    ) -> Result<(), CallError> {
        let mut read = messages::range(first, end, true);
        read.limit = PAGE_KEYS;
        let mut earlier: Option<RangeResponse> = None;
        for _ in (0..PAGES_MAX).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let page: RangeResponse = client.call_path(RANGE, &read)?;
            self.own_keys.insert(read.key.to_vec());
            if let Some(earlier) = &earlier {
                self.prefixes.add_page(earlier, page.count);
            }
            let next = self
                .prefixes
                .next_page(earlier.as_ref(), &page)
                .filter(|next| end == &[0] || next < end);
            let Some(next) = next else {
                self.prefixes.add_page(&page, 0);
                return Ok(());
            };
            (read.key, earlier) = (next.into(), Some(page));
        }
        earlier.inspect(|page| self.prefixes.add_page(page, 0));
        self.gaps
            .push("the sample ended before the last prefix; lower --depth, or add --prefix".into());
        Ok(())
    }

    /// Counts the events of `--duration`. Returns the reason if some may be missing.
    fn watch(
        &mut self,
        client: &mut Client,
        before: &[Option<Metrics>],
        stop: &AtomicBool,
    ) -> Result<Option<String>, CallError> {
        client.stream(WATCH, &[("hasleader", "true")])?;
        for (first, end) in &self.spans {
            client.send(&messages::watch(first, end, true), false)?;
        }
        // Another connection, so that its responses do not wait behind the events.
        let mut reader = client.fork();
        let began = Instant::now();
        self.heard = began;
        let ended = self.follow(client, &mut reader, stop);
        if !matches!(ended, Ok(None)) {
            // Frees the member's backlog at once.
            client.disconnect();
        }
        if self.totals.watch_count == 0 {
            return Ok(ended?.or(Some("the member has not created the watch".into())));
        }
        self.totals.seconds = began.elapsed().as_secs_f64();
        let revisions = self.revisions(&mut reader, false);
        if revisions.is_err() && self.heard > began {
            // The member may have been silent since its last event.
            self.totals.seconds = (self.heard - began).as_secs_f64();
        }
        self.add_metrics(before);
        if let Some(why) = ended? {
            return Ok(Some(why));
        }
        let Ok(revisions) = revisions else {
            return Ok(Some(
                "the watched member has lost its leader or its connection".into(),
            ));
        };
        self.ends.clone_from(&revisions);
        self.catch_up(client, &revisions)
    }

    /// Receives events until the end of `--duration`, and measures the lag. Returns the reason if the watch ends early.
    fn follow(
        &mut self,
        client: &mut Client,
        reader: &mut Client,
        stop: &AtomicBool,
    ) -> Result<Option<String>, CallError> {
        let began = Instant::now();
        let (mut measured, mut busy_due) = (began, BUSY_INTERVAL);
        while let Some(left) = self.spec.duration.checked_sub(began.elapsed()) {
            if stop.load(Ordering::Relaxed) {
                self.gaps.push("interrupted".into());
                break;
            }
            if began.elapsed() > busy_due && left > BUSY_INTERVAL / 2 {
                busy_due += BUSY_INTERVAL;
                self.totals.own_bytes += self.add_busy(began.elapsed().as_secs_f64());
            }
            let ended = if measured.elapsed() < LAG_INTERVAL {
                self.receive(client, left.min(WAIT_MAX))?
            } else {
                let revisions = self.revisions(reader, true)?;
                measured = Instant::now();
                self.catch_up(client, &revisions)?
            };
            if ended.is_some() {
                return Ok(ended);
            }
        }
        Ok(None)
    }

    /// Receives events until the watch has reached the `revisions` of the spans. Returns the reason if it does not in time.
    fn catch_up(
        &mut self,
        client: &mut Client,
        revisions: &[i64],
    ) -> Result<Option<String>, CallError> {
        let (began, mut next_request) = (Instant::now(), Instant::now());
        while self
            .reached
            .iter()
            .zip(revisions)
            .any(|(reached, revision)| reached < revision)
        {
            if began.elapsed() > LAG_MAX {
                return Ok(Some(format!(
                    "the watch has lagged by over {LAG_MAX:?}, so writes are missing; capture nearer to the cluster, or add --prefix"
                )));
            }
            // etcd drops this request while the watch lags.
            if Instant::now() >= next_request {
                let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                client.send(&WatchRequest { request_union }, false)?;
                self.asked = Instant::now();
                next_request = self.asked + WAIT_MAX;
            }
            if let Some(why) = self.receive(client, WAIT_MAX)? {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }

    /// Handles the next response, if it comes in time. Returns the reason if it ends the watch.
    fn receive(
        &mut self,
        client: &mut Client,
        time_max: Duration,
    ) -> Result<Option<String>, ClientError> {
        let response: WatchResponse = match client.receive(kontiki_client::now() + time_max) {
            Err(ClientError::Late) => return Ok(None),
            response => response?.ok_or(ClientError::Closed)?,
        };
        if response.canceled {
            return Ok(Some(match response.compact_revision {
                0 => format!(
                    "the member has cancelled the watch: {}",
                    response.cancel_reason
                ),
                _ => "a compaction has overtaken the watch".to_owned(),
            }));
        }
        self.totals.watch_count += u64::from(response.created);
        if response.created && self.totals.watch_count == self.spans.len() as u64 {
            note("Watching. Ctrl-C ends early, and prints a partial file.");
        }
        // A progress notification for all watches has the id -1.
        let span = usize::try_from(response.watch_id).ok();
        let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
        let end = *span
            .and_then(|span| self.ends.get(span))
            .unwrap_or(&i64::MAX);
        for event in response
            .events
            .iter()
            .filter(|event| revision_of(event) <= end)
        {
            self.prefixes.add_event(event);
            self.totals.own_bytes += event.encoded_len() as f64;
            self.heard = Instant::now();
        }
        if response.events.is_empty() {
            self.totals.own_bytes += response.encoded_len() as f64;
        }
        // Older etcds report progress ahead of their queued events. Only a Kontiki has several spans.
        if span.is_none() && self.spans.len() == 1 && self.heard > self.asked {
            return Ok(None);
        }
        let seen = response
            .events
            .last()
            .map_or(response.header.unwrap_or_default().revision, revision_of);
        for (index, reached) in self.reached.iter_mut().enumerate() {
            if span.is_none_or(|span| span == index) {
                *reached = seen.max(*reached);
            }
        }
        Ok(None)
    }

    /// Returns the current revision of each span. A `serializable` read also succeeds during an election.
    fn revisions(
        &mut self,
        reader: &mut Client,
        serializable: bool,
    ) -> Result<Vec<i64>, CallError> {
        let mut revisions = Vec::new();
        for (first, _) in &self.spans {
            let mut read = messages::range(first, &[], serializable);
            read.count_only = true;
            let response: RangeResponse = reader.call_path(RANGE, &read)?;
            self.totals.own_reads += 1.0;
            self.totals.own_bytes += response.encoded_len() as f64;
            revisions.push(response.header.unwrap_or_default().revision);
        }
        Ok(revisions)
    }

    fn metrics(&self) -> Vec<Option<Metrics>> {
        kontiki_client::in_parallel(&self.survey.up, |member| {
            self.access.metrics(&member.endpoint)
        })
    }

    /// Adds the counters of the members since `before`, and then Kontiki's samples.
    fn add_metrics(&mut self, before: &[Option<Metrics>]) {
        let mut counted = Vec::new();
        for (member, pages) in self.survey.up.iter().zip(before.iter().zip(self.metrics())) {
            if let (Some(before), Some(after)) = pages
                && !counted.contains(&member.id())
                && self.totals.add(before, &after)
            {
                counted.push(member.id());
            }
        }
        self.add_busy(self.totals.seconds);
        let missing = (self.survey.listed.iter()).filter(|member| !counted.contains(&member.id));
        let missing = Vec::from_iter(missing.map(|member| member.name.clone()));
        if !missing.is_empty() || counted.is_empty() {
            self.gaps.push(format!(
                "the reads, watchers and leases of the members {missing:?} are missing; name all in --endpoints, and check that they have not restarted. If they serve /metrics at other URLs, add --metrics-endpoints"
            ));
        }
    }
}
