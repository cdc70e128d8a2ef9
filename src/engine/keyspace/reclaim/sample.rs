//! A sample of the untried values, which tells what packing will gain before it has begun.
//!
//! Only figures for people and alerts use the result. It changes no value, and no decision depends on it.

use std::ops::ControlFlow;

use xxhash_rust::xxh3::xxh3_64;

use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::value::packed::packed_alone_bytes;
use crate::keyspace::value::record::Record;

/// Number of attempts after which an earlier one counts a third.
const ATTEMPTS_KEPT: u64 = 64;
/// Attempts for each budget's worth of written versions.
const ATTEMPTS_PER_BUDGET: u64 = 512;
/// Attempts in one tick. Each takes about 0.1 ms.
const ATTEMPTS_PER_TICK: u64 = 2;
/// Neighbouring keys among which an attempt chooses, so that it also finds a few large values among many small ones.
const NEIGHBOURS: usize = 64;
/// Leading part of a value that is compressed.
const SAMPLED_BYTES_MAX: usize = 32 << 10;

#[derive(Debug, Default)]
pub(in crate::keyspace) struct Sample {
    attempt_count: u64,
    /// Size of all versions ever held, up to which attempts were made.
    covered_bytes: u64,
    /// Untried bytes that the attempts stand for, and the part of them that packing would save.
    weight: f64,
    saved: f64,
}

impl Keyspace {
    /// Makes the attempts that the writes since the last ones call for.
    pub fn sample_packing(&mut self, budget_bytes: u64) {
        let (held_bytes, step_bytes) = (
            self.size_bytes + self.freed_bytes,
            (budget_bytes / ATTEMPTS_PER_BUDGET).max(1),
        );
        let oldest_bytes = held_bytes.saturating_sub(step_bytes.saturating_mul(ATTEMPTS_KEPT));
        self.sample.covered_bytes = self.sample.covered_bytes.max(oldest_bytes);
        for _ in 0..ATTEMPTS_PER_TICK {
            if self.packing.untried_bytes == 0
                || held_bytes.saturating_sub(self.sample.covered_bytes) < step_bytes
            {
                return;
            }
            let (weight, share) = self.attempt().unwrap_or_default();
            let (sample, kept) = (&mut self.sample, 1.0 - 1.0 / ATTEMPTS_KEPT as f64);
            sample.attempt_count += 1;
            sample.covered_bytes += step_bytes;
            sample.weight = sample.weight * kept + weight;
            sample.saved = sample.saved * kept + weight * share;
        }
    }

    /// Returns the size of the untried values.
    #[must_use]
    pub fn untried_bytes(&self) -> u64 {
        self.packing.untried_bytes
    }

    /// Returns the share of their size that packing is expected to leave.
    #[must_use]
    pub fn sampled_share(&self) -> f64 {
        1.0 - self.sample.saved / self.sample.weight.max(1.0)
    }

    /// Compresses one of some neighbouring values, chosen by size. Returns their untried bytes, and the saved share.
    fn attempt(&self) -> Option<(f64, f64)> {
        // Multiples of the golden ratio spread evenly, so a few attempts see each kind of value in its proportion.
        let place = (self.sample.attempt_count as f64 * 0.618_033_988_749_895).fract();
        let first = self
            .keys
            .nth((place * self.keys.held_count() as f64) as usize)?;
        let mut span = Span::ALL;
        span.resume_at(first.bytes());
        let (mut values, mut total_bytes) = (Vec::<(u64, Record)>::new(), 0);
        self.keys.scan(&span, |_, versions| {
            total_bytes += versions.newest().untried_bytes();
            values.push((total_bytes, versions.newest().clone()));
            match values.len() {
                NEIGHBOURS => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        });
        let byte = xxh3_64(&self.sample.attempt_count.to_le_bytes()).checked_rem(total_bytes)?;
        let (_, record) = values.iter().find(|(end, _)| byte < *end)?;
        let value = &record.stored()[..record.stored().len().min(SAMPLED_BYTES_MAX)];
        let saved_bytes = value.len() - packed_alone_bytes(value);
        Some((total_bytes as f64, saved_bytes as f64 / value.len() as f64))
    }
}
