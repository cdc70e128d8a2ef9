//! Check of one trial by the checker of histories, and its findings as the counts of a [`Trial`]. Pure.
//!
//! Only the trial writes its keys, and each of them once. Other clients may write other keys meanwhile.

use super::{EXAMPLES_MAX, Trial};
use crate::history::{Base, Checker, Entry, Header, Operation, Report, Request, Rule};

/// Checks the operations of a trial, with the `pages` that were read back after them, and sets the counts of `trial`.
pub(super) fn check(operations: &[Operation], pages: &[Operation], trial: &mut Trial) {
    let all = judge(operations.iter().chain(pages));
    let is_put = |operation: &&Operation| matches!(operation.request, Request::Put(_));
    let answered = operations.iter().filter_map(Operation::revision).count() as u64;
    trial.acknowledged = all.writes;
    trial.unanswered = operations.iter().filter(is_put).count() as u64 - all.writes;
    trial.took_effect = all.unknown_settled;
    trial.reads = answered - all.writes;
    trial.examples = examples(&all);
    if all.is_clean() {
        return;
    }
    let mut stored = judge(operations.iter().filter(is_put).chain(pages));
    // The checker judges the pages at their own revision. A put above it was rolled back.
    let last = pages.first().and_then(Operation::revision);
    for operation in operations {
        if let Request::Put(put) = &operation.request
            && last.is_some()
            && operation.revision() > last
        {
            stored.wrong_keys.insert(put.key.clone());
        }
    }
    trial.lost = stored.wrong_keys.len() as u64;
    let during = judge(operations.iter());
    // A wrong count only repeats a missing key.
    trial.stale = during.violation_count - during.by_rule.get(&Rule::WrongCount).unwrap_or(&0);
    if trial.lost + trial.stale == 0 {
        trial.stale = all.violation_count;
    }
}

/// Describes the first violations.
pub(super) fn examples(report: &Report) -> Vec<String> {
    let first = report.violations.iter().take(EXAMPLES_MAX);
    first.map(ToString::to_string).collect()
}

