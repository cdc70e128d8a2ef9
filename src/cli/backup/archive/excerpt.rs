//! Excerpts of segments. Decoding takes most of a replay's time, so a reader of some keys skips the other revisions.

use std::ops::RangeInclusive;

use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::segment::Segment;

/// Fields with the revisions of a segment, the changes of a revision, and the key of a change.
const REVISIONS_TAG: u32 = 2;
const CHANGES_TAG: u32 = 4;
const KEY_TAG: u32 = 1;

pub(crate) type KeyFilter<'a> = &'a (dyn Fn(&[u8]) -> bool + Sync);

/// Revisions that a reader needs: those that change a wanted key, and the one at which it stops.
#[derive(Clone, Copy)]
pub(super) struct Excerpt<'a> {
    pub(super) is_wanted: KeyFilter<'a>,
    pub(super) last: i64,
}

impl Excerpt<'_> {
    /// Like [`Segment::decode`]. Also keeps the first and the last revision, which link the segment to its neighbours.
    pub(super) fn decode(&self, mut body: &[u8], numbers: RangeInclusive<i64>) -> Option<Segment> {
        let (mut segment, mut left) = (Segment::default(), numbers.clone());
        while !body.is_empty() {
            let before = body;
            let (tag, content) = next_field(&mut body)?;
            let number = match tag {
                REVISIONS_TAG => Some(left.next()?),
                _ => None,
            };
            if let Some(number) = number
                && ![*numbers.start(), *numbers.end(), self.last].contains(&number)
                && !self.has_wanted_key(content)?
            {
                continue;
            }
            segment.merge(&before[..before.len() - body.len()]).ok()?;
            if let Some(number) = number {
                let revision = segment.revisions.last()?;
                let is_whole = revision
                    .changes
                    .iter()
                    .all(|change| change.mod_revision == number);
                (revision.number == number && is_whole).then_some(())?;
            }
        }
        left.is_empty().then_some(segment)
    }

    fn has_wanted_key(&self, mut revision: &[u8]) -> Option<bool> {
        while !revision.is_empty() {
            // A change begins with its key. Any other form is left to the decoder.
            if let (CHANGES_TAG, mut change) = next_field(&mut revision)?
                && !matches!(next_field(&mut change)?, (KEY_TAG, key) if !(self.is_wanted)(key))
            {
                return Some(true);
            }
        }
        Some(false)
    }
}

/// Returns the tag of the next field, and its content if that is a message or bytes.
fn next_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (tag, kind) = decode_key(rest).ok()?;
    if kind != WireType::LengthDelimited {
        skip_field(kind, tag, rest, DecodeContext::default()).ok()?;
        return Some((tag, &[]));
    }
    let size = usize::try_from(decode_varint(rest).ok()?).ok()?;
    Some((tag, rest.split_off(..size)?))
}

#[cfg(test)]
mod tests {
    use kontiki_etcd::api::pb::mvccpb::KeyValue;

    use super::*;
    use crate::changes::Revision;

    /// Goal: an excerpt has the needed revisions of the whole segment, also after random damage that both accept.
    #[test]
    fn equals_the_needed_revisions() {
        let mut random = fastrand::Rng::with_seed(1);
        let excerpt = Excerpt {
            is_wanted: &|key| key == b"7",
            last: 15,
        };
        let is_needed = |revision: &Revision| {
            [10, 15, 20].contains(&revision.number)
                || revision.changes.iter().any(|change| change.key == "7")
        };
        for round in 0..2_000 {
            let mut change = |mod_revision| KeyValue {
                key: random.u8(..10).to_string().into(),
                value: "7".into(),
                mod_revision,
                ..KeyValue::default()
            };
            let revision = |number| Revision {
                number,
                changes: vec![change(number), change(number)],
                ..Revision::default()
            };
            let mut whole = Segment {
                previous: Some(1),
                revisions: (10..=20).map(revision).collect(),
                ..Segment::default()
            };
            let mut body = whole.encode_to_vec();
            if round % 10 == 0 {
                whole.revisions.retain(is_needed);
                assert_eq!(excerpt.decode(&body, 10..=20), Some(whole));
                assert_eq!(excerpt.decode(&body, 10..=19), None);
                assert_eq!(excerpt.decode(&body, 10..=21), None);
                continue;
            }
            let at = random.usize(..body.len());
            body[at] = random.u8(..);
            if let Some((mut found, mut whole)) = excerpt
                .decode(&body, 10..=20)
                .zip(Segment::decode(body, 10..=20))
            {
                found.revisions.retain(is_needed);
                whole.revisions.retain(is_needed);
                assert_eq!(found, whole);
            }
        }
    }
}
