//! Prefixes that the file may name. Pure.
//!
//! A part of a key may belong to one record, as a token or an address does, and the file must not show it. So a part is
//! named only if several keys share it, and if it reads like a word. Hidden prefixes count for their nearest named
//! parent, except the busy ones, which get a number: `/sessions/(1)`. The parts of `--prefix` are always named.
//! Idle small prefixes count for their parent too.

use std::collections::BTreeMap;

use super::prefixes::{Seen, ratio};

/// Different keys that must have been seen below a named part.
pub(super) const SHARING_KEYS_MIN: usize = 8;
/// Limits of a part that reads like a word, such as `validatingadmissionpolicybindings`, `us-east-1` or `k3s`.
const PART_BYTES_MAX: usize = 40;
const DIGITS_MAX: usize = 3;
const CONSONANT_RUN_MAX: usize = 5;
/// A random part may read like a word by chance. So if over this share of a prefix's parts are no words, none is named.
const RANDOM_SHARE_MAX: f64 = 0.5;
/// More parts below one prefix are records, however they read.
const SIBLINGS_MAX: f64 = 200.0;
/// Share of its parent's writes, written bytes or reads from which a hidden prefix is busy.
const BUSY_SHARE_MIN: f64 = 0.1;
/// Fewer writes are only a record's creation and deletion. Fewer reads a second may be a single sample.
const BUSY_WRITES_MIN: f64 = 3.0;
const BUSY_READS_MIN: f64 = 10.0;
/// Share of the stored bytes below which an idle prefix is folded.
const SMALL_SHARE_MAX: f64 = 0.01;
/// Share of the sampled reads below which they are rounding errors.
const READ_SHARE_MIN: f64 = 1e-6;
/// Name of the keys without a named part, and of the folded prefixes without a parent.
const OTHER: &str = "(other)";

/// Prefixes of the file, the busiest and the largest first. The last one is [`OTHER`].
pub(super) struct Named(pub(super) Vec<(String, Seen)>);

/// Returns the beginning of a prefix up to its first part that is no word, and not within the first `given_bytes`.
pub(super) fn words_of(prefix: &[u8], given_bytes: usize) -> &[u8] {
    let words = levels(prefix).take_while(|(parent, level)| {
        level.len() <= given_bytes || is_word(&level[parent.len()..])
    });
    words.last().map_or(&[], |(_, level)| level)
}

/// Returns the beginnings of a prefix that end with a part, each after its parent.
fn levels(prefix: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
    let ends = (1..prefix.len()).filter(|at| prefix[*at] == b'/');
    let levels = ends.map(|at| &prefix[..=at]);
    std::iter::once(&prefix[..0])
        .chain(levels.clone())
        .zip(levels)
}

/// Returns whether a part looks neither random nor like an address. Those have dots, colons, `@` or several numbers.
fn is_word(part: &[u8]) -> bool {
    let is_vowel = |byte: &u8| b"aeiouy".contains(&byte.to_ascii_lowercase());
    let is_consonant = |byte: &u8| byte.is_ascii_alphabetic() && !is_vowel(byte);
    let numbers = Vec::from_iter(
        part.split(|byte| !byte.is_ascii_digit())
            .filter(|it| !it.is_empty()),
    );
    // A capital letter must begin a word, as in `ConfigMaps`.
    let mut capitalized = (part.chunk_by(|_, next| !next.is_ascii_uppercase()))
        .filter(|word| word[0].is_ascii_uppercase());
    part.len() <= PART_BYTES_MAX
        && part
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_/".contains(byte))
        && numbers.len() <= 1
        && numbers.iter().all(|number| number.len() <= DIGITS_MAX)
        && part
            .split(|byte| !is_consonant(byte))
            .all(|run| run.len() <= CONSONANT_RUN_MAX)
        && capitalized.all(|word| {
            matches!(word, [_, b'a'..=b'z', b'a'..=b'z', ..]) && word.iter().any(is_vowel)
        })
}

/// Returns the beginning of each prefix that may be named.
fn shown(all: &BTreeMap<Vec<u8>, Seen>, given_bytes: usize) -> Vec<String> {
    let mut key_counts = BTreeMap::<_, usize>::new();
    for (prefix, seen) in all {
        for level in levels(prefix) {
            *key_counts.entry(level).or_default() += seen.first_keys.len();
        }
    }
    // For each parent: the number of its parts, and of the random ones. A domain such as `cilium.io` is not random.
    let mut parts = BTreeMap::<_, (f64, f64)>::new();
    for (parent, level) in key_counts.keys() {
        let (count, random) = parts.entry(*parent).or_default();
        *count += 1.0;
        *random += f64::from(
            !level[parent.len()..]
                .split(|byte| *byte == b'.')
                .all(is_word),
        );
    }
    let name = |prefix| {
        let named = levels(words_of(prefix, given_bytes)).take_while(|level| {
            let (count, random) = parts[level.0];
            let is_among_records = count > SIBLINGS_MAX || random > RANDOM_SHARE_MAX * count;
            level.1.len() <= given_bytes
                || key_counts[level] >= SHARING_KEYS_MIN && !is_among_records
        });
        named
            .last()
            .map_or_default(|(_, level)| level.escape_ascii().to_string())
    };
    all.keys().map(Vec::as_slice).map(name).collect()
}

/// Returns the writes, the written bytes and the reads of a prefix.
fn activity(seen: &Seen) -> [f64; 3] {
    let writes = seen.writes();
    [writes.count(), writes.sizes.bytes, seen.reads]
}

