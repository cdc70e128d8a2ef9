//! The newest point of a timeline whose users and roles are known. A restore, `--list` and `--verify` share it.
//!
//! The users of a revision are known if the stream has sent them, or if a later check has found no change. The last check
//! before the loss of a cluster fails, so the last stored revisions of an etcd usually lie beyond this point.

use super::index::NewestUsers;
use super::restore::UNCERTAINTY_MS_MAX;
use super::segment::Segment;
use super::state::Buckets;
use super::users::{Base, Doubt};
use super::{ArchiveError, Result, Span, UserChange, Users, with_retries};
use crate::changes::{Position, numbers_text};

pub(super) struct Newest<'a> {
    /// End of each shard.
    pub(super) ends: Vec<End>,
    /// Users of the point, unless the snapshot has them.
    users: Option<&'a NewestUsers>,
    /// Version of these users after `auth enable`, if a check has found that nothing else has changed.
    enabled: Option<Users>,
    /// Whether authentication may be on at the point.
    has_auth: bool,
    /// Change of the users after the point.
    change: Option<UserChange>,
    /// Time of the last check that has found no such change.
    checked_ms: i64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct End {
    pub(super) revision: i64,
    /// Stored revisions that follow, and the period of their writes.
    later_count: i64,
    later_ms: i64,
}

impl<'a> Base<'a> {
    /// Returns `None` unless this is the last snapshot of its timeline, and the index and all later segments are intact.
    pub(super) fn newest(&self) -> Result<Option<Newest<'a>>> {
        match self.try_newest() {
            Err(fault) if !fault.is_transient() => Ok(None),
            newest => newest,
        }
    }

    fn try_newest(&self) -> Result<Option<Newest<'a>>> {
        let (catalog, timeline) = (self.replay.catalog, self.replay.timeline);
        let is_later = |other: &(i64, i64)| other.0 == timeline && other.1 > self.taken_ms;
        if catalog.index_fault.is_some() || catalog.snapshots().iter().any(is_later) {
            return Ok(None);
        }
        // A backup process that lags gets later users than its keys had. They must not open a value that was deleted before.
        let users = catalog
            .index
            .users_after(timeline, self.manifest)
            .filter(|newest| {
                let (shard, revision) = newest.sent_at;
                let start = self.manifest.positions().nth(shard as usize);
                newest.users.is_enabled || catalog.end(timeline, shard, start) >= Some(revision)
            });
        let known = users.map(|newest| newest.users).or(self.manifest.users);
        let change = catalog.index.user_change_after(timeline, self.manifest);
        let enabled = change.and_then(|change| change.users).filter(|next| {
            next.is_enabled
                && known.is_some_and(|known| !known.is_enabled && known.revision == next.revision)
        });
        let known = enabled.or(known);
        let change = change.filter(|change| change.users.is_none() || change.users > known);
        let mut checked_ms = catalog.users_checked_ms(timeline, self.manifest);
        let mut unknown = Vec::new();
        for start in self.manifest.positions() {
            let (chain, gap) = catalog.chain(timeline, start.shard, start.revision);
            gap.map_or(Ok(()), Err)?;
            let last = chain
                .last()
                .map(|span| self.read(start, *span))
                .transpose()?;
            let last = last.unwrap_or_default();
            checked_ms = checked_ms.max(last.users_checked_ms);
            let sent = (last.users_version > 0).then(|| Users::from_version(last.users_version));
            unknown.push((start, chain, sent.is_none() || sent > known));
        }
        let checked_ms = change.map_or(checked_ms, |change| change.after_ms);
        let end = |(start, chain, is_unknown): (_, Vec<Span>, bool)| {
            self.end(
                start,
                &chain,
                if is_unknown { checked_ms } else { i64::MAX },
            )
        };
        Ok(Some(Newest {
            ends: Result::from_iter(unknown.into_iter().map(end))?,
            users,
            enabled,
            has_auth: known.is_none_or(|known| known.is_enabled),
            change,
            checked_ms,
        }))
    }

    /// Returns the last revision of a shard that was received by `checked_ms`.
    fn end(&self, start: &Position, chain: &[Span], checked_ms: i64) -> Result<End> {
        let Some(last) = chain.last() else {
            return Ok(End::at(start.revision));
        };
        let Some(span) = chain.iter().find(|span| span.seen_ms > checked_ms) else {
            return Ok(End::at(last.last));
        };
        let mut revisions = self.read(start, *span)?.revisions.into_iter();
        let next = revisions.find(|next| next.seen_ms > checked_ms && next.number > start.revision);
        Ok(next.map_or(End::at(start.revision), |next| {
            // A backup process that catches up receives the writes of a long period at once.
            let has_lagged = next.seen_ms - next.after_ms > UNCERTAINTY_MS_MAX;
            End {
                revision: next.number - 1,
                later_count: last.last - next.number + 1,
                later_ms: last.seen_ms
                    - if has_lagged {
                        next.after_ms
                    } else {
                        next.seen_ms
                    },
            }
        }))
    }

    fn read(&self, start: &Position, span: Span) -> Result<Segment> {
        let (archive, timeline) = (self.replay.archive, self.replay.timeline);
        with_retries(|| archive.read_segment(timeline, start.shard, span))
    }
}

