//! The commits of a damaged segment, as far as they hold.
//!
//! Unlike recovery this goes on behind damage, and judges nothing. The salt tells the commits of this use of the file from older
//! ones, and the checksum of each record vouches for it.

use super::read::records;
use super::record::{COMMIT_HEADER_BYTES, CommitHeader};
use super::segment::{Geometry, LogIdentity, SegmentHeader, SegmentSequence};
use crate::base::Index;
use crate::base::limits::PAGE_SIZE_BYTES;
use crate::frame::Record;

/// Returns the commits in the file of segment `name`: the commit index of each, and its records up to the first damaged one.
/// Returns nothing for a spare, for a foreign file, and if both headers are lost.
pub fn commits(
    bytes: &[u8],
    name: SegmentSequence,
    geometry: Geometry,
    identity: LogIdentity,
) -> impl Iterator<Item = (Index, impl Iterator<Item = Record<'_>>)> {
    let from = move |offset: u64| bytes.get(usize::try_from(offset).ok()?..);
    let headers = geometry.header_offsets().into_iter();
    let salt = headers
        .filter_map(|offset| SegmentHeader::parse(from(offset)?).ok())
        .find(|header| (header.sequence, header.identity) == (name, identity))
        .map(|header| header.salt);
    let pages =
        (geometry.commits_begin()..geometry.commits_end()).step_by(PAGE_SIZE_BYTES as usize);
    pages.filter_map(move |offset| {
        let rest = from(offset)?;
        let header = CommitHeader::parse(rest).filter(|header| Some(header.salt) == salt)?;
        let body = &rest[COMMIT_HEADER_BYTES..];
        let body = &body[..body.len().min(header.body_length as usize)];
        Some((header.hard_state.commit, records(body)))
    })
}
