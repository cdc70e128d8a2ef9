//! Fields of a protobuf message, read in place.

use prost::encoding::{WireType, decode_key, decode_varint};

/// Content of one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content<'a> {
    /// A varint.
    Number(i64),
    /// Bytes, text, a message, or a number of fixed size.
    Bytes(&'a [u8]),
}

/// Calls `each` with the number and the content of every field. Returns `None` if the message is malformed, or if
/// `each` does.
pub(super) fn each_field<'a>(
    mut message: &'a [u8],
    mut each: impl FnMut(u32, Content<'a>) -> Option<()>,
) -> Option<()> {
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let size = match wire_type {
            WireType::Varint => {
                let value = decode_varint(&mut message).ok()?;
                each(number, Content::Number(value.cast_signed()))?;
                continue;
            }
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut message).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        each(number, Content::Bytes(message.split_off(..size)?))?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: whole fields are read, and a cut or foreign one is an error.
    #[test]
    fn fields() {
        let read = |message| {
            let mut fields = Vec::new();
            each_field(message, |number, content| {
                fields.push((number, content));
                Some(())
            })?;
            Some(fields)
        };
        let message: &[u8] = b"\x0a\x03key\x18\xac\x02";
        let expected = vec![(1, Content::Bytes(b"key")), (3, Content::Number(300))];
        assert_eq!(read(message), Some(expected));
        for cut in 1..message.len() {
            assert_eq!(read(&message[..cut]).is_some(), cut == 5, "{cut}");
        }
        assert_eq!(read(&[0x0b]), None);
    }
}
