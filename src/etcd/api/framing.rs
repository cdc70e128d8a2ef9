//! The content type of gRPC, and the messages in the body of a request or a response.

use std::io::Read;

use bytes::Bytes;
use flate2::read::GzDecoder;

use super::convert::FRAME_PREFIX_BYTES;
use super::status::{self, Code, Status};

pub const CONTENT_TYPE: &[u8] = b"application/grpc";

/// `application/grpc`, alone or followed by a subtype or a parameter.
pub fn is_grpc(content_type: &[u8]) -> bool {
    subtype(content_type).is_some()
}

/// Returns the part after `application/grpc`, or none for another content type.
pub fn subtype(content_type: &[u8]) -> Option<&[u8]> {
    let (start, rest) = content_type.split_at_checked(CONTENT_TYPE.len())?;
    if !start.eq_ignore_ascii_case(CONTENT_TYPE) {
        return None;
    }
    match rest {
        [] => Some(rest),
        [b'+' | b';', subtype @ ..] => Some(subtype),
        _ => None,
    }
}

/// Assembles the messages of a call from parts cut anywhere.
#[derive(Debug, Default)]
pub struct Assembler {
    /// Received part of a message, with its prefix.
    partial: Vec<u8>,
    /// Set if messages may be compressed.
    is_gzip: bool,
}

impl Assembler {
    pub fn new(is_gzip: bool) -> Assembler {
        Assembler {
            partial: Vec::new(),
            is_gzip,
        }
    }

    /// Returns whether messages may be compressed.
    pub fn is_gzip(&self) -> bool {
        self.is_gzip
    }

    /// Returns the number of bytes kept until the message is complete.
    pub fn held_bytes(&self) -> usize {
        self.partial.capacity()
    }

    /// Returns the size of the part of a message that has arrived.
    pub fn received_bytes(&self) -> usize {
        self.partial.len()
    }

    /// Returns the size of the message that `received` begins or continues. `None` while its prefix is incomplete.
    pub fn next_size(&self, received: &[u8]) -> Option<u64> {
        if let &[_, a, b, c, d, ..] = received
            && self.partial.is_empty()
        {
            return Some(u32::from_be_bytes([a, b, c, d]).into());
        }
        let mut prefix = self.partial.iter().chain(received).skip(1);
        (1..FRAME_PREFIX_BYTES).try_fold(0, |size, _| Some(size << 8 | u64::from(*prefix.next()?)))
    }

    /// Returns the size that this message of `size` bytes may have when it is unpacked. A whole message states it at its end.
    pub fn unpacked_bytes_max(&self, received: &[u8], size: u64) -> u64 {
        const GZIP_RATIO_MAX: u64 = 1_032;
        match received
            .get(..FRAME_PREFIX_BYTES + size as usize)
            .filter(|_| self.partial.is_empty())
        {
            Some([0, ..]) => size,
            Some(&[.., a, b, c, d]) => u32::from_le_bytes([a, b, c, d]).into(),
            _ => GZIP_RATIO_MAX * size,
        }
    }

    /// Allocates the memory for a message of this size.
    pub fn reserve(&mut self, size: usize) {
        self.partial
            .reserve_exact(FRAME_PREFIX_BYTES + size - self.partial.len());
    }

    /// Removes the part of a message that has arrived.
    pub fn take_partial(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.partial)
    }

    /// Takes a message off the front of `received`. Returns `None` if it is incomplete; `received` is empty then.
    ///
    /// # Errors
    /// The status for the client: the message is too large, or invalid.
    pub fn take(
        &mut self,
        received: &mut &[u8],
        size_bytes_max: u64,
    ) -> Result<Option<Bytes>, Status> {
        if self.partial.is_empty() {
            // Mostly a message comes in one part.
            let Some(prefix) = Prefix::read(received, size_bytes_max)? else {
                self.partial.extend_from_slice(std::mem::take(received));
                return Ok(None);
            };
            if let Some((message, rest)) =
                received[FRAME_PREFIX_BYTES..].split_at_checked(prefix.size)
            {
                *received = rest;
                return self
                    .finish(prefix, Bytes::copy_from_slice(message), size_bytes_max)
                    .map(Some);
            }
        }
        if self.partial.len() < FRAME_PREFIX_BYTES {
            let missing = FRAME_PREFIX_BYTES - self.partial.len();
            let (part, rest) = received.split_at(missing.min(received.len()));
            self.partial.extend_from_slice(part);
            *received = rest;
        }
        let Some(prefix) = Prefix::read(&self.partial, size_bytes_max)? else {
            return Ok(None);
        };
        let missing = FRAME_PREFIX_BYTES + prefix.size - self.partial.len();
        let (part, rest) = received.split_at(missing.min(received.len()));
        self.partial.extend_from_slice(part);
        *received = rest;
        if part.len() < missing {
            return Ok(None);
        }
        let message = Bytes::from(std::mem::take(&mut self.partial)).slice(FRAME_PREFIX_BYTES..);
        self.finish(prefix, message, size_bytes_max).map(Some)
    }

    fn finish(&self, prefix: Prefix, message: Bytes, size_bytes_max: u64) -> Result<Bytes, Status> {
        if !prefix.is_compressed {
            return Ok(message);
        }
        if !self.is_gzip {
            return Err(status::COMPRESSED_WITHOUT_ENCODING);
        }
        let mut text = Vec::new();
        // One byte more shows that there is more.
        let mut decoder = GzDecoder::new(&message[..]).take(size_bytes_max + 1);
        if let Err(error) = decoder.read_to_end(&mut text) {
            return Err(Status::new(
                Code::Internal,
                format!("grpc: failed to decompress the received message: {error}"),
            ));
        }
        if text.len() as u64 > size_bytes_max {
            return Err(Status::new(
                Code::ResourceExhausted,
                format!("grpc: message after decompression larger than max {size_bytes_max}"),
            ));
        }
        Ok(text.into())
    }

    /// Returns the status for a stream that ends before its message is complete: `empty`, if none has begun.
    pub fn end(&self, empty: Status) -> Status {
        if self.partial.is_empty() {
            empty
        } else {
            status::TRUNCATED_MESSAGE
        }
    }
}

/// Bytes before a message.
#[derive(Clone, Copy)]
struct Prefix {
    is_compressed: bool,
    size: usize,
}

impl Prefix {
    /// Returns the prefix at the front of `bytes`, or `None` if it is incomplete.
    fn read(bytes: &[u8], size_bytes_max: u64) -> Result<Option<Prefix>, Status> {
        let Some(&[flag, a, b, c, d]) = bytes.first_chunk::<FRAME_PREFIX_BYTES>() else {
            return Ok(None);
        };
        let size = u32::from_be_bytes([a, b, c, d]);
        // gRPC's Go server reads the whole message first, and so looks at its size first.
        if u64::from(size) > size_bytes_max {
            return Err(Status::message_too_large(u64::from(size), size_bytes_max));
        }
        if flag > 1 {
            return Err(Status::new(
                Code::Internal,
                format!("grpc: received unexpected payload format {flag}"),
            ));
        }
        Ok(Some(Prefix {
            is_compressed: flag == 1,
            size: size as usize,
        }))
    }
}