impl End {
    fn at(revision: i64) -> End {
        End {
            revision,
            ..End::default()
        }
    }
}

impl Newest<'_> {
    pub(super) fn revisions(&self) -> Vec<i64> {
        self.ends.iter().map(|end| end.revision).collect()
    }

    /// Returns the buckets of users and roles that replace those of the snapshot.
    pub(super) fn buckets(&self) -> Result<Buckets> {
        let mut buckets = self
            .users
            .map_or(Ok(Buckets::new()), NewestUsers::buckets)?;
        if let Some(users) = self.enabled {
            let revision = users.revision.to_be_bytes().to_vec();
            let rows = [("authEnabled", vec![1]), ("authRevision", revision)];
            let rows = rows.map(|(key, row)| (key.into(), row.into()));
            buckets.insert("auth", rows.into());
        }
        Ok(buckets)
    }

    /// Returns the time after which the users are unknown, if they have changed or revisions follow.
    pub(super) fn until_ms(&self) -> Option<i64> {
        (self.change.is_some() || self.later_count() > 0).then_some(self.checked_ms)
    }

    /// Returns whether a restore may take this point only with `--accept-earlier-users`: the later users are unknown, or
    /// they protect values that the point would leave open.
    pub(super) fn is_unsafe(&self) -> bool {
        let opens = |later: Users| later.is_enabled && !self.has_auth;
        self.change
            .is_some_and(|change| change.users.is_none_or(opens))
    }

    /// Fails if a restore without flags must not take this point.
    pub(super) fn check(&self, timeline: i64) -> Result<()> {
        let last_known = if self.is_unsafe() {
            String::new()
        } else if self
            .ends
            .iter()
            .any(|end| end.later_ms > UNCERTAINTY_MS_MAX)
        {
            format!(
                "--timeline {timeline} --to-revision {} to leave out the last {} revisions, or ",
                numbers_text(self.revisions().into_iter()),
                self.later_count()
            )
        } else {
            return Ok(());
        };
        Err(ArchiveError::UnknownUsers {
            doubt: self.doubt(),
            last_known,
            has_auth: self.has_auth,
        })
    }

    /// Returns a sentence about what the point lacks.
    pub(super) fn note(&self) -> Option<String> {
        let doubt = self.doubt();
        self.until_ms().map(|_| match self.later_count() {
            0 => format!("{doubt}, and the newest point has the earlier ones"),
            count => format!(
                "{doubt}, so the newest point leaves out the last {count} stored revisions. --accept-earlier-users \
                 restores them too"
            ),
        })
    }

    fn later_count(&self) -> i64 {
        self.ends.iter().map(|end| end.later_count).sum()
    }

    fn doubt(&self) -> Doubt {
        let unchecked = Doubt::Unchecked(self.checked_ms);
        self.change.map_or(unchecked, Doubt::Changed)
    }
}
