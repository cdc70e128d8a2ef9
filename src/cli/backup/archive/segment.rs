//! The bytes of objects. Each is its body and a trailer. The checksum covers the name too, so a renamed object is damaged.
//!
//! ```text
//! | body | "\nkontiki-" | form, 1 digit | " " | CRC-32C of name and body, 8 hex digits | "\n" |
//! ```

use std::ops::RangeInclusive;

use bytes::Bytes;
use kontiki_engine::base::checksum::Crc32c;
use prost::Message;

use crate::changes::Revision;

/// Relation of an object's body to its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Plain = 1,
    Zstd = 2,
}

/// Consecutive revisions of one shard.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Segment {
    /// Fingerprint of the revision before the first, if the writer knew it.
    #[prost(fixed32, optional, tag = "1")]
    pub(crate) previous: Option<u32>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) revisions: Vec<Revision>,
    /// Time of the last successful check of the users. A head has it too, but is stored later.
    #[prost(int64, tag = "3")]
    pub(crate) users_checked_ms: i64,
    /// Version of users that the stream has sent, and that are not older than the last revision. Zero for none.
    #[prost(uint64, tag = "4")]
    pub(crate) users_version: u64,
}

impl Segment {
    /// Decodes a body. Returns `None` unless it has exactly the revisions `numbers`, each with changes of its own.
    pub(crate) fn decode(body: Vec<u8>, numbers: RangeInclusive<i64>) -> Option<Segment> {
        let segment = <Segment as Message>::decode(Bytes::from(body)).ok()?;
        let is_whole = |revision: &Revision| {
            let mut changes = revision.changes.iter();
            changes.len() > 0 && changes.all(|change| change.mod_revision == revision.number)
        };
        let found = segment.revisions.iter().map(|revision| revision.number);
        (found.eq(numbers) && segment.revisions.iter().all(is_whole)).then_some(segment)
    }
}

pub(crate) fn seal(name: &str, form: Form, mut body: Vec<u8>) -> Vec<u8> {
    let trailer = trailer(form, checksum(name, &body));
    body.extend_from_slice(trailer.as_bytes());
    body
}

/// Returns the body of an object, or `None` if its trailer does not match.
pub(crate) fn unseal(name: &str, mut sealed: Vec<u8>) -> Option<(Form, Vec<u8>)> {
    let body_bytes = sealed.len().checked_sub(trailer(Form::Plain, 0).len())?;
    let found = sealed.split_off(body_bytes);
    let sum = checksum(name, &sealed);
    let mut forms = [Form::Plain, Form::Zstd].into_iter();
    let form = forms.find(|form| found == trailer(*form, sum).as_bytes())?;
    Some((form, sealed))
}

fn trailer(form: Form, checksum: u32) -> String {
    format!("\nkontiki-{} {checksum:08x}\n", form as u8)
}

fn checksum(name: &str, body: &[u8]) -> u32 {
    let mut sum = Crc32c::new();
    sum.update(name.as_bytes());
    sum.update(body);
    sum.finish()
}