fn judge<'a>(operations: impl Iterator<Item = &'a Operation>) -> Report {
    let mut checker = Checker::of_own_keys();
    let source = checker.source(&Header {
        clock: [0; 16],
        exclusive: true,
    });
    let (revision, kvs) = (0, Vec::new());
    checker.add(source, Entry::Base(Base { revision, kvs }));
    for operation in operations {
        checker.add(source, Entry::Operation(operation.clone()));
    }
    checker.check().expect("it has a base")
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::history::{
        Answer, Interval, Kv, Outcome, Put, PutAnswer, Range, RangeAnswer, ValueHash,
    };

    /// Returns the stored form of a put.
    pub(crate) fn kv(key: &'static str, revision: i64) -> Kv {
        Kv {
            key: key.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            value: Some(ValueHash(1)),
            lease: 0,
        }
    }

    /// Returns a put between two times; without a revision it has no response.
    pub(crate) fn put(
        key: &'static str,
        (invoked, returned): (u64, u64),
        revision: Option<i64>,
    ) -> Operation {
        let answer = Answer::Put(PutAnswer::default());
        Operation {
            client: 0,
            invoked,
            returned,
            request: Request::Put(Put {
                key: key.into(),
                value: ValueHash(1),
                lease: 0,
                prev_kv: false,
            }),
            outcome: revision.map_or(Outcome::Unknown, |revision| Outcome::Ok {
                revision,
                answer,
            }),
        }
    }

    fn read(
        interval: Interval,
        (invoked, returned): (u64, u64),
        revision: i64,
        kvs: &[Kv],
    ) -> Operation {
        let answer = Answer::Range(RangeAnswer {
            kvs: kvs.to_vec(),
            more: false,
            count: kvs.len() as i64,
        });
        Operation {
            client: 0,
            invoked,
            returned,
            request: Request::Range(Range {
                interval,
                limit: 0,
                revision: 0,
                serializable: false,
                count_only: false,
            }),
            outcome: Outcome::Ok { revision, answer },
        }
    }

    /// Returns a read of all keys after all other operations.
    pub(crate) fn page(revision: i64, kvs: &[Kv]) -> Operation {
        read(Interval::all(), (100, 101), revision, kvs)
    }

    /// Checks lost puts and stale results. Other clients have made the revisions up to 50 that the trial has not.
    #[track_caller]
    fn expect(operations: &[Operation], stored: &[Kv], expected: (u64, u64)) -> Trial {
        let mut trial = Trial::default();
        check(operations, &[page(50, stored)], &mut trial);
        assert_eq!((trial.lost, trial.stale), expected, "{trial:?}");
        assert_eq!(trial.examples.is_empty(), expected == (0, 0));
        trial
    }

    /// Goal: what a correct cluster may do is no violation: any order of concurrent operations, and unanswered puts
    /// with or without effect.
    #[test]
    fn no_false_alarm() {
        expect(&[], &[], (0, 0));
        let concurrent = [put("a", (0, 10), Some(9)), put("b", (1, 9), Some(2))];
        expect(&concurrent, &[kv("a", 9), kv("b", 2)], (0, 0));
        let operations = [
            put("a", (0, 0), None),
            put("b", (1, 1), None),
            put("c", (0, 2), Some(4)),
            read(Interval::one("c"), (3, 4), 4, &[kv("c", 4)]),
            read(Interval::one("c"), (1, 5), 1, &[]),
        ];
        let trial = expect(&operations, &[kv("b", 7), kv("c", 4)], (0, 0));
        let counts = (
            trial.acknowledged,
            trial.unanswered,
            trial.took_effect,
            trial.reads,
        );
        assert_eq!(counts, (1, 2, 1, 2));
    }

    /// Goal: each acknowledged put that is missing or changed afterwards counts once, also beside unanswered puts.
    #[test]
    fn lost_puts() {
        let puts = [
            put("a", (0, 2), Some(2)),
            put("b", (0, 2), Some(5)),
            put("c", (0, 0), None),
        ];
        expect(&puts, &[], (2, 0));
        expect(&[put("a", (0, 2), Some(60))], &[], (1, 0));
        let (a, value) = (kv("a", 2), Some(ValueHash(2)));
        expect(&puts, &[kv("b", 5)], (1, 0));
        for changed in [
            kv("a", 3),
            kv("a", 1),
            kv("a", 60),
            Kv { value, ..a.clone() },
            Kv { version: 2, ..a },
        ] {
            expect(&puts, &[changed, kv("b", 5)], (1, 0));
        }
    }

    /// Goal: every response that contradicts an earlier one counts once.
    #[test]
    fn stale_results() {
        let a = || put("a", (0, 2), Some(5));
        expect(
            &[a(), put("b", (1, 3), Some(5))],
            &[kv("a", 5), kv("b", 5)],
            (0, 1),
        );
        expect(
            &[a(), put("b", (3, 4), Some(4))],
            &[kv("a", 5), kv("b", 4)],
            (0, 1),
        );
        let other = |times, revision| read(Interval::one("z"), times, revision, &[]);
        expect(&[a(), other((3, 4), 4)], &[kv("a", 5)], (0, 1));
        expect(&[other((0, 1), 7), other((2, 3), 6)], &[], (0, 1));
        // A put that a probe has missed, and that stays missing, is both.
        let missed = read(Interval::one("a"), (3, 4), 9, &[]);
        expect(&[a(), missed], &[], (1, 1));
        // An acknowledgement without a header has revision zero.
        expect(&[put("a", (0, 2), Some(0))], &[kv("a", 0)], (0, 1));
        // Old data under a new revision.
        let (right, value) = (kv("a", 5), Some(ValueHash(2)));
        for found in [
            vec![],
            vec![Kv {
                version: 2,
                ..right.clone()
            }],
            vec![Kv { value, ..right }],
        ] {
            let read = read(Interval::one("a"), (3, 4), 9, &found);
            expect(&[a(), read], &[kv("a", 5)], (0, 1));
        }
    }

    /// Goal: a violation that is neither a lost put nor a stale response still fails the trial.
    #[test]
    fn other_violations() {
        let mut trial = Trial::default();
        let operations = [read(Interval::one("z"), (0, 1), 60, &[])];
        check(&operations, &[page(50, &[])], &mut trial);
        assert_eq!((trial.lost, trial.stale), (0, 1));
    }
}
