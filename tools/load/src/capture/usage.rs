//! Sizes, reads and events by prefix, from `kontiki.Admin/Usage`. etcd lacks that call, and it needs the role root.
//!
//! A response has a limit of rows. So each depth gets a call, and a row moves its figures from its parent to itself. Keys
//! without a row stay with their parent.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_harness::messages::pb::kontiki::{BusyOrder, UsageRequest, UsageResponse};
use prost::Message as _;

use super::prefixes::Seen;
use super::{CALL_TIME_MAX, Capture};
use crate::wire::{Endpoint, Method};

const ROWS_MAX: u32 = 1_000;
/// Depth at which each row is a whole key.
const KEY_DEPTH: usize = 512;

impl Capture<'_> {
    /// Replaces the counts of the sample by exact sizes, and adds the largest keys.
    pub(super) fn add_sizes(&mut self, stop: &AtomicBool) -> Option<()> {
        let endpoint = &self.survey.up[0].endpoint;
        let scan =
            |depth| (!stop.load(Ordering::Relaxed)).then(|| self.usage(endpoint, depth, false))?;
        let levels: Vec<_> = (1..=self.spec.depth).map(scan).collect::<Option<_>>()?;
        let largest = scan(KEY_DEPTH)?;
        let total = largest.total?;
        (self.prefixes.all.values_mut()).for_each(|seen| seen.key_count = 0.0);
        let move_sizes = |count: f64, bytes: f64| {
            move |seen: &mut Seen, sign: f64| {
                seen.key_count += sign * count;
                seen.stored_bytes += sign * bytes;
            }
        };
        let rows = levels.iter().flat_map(|level| &level.prefixes);
        for row in rows
            .filter(|row| row.prefix != total.prefix)
            .chain([&total])
        {
            self.add_row(&row.prefix, move_sizes(row.keys as f64, row.bytes as f64));
        }
        for row in largest.prefixes.iter().filter(|row| row.keys == 1) {
            let value_bytes = (row.bytes as usize).saturating_sub(row.prefix.len());
            self.prefixes.add_size(&row.prefix, value_bytes, 0);
        }
        // A prefix without a row takes at least its known keys from its parent.
        let unlisted = (self.prefixes.all.iter()).filter(|it| it.1.key_count == 0.0);
        let unlisted = unlisted.map(|(name, it)| (name.clone(), it.keys.len(), it.known_bytes()));
        for (name, count, bytes) in Vec::from_iter(unlisted).into_iter().filter(|it| it.1 > 0) {
            self.add_row(&name, move_sizes(count as f64, bytes));
        }
        self.totals.has_sizes = true;
        Some(())
    }

    /// Adds the rates in the members' samples, after `seconds` of the watch. Returns the size of the responses.
    pub(super) fn add_busy(&mut self, seconds: f64) -> f64 {
        let mut ids = BTreeSet::new();
        let members = (self.survey.up.iter()).filter(|member| ids.insert(member.id()));
        let found = kontiki_client::in_parallel(Vec::from_iter(members), |member| {
            let depths = (1..=self.spec.depth).chain([KEY_DEPTH]);
            let levels = depths.map(|depth| self.usage(&member.endpoint, depth, true));
            levels.collect::<Option<Vec<_>>>()
        });
        // The samples of only some members would mislead.
        let found: Vec<_> = found.into_iter().collect::<Option<_>>().unwrap_or_default();
        for (index, levels) in found.iter().enumerate() {
            let (keys, prefixes) = levels.split_last().expect("the keys come last");
            let weight = 1.0 / keys.window_seconds.max(1) as f64;
            if index == 0 {
                self.totals.readings += 1.0;
                self.totals.sampled_seconds += 1.0 / weight;
                self.totals.watched_readings += (seconds * weight).min(1.0);
            }
            let given = self.spec.prefix.as_bytes();
            // The clients also have the calls without keys, so they give the total only if rows are missing.
            let totals = match levels[0].busy_prefixes.len() < ROWS_MAX as usize {
                true => &levels[0].busy_prefixes,
                false => &keys.busy_clients,
            };
            let totals = totals.iter().map(|row| (given, row));
            let rows = prefixes.iter().flat_map(|level| &level.busy_prefixes);
            let rows = rows.filter(|row| row.name != given);
            for (name, row) in rows.map(|row| (&row.name[..], row)).chain(totals) {
                self.add_row(name, |seen, sign| {
                    seen.reads += sign * weight * row.reads as f64;
                    seen.events += sign * weight * row.watch_events as f64;
                });
            }
            for row in &keys.busy_keys {
                // The lists of an application may begin at `--prefix` too.
                let is_own = row.name != given && self.own_keys.contains(&row.name[..]);
                // A new or lagging watch of a prefix is sampled as a read without bytes.
                let is_watch = row.bytes == 0 && row.name.ends_with(b"/");
                match is_own || is_watch {
                    true => self.prefixes.below(&row.name).reads -= weight * row.reads as f64,
                    false => self.prefixes.add_busy_key(row, weight),
                }
            }
        }
        found
            .iter()
            .flatten()
            .map(|it| it.encoded_len() as f64)
            .sum()
    }

    /// Calls `add` with 1 for the sums of a row, and with -1 for those of its parent. `--prefix` has no parent.
    fn add_row(&mut self, name: &[u8], add: impl Fn(&mut Seen, f64)) {
        let given = self.spec.prefix.as_bytes();
        if name == given {
            add(self.prefixes.below(name), 1.0);
        } else if let [front @ .., b'/'] = name {
            let parent_bytes = front
                .iter()
                .rposition(|byte| *byte == b'/')
                .map_or(0, |at| at + 1);
            add(self.prefixes.below(name), 1.0);
            add(
                self.prefixes.below(&name[..parent_bytes.max(given.len())]),
                -1.0,
            );
        }
    }

    fn usage(&self, endpoint: &Endpoint, depth: usize, skip_scan: bool) -> Option<UsageResponse> {
        let request = UsageRequest {
            prefix: self.spec.prefix.clone().into(),
            depth: depth as u32,
            limit: ROWS_MAX,
            skip_scan,
            order: BusyOrder::Load.into(),
            ..UsageRequest::default()
        };
        (self.access)
            .call(endpoint, Method::Usage, &request, CALL_TIME_MAX)
            .ok()
    }
}