/// Returns whether a prefix stands out of the [`activity`] of its parent.
fn is_busy(seen: &Seen, [all_writes, all_bytes, all_reads]: [f64; 3]) -> bool {
    let [writes, bytes, reads] = activity(seen);
    let is_large = |part: f64, all: f64| part > BUSY_SHARE_MIN * all;
    writes >= BUSY_WRITES_MIN && (is_large(writes, all_writes) || is_large(bytes, all_bytes))
        || reads >= BUSY_READS_MIN && is_large(reads, all_reads)
}

impl Named {
    /// `has_sizes` tells whether the cluster has counted the stored bytes.
    pub(super) fn new(all: BTreeMap<Vec<u8>, Seen>, given_bytes: usize, has_sizes: bool) -> Named {
        let mut parents = BTreeMap::<_, Vec<_>>::new();
        for (name, (prefix, seen)) in shown(&all, given_bytes).into_iter().zip(all) {
            let is_hidden = name.len() < prefix.len();
            parents.entry(name).or_default().push((is_hidden, seen));
        }
        let mut named = BTreeMap::<String, Seen>::from([Default::default()]);
        for (parent, below) in parents {
            let sums = [0, 1, 2].map(|at| below.iter().map(|it| activity(&it.1)[at]).sum::<f64>());
            let mut number = 0;
            for (is_hidden, seen) in below {
                let name = if is_hidden && is_busy(&seen, sums) {
                    number += 1;
                    format!("{parent}({number})")
                } else {
                    parent.clone()
                };
                named.entry(name).or_default().merge(seen);
            }
        }
        if !has_sizes {
            named.values_mut().for_each(Seen::estimate_stored_bytes);
        }
        let figures = |seen: &Seen| {
            let [writes, bytes, reads] = activity(seen);
            [
                seen.stored_bytes,
                writes,
                bytes,
                reads,
                seen.events,
                seen.list_bytes,
            ]
        };
        let sums: [f64; 6] =
            std::array::from_fn(|at| named.values().map(|it| figures(it)[at]).sum());
        let shares = |seen: &Seen| {
            figures(seen)
                .into_iter()
                .zip(sums)
                .map(|it| ratio(it.0, it.1))
        };
        let is_kept = |seen: &Seen| {
            shares(seen)
                .zip([SMALL_SHARE_MAX, 0.0, 0.0, READ_SHARE_MIN])
                .any(|it| it.0 > it.1)
        };
        let weight = |seen: &Seen| {
            if is_kept(seen) {
                shares(seen).sum()
            } else {
                0.0
            }
        };
        let other = named.remove("").expect("it was inserted");
        let mut all = Vec::from_iter(
            named
                .into_iter()
                .map(|(name, seen)| (weight(&seen), name, seen)),
        );
        all.sort_by(|a, b| b.0.total_cmp(&a.0));
        let kept_count = all.partition_point(|it| it.0 > 0.0);
        let mut named = Named(
            all.into_iter()
                .map(|(_, name, seen)| (name, seen))
                .collect(),
        );
        named.0.push((OTHER.into(), other));
        while named.0.len() > kept_count + 1 {
            named.fold_last();
        }
        named
    }

    /// Adds the least important prefix to its nearest parent. There must be one beside [`OTHER`].
    pub(super) fn fold_last(&mut self) {
        let (name, seen) = self.0.remove(self.0.len() - 2);
        let parents = self
            .0
            .iter_mut()
            .filter(|it| it.0 == OTHER || name.starts_with(&it.0));
        let parent = parents.max_by_key(|it| if it.0 == OTHER { 0 } else { it.0.len() });
        parent.expect("one is the parent of all").1.merge(seen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: domains do not hide their siblings, `--prefix` is always named, and no part is named among hundreds.
    #[test]
    fn siblings() {
        let check = |prefixes: &str, given: &str, expected: &[&str]| {
            let seen = || Seen {
                first_keys: (0..SHARING_KEYS_MIN as u64).collect(),
                ..Seen::default()
            };
            let all = prefixes.split_whitespace().map(|it| (it.into(), seen()));
            let mut names = shown(&all.collect(), given.len());
            names.dedup();
            assert_eq!(names, expected);
        };
        check(
            "/r/cilium.io/ /r/k3s.cattle.io/ /r/pods/",
            "",
            &["/r/", "/r/pods/"],
        );
        check("/kubernetes.io/pods/", "", &[""]);
        check(
            "/kubernetes.io/pods/",
            "/kubernetes.io/",
            &["/kubernetes.io/pods/"],
        );
        check(
            &String::from_iter((0..300).map(|id| format!("/s/{id}/ "))),
            "",
            &["/s/"],
        );
    }

    /// Goal: usual names are words, and tokens, ids and addresses are not.
    #[test]
    fn words() {
        let words = "registry validatingadmissionpolicybindings endpointslices kube-system us-east-1 k3s v1 00 https ConfigMaps";
        let others = "ann@corp.test 10.0.0.1 10-0-0-1 fe80::1 db.corp.test +4930123 4711 9f86d081 xkqjzvbw dGhpcyBpcw \
                      123e4567-e89b-12d3-a456-426614174000 ÿ";
        for (parts, expected) in [(words, true), (others, false)] {
            for part in parts.split(' ') {
                assert_eq!(is_word(part.as_bytes()), expected, "{part}");
            }
        }
    }
}
