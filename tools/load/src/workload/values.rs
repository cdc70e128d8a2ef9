//! Bytes of values: fresh random bytes, or documents that compress and change little.
//!
//! A document is a row of fields. Each field has a word of a small vocabulary, and random bytes. Most fields are a function
//! of the key, and the others are new in each put. So two versions of a key differ by the same share, and no value is kept.

use fastrand::Rng;
use kontiki_client::size::parse_bytes;
use serde::{Deserialize, Serialize};

/// Size of the stamp at the front of each value: number and planned start of the put. Short values have only a part of
/// it.
pub(crate) const STAMP_BYTES: usize = 16;
/// Limit of a value.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// Highest factor of compression.
pub(crate) const COMPRESSION_MAX: f64 = 50.0;
/// Size of a field, unless the compression needs longer words.
const FIELD_BYTES_MIN: f64 = 32.0;
/// Bytes in which a compressor refers to an earlier word.
const REFERENCE_BYTES: f64 = 2.5;
/// Part of a compressed document that is its vocabulary.
const VOCABULARY_SHARE: f64 = 0.25;
/// Adjacent fields that change together.
const RUN_FIELDS: usize = 4;
/// The fractions of the multiples of this number spread evenly, however few they are.
const GOLDEN_RATIO: f64 = 0.618_033_988_749_895;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ValueSpec {
    pub size_min: usize,
    /// Every size up to this one is equally likely.
    pub size_max: usize,
    /// Share of a value that an update changes, up to 1. Below that, each key keeps its size.
    pub changed: f64,
    /// Factor by which a value shrinks if it is compressed alone.
    pub compression: f64,
}

impl ValueSpec {
    pub fn equal(size: usize) -> ValueSpec {
        ValueSpec::random(size, size)
    }

    /// Returns values of fresh random bytes.
    pub fn random(size_min: usize, size_max: usize) -> ValueSpec {
        ValueSpec {
            size_min,
            size_max,
            changed: 1.0,
            compression: 1.0,
        }
    }
}

/// Parses a size such as `256` or `10kB`, or the smallest and the largest size.
pub(crate) fn value_size(text: &str) -> Result<ValueSpec, String> {
    let (size_min, size_max) = text.split_once('-').unwrap_or((text, text));
    // 10-14kB could mean 10 B or 10 kB.
    let has_unit = |size: &str| size.contains(char::is_alphabetic);
    let is_clear = has_unit(size_min) == has_unit(size_max);
    match (size_bytes(size_min), size_bytes(size_max)) {
        (Some(size_min), Some(size_max)) if is_clear && size_min <= size_max => {
            Ok(ValueSpec::random(size_min, size_max))
        }
        _ => Err(format!(
            "{text:?} is not a size such as 256, 100-2000 or 8kB-12kB; use B, kB, KiB, MB or MiB, and at most 64 MiB"
        )),
    }
}

pub(super) fn size_bytes(text: &str) -> Option<usize> {
    let text = text.replace('_', "");
    // YAML also writes a plain number as `1e3` or `256.0`.
    let number = text
        .trim()
        .parse::<f64>()
        .map(|number| format!("{number:.0}"));
    let size_bytes = usize::try_from(parse_bytes(&number.unwrap_or(text)).ok()?).ok()?;
    (size_bytes <= VALUE_BYTES_MAX).then_some(size_bytes)
}

/// Value maker of one thread.
#[derive(Clone, Debug)]
pub(crate) struct ValueMaker {
    spec: ValueSpec,
    seed: u64,
    field_bytes: usize,
    word_bytes: usize,
    /// Words, one after the other. A document uses the first ones.
    vocabulary: Vec<u8>,
    number: u64,
    value: Vec<u8>,
}

impl ValueMaker {
    /// Creates a maker. All workers with one `seed` make the same documents. Values with a whole stamp are unique.
    pub(crate) fn new(spec: ValueSpec, seed: u64, worker: u64) -> ValueMaker {
        let field_bytes = FIELD_BYTES_MIN.max(8.0 * spec.compression).floor();
        // A compressed field has its random bytes, a reference, and its share of the vocabulary.
        let saved_bytes = field_bytes - field_bytes / spec.compression + REFERENCE_BYTES;
        let word_bytes = (saved_bytes / (1.0 - VOCABULARY_SHARE / spec.compression)) as usize;
        let mut maker = ValueMaker {
            spec,
            seed,
            field_bytes: field_bytes as usize,
            word_bytes: if spec.compression > 1.0 {
                word_bytes
            } else {
                0
            },
            vocabulary: Vec::new(),
            number: worker << 48,
            value: Vec::new(),
        };
        maker.vocabulary = vec![0; maker.word_count(spec.size_max) * maker.word_bytes];
        Rng::with_seed(!seed).fill(&mut maker.vocabulary);
        maker
    }

