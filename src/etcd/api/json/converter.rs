//! Responses from protobuf to JSON, field by field and as their bytes arrive.
//!
//! The library's parsed form would take a kilobyte for each key. Relies on this server's encoding: no zero values, and
//! the elements of a list in a row.

use std::fmt::Write;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use prost::encoding::{decode_key, decode_varint};
use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;

use super::descriptor;
use crate::api::method::{Method, Shape};
use crate::api::status::{self, Status};

/// Longest start of a field: its key, and a number or a size.
const FIELD_HEAD_BYTES_MAX: usize = 15;

/// Turns a whole message of a response into JSON. That of a stream is a line.
pub fn response(method: Method, message: Bytes) -> Result<Bytes, Status> {
    Converter::new(method, message.len()).convert(&message)
}

/// Conversion of one message.
pub struct Converter {
    /// Messages that have begun, the outermost first.
    open: Vec<Open>,
    /// Number of converted bytes.
    place: usize,
    /// Received bytes that need their successors.
    waiting: Vec<u8>,
    /// Rest of a field of bytes that has begun.
    bytes_left: usize,
    text: String,
    /// Text after the message.
    ending: &'static str,
}

struct Open {
    descriptor: MessageDescriptor,
    end: usize,
    last_field: Option<u32>,
    /// Text that ends the last field.
    closing: &'static str,
}

impl Converter {
    /// Begins a response to `method` of this size.
    #[must_use]
    pub fn new(method: Method, size_bytes: usize) -> Converter {
        let (beginning, ending) = match method.shape() {
            Shape::Unary => ("", ""),
            _ => (r#"{"result":"#, "}\n"),
        };
        let mut converter = Converter {
            open: Vec::new(),
            place: 0,
            waiting: Vec::new(),
            bytes_left: 0,
            text: beginning.to_owned(),
            ending,
        };
        converter.begin(descriptor(method).output(), size_bytes);
        converter
    }

    /// Takes the next bytes of the message, and returns the text that they complete.
    pub fn convert(&mut self, more: &[u8]) -> Result<Bytes, Status> {
        let mut joined = std::mem::take(&mut self.waiting);
        let mut input = more;
        if !joined.is_empty() {
            joined.extend_from_slice(more);
            input = &joined;
        }
        while self.step(&mut input).ok_or(status::WRONG_ANSWER)? {}
        self.waiting = input.to_vec();
        Ok(std::mem::take(&mut self.text).into())
    }

    fn begin(&mut self, descriptor: MessageDescriptor, size_bytes: usize) {
        self.text.push('{');
        self.open.push(Open {
            descriptor,
            end: self.place + size_bytes,
            last_field: None,
            closing: "",
        });
    }

    /// Converts a field or a part of it, or ends a message. Returns false if that needs more input, and `None` for an
    /// invalid message.
    fn step(&mut self, input: &mut &[u8]) -> Option<bool> {
        if self.bytes_left > 0 {
            return Some(self.encode_bytes(input));
        }
        let Some(open) = self.open.last_mut() else {
            return input.is_empty().then_some(false);
        };
        if self.place >= open.end {
            self.text.extend([open.closing, "}"]);
            let is_exact = self.place == open.end;
            self.open.pop();
            if self.open.is_empty() {
                self.text.push_str(self.ending);
            }
            return is_exact.then_some(true);
        }
        let mut rest = *input;
        let Ok((field, number)) =
            decode_key(&mut rest).and_then(|(field, _)| Ok((field, decode_varint(&mut rest)?)))
        else {
            return (input.len() < FIELD_HEAD_BYTES_MAX).then_some(false);
        };
        let field = open.descriptor.get_field(field)?;
        let (kind, size) = (field.kind(), usize::try_from(number).ok());
        let value: Option<Value> = match &kind {
            Kind::Message(_) | Kind::Bytes => None,
            Kind::String if rest.len() < size? => return Some(false),
            Kind::String => Some(str::from_utf8(rest.split_off(..size?)?).ok()?.into()),
            Kind::Int64 => Some(number.cast_signed().to_string().into()),
            Kind::Uint64 => Some(number.to_string().into()),
            Kind::Uint32 => Some(number.into()),
            Kind::Bool => Some((number != 0).into()),
            Kind::Enum(names) => Some(names.get_value(number.try_into().ok()?)?.name().into()),
            _ => return None,
        };
        self.place += input.len() - rest.len();
        *input = rest;
        open.begin_field(
            field.number(),
            field.name(),
            field.is_list(),
            &mut self.text,
        );
        match (value, kind) {
            (Some(value), _) => write!(self.text, "{value}").ok()?,
            (None, Kind::Message(inner)) => self.begin(inner, size?),
            (None, _) => {
                self.text.push('"');
                self.bytes_left = size?;
                self.encode_bytes(input);
            }
        }
        Some(true)
    }

    /// Encodes what has arrived of a field of bytes. Returns whether the field is complete.
    fn encode_bytes(&mut self, input: &mut &[u8]) -> bool {
        let is_complete = input.len() >= self.bytes_left;
        // base64 takes three bytes at a time.
        let size = if is_complete {
            self.bytes_left
        } else {
            input.len() / 3 * 3
        };
        BASE64_STANDARD.encode_string(&input[..size], &mut self.text);
        *input = &input[size..];
        self.place += size;
        self.bytes_left -= size;
        if is_complete {
            self.text.push('"');
        }
        is_complete
    }
}

impl Open {
    fn begin_field(&mut self, number: u32, name: &str, is_list: bool, text: &mut String) {
        if self.last_field == Some(number) {
            return text.push(',');
        }
        let (opening, closing) = if is_list { ("[", "]") } else { ("", "") };
        let quote = self.last_field.map_or("\"", |_| ",\"");
        text.extend([self.closing, quote, name, "\":", opening]);
        (self.last_field, self.closing) = (Some(number), closing);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::api::pb::etcdserverpb as pb;
    use crate::api::pb::mvccpb::KeyValue;

    /// Checks the text of a message, whole and in parts of every size.
    #[track_caller]
    fn check(method: Method, message: &impl Message, expected: &str) {
        let bytes = message.encode_to_vec();
        assert_eq!(response(method, bytes.clone().into()).unwrap(), expected);
        for size in 1..bytes.len() {
            let mut converter = Converter::new(method, bytes.len());
            let parts = bytes
                .chunks(size)
                .flat_map(|part| converter.convert(part).unwrap());
            assert_eq!(parts.collect::<Bytes>(), expected, "in parts of {size}");
        }
    }

    /// Goal: the text is the same wherever the message is cut.
    #[test]
    fn converts_any_cut() {
        let kv = KeyValue {
            key: "four".into(),
            value: "eight by".into(),
            lease: -1,
            ..KeyValue::default()
        };
        let range = pb::RangeResponse {
            kvs: vec![kv, KeyValue::default()],
            more: true,
            ..Default::default()
        };
        let text =
            r#"{"kvs":[{"key":"Zm91cg==","value":"ZWlnaHQgYnk=","lease":"-1"},{}],"more":true}"#;
        check(Method::Range, &range, text);
        let users = pb::AuthUserListResponse {
            header: None,
            users: vec!["a\"ä".to_owned(), String::new()],
        };
        check(Method::UserList, &users, r#"{"users":["a\"ä",""]}"#);
        check(
            Method::Watch,
            &pb::WatchResponse::default(),
            "{\"result\":{}}\n",
        );
    }
}
