//! Compression of parts and segments: one zstd frame each, with its size and a checksum of its content.
//!
//! Version 0.5.0 takes a compressed object for a damaged one. So its restore stops at such a segment, and its backup
//! process starts a new timeline. It must still read all names, heads and manifests, and the index: they tell it that
//! later keys or users exist, and it would replace a damaged index.

use zstd::bulk::{Compressor, decompress};
use zstd::zstd_safe::get_frame_content_size;

use super::segment::{self, Form};
use super::store::OBJECT_BYTES_MAX;
use super::{Name, PART_BYTES};

/// Level 3 saves another 1 to 7 % of Kubernetes's documents, in over twice the time.
const LEVEL: i32 = 1;

/// Returns the bytes to store for a part or a segment.
pub(super) fn seal(name: Name, content: &[u8]) -> Vec<u8> {
    let frame = Compressor::new(LEVEL).and_then(|mut compressor| {
        compressor.include_checksum(true)?;
        compressor.compress(content)
    });
    let frame = frame.expect("the parameters are valid, and the buffer has the largest size");
    segment::seal(&name.to_string(), Form::Zstd, frame)
}

/// Returns the content of any object, or `None` if it is damaged or larger than its kind may be.
pub(super) fn unseal(name: Name, sealed: Vec<u8>) -> Option<Vec<u8>> {
    let bytes_max = match name {
        Name::Part { .. } => PART_BYTES,
        _ => OBJECT_BYTES_MAX,
    };
    match segment::unseal(&name.to_string(), sealed)? {
        (Form::Plain, content) => Some(content),
        (Form::Zstd, frame) => {
            let size = get_frame_content_size(&frame).ok()?;
            decompress(&frame, size.filter(|size| *size <= bytes_max)? as usize).ok()
        }
    }
}