    /// Returns the value of a put that is planned for `start_ns`. Without a `key`, it resembles no earlier value.
    pub(crate) fn next(&mut self, key: Option<u64>, start_ns: u64, random: &mut Rng) -> &[u8] {
        let spec = self.spec;
        let key = key.filter(|_| spec.changed < 1.0);
        let place = key.map_or_else(|| random.f64(), |key| (key as f64 * GOLDEN_RATIO).fract());
        let size = spec.size_min + (place * (spec.size_max - spec.size_min + 1) as f64) as usize;
        self.value.resize(size, 0);
        if key.is_none() && self.word_bytes == 0 {
            random.fill(&mut self.value);
        } else {
            self.write_document(key.unwrap_or_else(|| random.u64(..)), random);
        }
        self.number += 1;
        let stamp = (u128::from(self.number) << 64 | u128::from(start_ns)).to_be_bytes();
        let stamped = size.min(STAMP_BYTES);
        self.value[..stamped].copy_from_slice(&stamp[..stamped]);
        &self.value
    }

    fn word_count(&self, size: usize) -> usize {
        let fields = (size / self.field_bytes) as f64;
        (fields * VOCABULARY_SHARE / self.spec.compression) as usize + 1
    }

    fn write_document(&mut self, key: u64, random: &mut Rng) {
        let word_count = self.word_count(self.value.len());
        let mut of_key = Rng::with_seed(key ^ self.seed.rotate_left(32)).fork();
        let mut place = of_key.f64();
        for run in self.value.chunks_mut(RUN_FIELDS * self.field_bytes) {
            let mut lasting = of_key.fork();
            place = (place + GOLDEN_RATIO).fract();
            let source = if place < self.spec.changed {
                &mut *random
            } else {
                &mut lasting
            };
            source.fill(run);
            for field in run.chunks_mut(self.field_bytes) {
                let word = &self.vocabulary[source.usize(..word_count) * self.word_bytes..];
                let size = field.len().min(self.word_bytes);
                field[..size].copy_from_slice(&word[..size]);
            }
        }
    }
}

/// Returns the planned start of the put that wrote `value`; `None` without a whole stamp.
pub(crate) fn stamped_start_ns(value: &[u8]) -> Option<u64> {
    let stamp = value.get(8..STAMP_BYTES)?;
    Some(u64::from_be_bytes(stamp.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Goal: sizes as the help says, nothing else.
    #[test]
    fn sizes() {
        let size = |text| value_size(text).ok().map(|it| (it.size_min, it.size_max));
        assert_eq!(
            ["256", "1-20", "1.5 kB - 2KiB", "1kb-1Mi"].map(size),
            [(256, 256), (1, 20), (1_500, 2_048), (1_000, 1 << 20)].map(Some)
        );
        assert_eq!(
            ["20-1", "x", "999999999", "1k", "nan", "10-14kB"].map(size),
            [None; 6]
        );
    }

    /// Goal: values have sizes within bounds, share no bytes, and tell when their put was to start.
    #[test]
    fn random_values() {
        let mut random = Rng::with_seed(1);
        let mut maker = ValueMaker::new(ValueSpec::random(200, 300), 1, 3);
        let mut seen = BTreeSet::new();
        for start_ns in 0..200 {
            let value = maker.next(Some(7), start_ns, &mut random);
            assert!((200..=300).contains(&value.len()));
            assert_eq!(stamped_start_ns(value), Some(start_ns));
            assert!(
                value[STAMP_BYTES..]
                    .windows(8)
                    .all(|bytes| seen.insert(bytes.to_vec()))
            );
        }
        let mut maker = ValueMaker::new(ValueSpec::equal(3), 1, 0);
        assert_eq!(stamped_start_ns(maker.next(None, 9, &mut random)), None);
    }
}
