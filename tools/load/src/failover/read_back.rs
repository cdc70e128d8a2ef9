//! Read of all keys with a prefix, in pages of one revision, and a digest to compare two such reads.
//!
//! Repeats a failed read. Blocks the calling thread.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use kontiki_client::Retry;
use kontiki_harness::client::block_on;
use kontiki_harness::messages::RANGE;
use tokio::time::timeout;

use super::probe::Probed;
use super::stream::CLIENTS_FROM;
use crate::flags::Failure;
use crate::history::{Answer, Operation, Outcome, RangeAnswer};
use crate::run::RecordClock;
use crate::workload::messages::{prefix_end, range};

const PAGE_KEYS: i64 = 5_000;
/// Limit of attempts, because a member may still be starting.
const ATTEMPTS_MAX: usize = 10;
const CALL_TIME_MAX: Duration = Duration::from_secs(60);
const ATTEMPT_PAUSE: Duration = Duration::from_secs(3);

/// Reads all keys with a prefix by linearizable reads at one revision, through the first of `members` that responds
/// to all of them. Returns at least one page.
pub(super) fn read_back(
    members: &[Probed],
    prefix: &str,
    clock: &RecordClock,
) -> Result<Vec<Operation>, Failure> {
    let mut turns = members.iter().cycle();
    let attempt = || {
        let member = turns.next().expect("there is a member");
        block_on(read_pages(member, prefix, clock))
            .map_err(|error| format!("reading the keys back from {}: {error}", member.endpoint))
    };
    let retry = Retry::every(ATTEMPT_PAUSE).times(ATTEMPTS_MAX - 1);
    Ok(retry.run(|_| true, attempt)?)
}

async fn read_pages(
    member: &Probed,
    prefix: &str,
    clock: &RecordClock,
) -> Result<Vec<Operation>, Failure> {
    let client = timeout(CALL_TIME_MAX, member.connect()).await??;
    let mut pages = Vec::new();
    let mut request = range(prefix.as_bytes(), &prefix_end(prefix), false);
    request.limit = PAGE_KEYS;
    loop {
        let invoked = clock.now_ns();
        let response = timeout(CALL_TIME_MAX, member.send(&client, RANGE, &request)).await??;
        let times = (invoked, clock.now_ns());
        let page = Operation::of_call(CLIENTS_FROM - 1, times, RANGE, &request, Ok(response));
        let answer = answer_of(pages.push_mut(page)).ok_or("malformed response")?;
        let Some(last) = answer.kvs.last().filter(|_| answer.more) else {
            return Ok(pages);
        };
        request.key = [&last.key[..], &[0]].concat().into();
        request.revision = pages[0].revision().unwrap_or(0);
    }
}

fn answer_of(page: &Operation) -> Option<&RangeAnswer> {
    match &page.outcome {
        Outcome::Ok {
            answer: Answer::Range(answer),
            ..
        } => Some(answer),
        _ => None,
    }
}

/// Digest of the keys of a trial, to check at the end of all trials that they are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Digest {
    /// Revision of the first read. Later versions are ignored, because an unanswered put may still take effect.
    revision: i64,
    count: u64,
    hash: u64,
}

impl Digest {
    /// Creates the digest from the read at the end of the trial.
    pub(super) fn new(pages: &[Operation]) -> Digest {
        Digest::up_to(pages[0].revision().unwrap_or(0), pages)
    }

    /// Compares with a later read. Returns the lowest possible number of missing or changed puts with a description,
    /// if there are any.
    pub(super) fn lost(&self, pages: &[Operation]) -> Option<(u64, String)> {
        let Digest {
            revision, count, ..
        } = self;
        let now = Digest::up_to(*revision, pages);
        let missing = count.saturating_sub(now.count);
        (now != *self).then(|| {
            let what = match missing {
                0 => "some have changed".to_owned(),
                _ => format!("{missing} are missing"),
            };
            (
                missing.max(1),
                format!("of {count} keys at revision {revision}, {what}"),
            )
        })
    }

    fn up_to(revision: i64, pages: &[Operation]) -> Digest {
        let (mut count, mut hasher) = (0, DefaultHasher::new());
        let kvs = pages
            .iter()
            .filter_map(answer_of)
            .flat_map(|answer| &answer.kvs);
        for kv in kvs.filter(|kv| kv.mod_revision <= revision) {
            count += 1;
            kv.hash(&mut hasher);
        }
        let hash = hasher.finish();
        Digest {
            revision,
            count,
            hash,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::check::tests::{kv, page};
    use super::*;
    use crate::history::{Kv, ValueHash};

    /// Goal: every key of a trial is missed later if it is gone or changed. Later keys and the borders of pages do not
    /// matter.
    #[test]
    fn what_is_gone_later() {
        let [a, b, c] = [kv("a", 2), kv("b", 4), kv("c", 3)];
        let all = [a.clone(), b.clone(), c.clone()];
        let digest = Digest::new(&[page(5, &all)]);
        let check = |found: &[&[Kv]], expected: Option<u64>| {
            let pages: Vec<_> = found.iter().map(|kvs| page(9, kvs)).collect();
            assert_eq!(
                digest.lost(&pages).map(|lost| lost.0),
                expected,
                "{found:?}"
            );
        };
        check(&[&all], None);
        check(&[&all[..1], &all[1..]], None);
        check(&[&[a.clone(), b.clone(), kv("bb", 7), c.clone()]], None);
        check(&[&[a.clone(), c.clone()]], Some(1));
        check(&[&[]], Some(3));
        let mut other = all.clone();
        other[1].value = Some(ValueHash(2));
        check(&[&other], Some(1));
        // Put again: it is gone as it was.
        check(&[&[a, kv("b", 8), c]], Some(1));
        let (_, words) = digest.lost(&[page(9, &other)]).expect("it is seen");
        assert_eq!(words, "of 3 keys at revision 5, some have changed");
    }
}
