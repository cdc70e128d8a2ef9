//! Forms of the output. A command writes its simple form and its table. The other forms follow from its response.

pub(super) mod fields;
pub(super) mod json;
mod table;

use std::time::Duration;

use kontiki_client::Response;
pub(super) use kontiki_client::advice::findings::size;
use kontiki_etcd::api::json::DESCRIPTORS;
use kontiki_etcd::api::pb::mvccpb::KeyValue;
use prost_reflect::DynamicMessage;

pub(crate) use self::table::Table;
use crate::connect::flags::Flags;
pub(super) use crate::connect::flags::Format;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::{print, print_line};

#[derive(Clone, Copy)]
pub(super) struct Printer {
    pub(super) format: Format,
    pub(super) is_hex: bool,
}

impl Flags {
    pub(super) fn printer(&self) -> Printer {
        Printer {
            format: self.write_out,
            is_hex: self.hex,
        }
    }
}

impl Printer {
    /// Prints a response. `simple` is its text in the simple format.
    pub(super) fn show(self, response: &impl Response, simple: impl AsRef<[u8]>) -> Outcome {
        match self.format {
            Format::Simple => print(simple),
            Format::Json => print_line(json::response(&reflect(response), self.is_hex)),
            Format::Protobuf => print(response.encode_to_vec()),
            Format::Fields => print(
                fields::response(&reflect(response), self.is_hex, "")
                    .ok_or_else(|| self.unsupported())?,
            ),
            Format::Table => Err(self.unsupported()),
        }
    }

    /// Prints a result that is no single response.
    pub(super) fn show_report(self, table: &Table, fields: &str, json: &str) -> Outcome {
        match self.format {
            Format::Simple => print(table.with_commas()),
            Format::Table => print(table.with_frame()),
            Format::Fields => print(fields),
            Format::Json => print_line(json),
            Format::Protobuf => Err(self.unsupported()),
        }
    }

    pub(super) fn unsupported(self) -> Failure {
        Failure::unsupported(
            format!("{:?} not supported as output format", self.format).to_lowercase(),
        )
    }

    /// Returns keys and values in turn, each on a line.
    pub(super) fn pairs<'a>(self, pairs: impl IntoIterator<Item = &'a KeyValue>) -> Vec<u8> {
        self.lines(
            pairs
                .into_iter()
                .flat_map(|pair| [&pair.key[..], &pair.value[..]]),
        )
    }

    pub(super) fn lines<'a>(self, lines: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let mut text = Vec::new();
        for line in lines {
            if self.is_hex {
                text.extend(
                    line.iter()
                        .flat_map(|byte| format!("\\x{byte:02x}").into_bytes()),
                );
            } else {
                text.extend_from_slice(line);
            }
            text.push(b'\n');
        }
        text
    }
}

/// Returns a span of time that Go can parse: `1.25ms`.
pub(super) fn span(span: Duration) -> String {
    format!("{span:?}")
}

/// Returns the response with the names of its fields.
pub(super) fn reflect<R: Response>(response: &R) -> DynamicMessage {
    let descriptor = DESCRIPTORS
        .all_messages()
        .find(|message| message.name().eq_ignore_ascii_case(R::NAME));
    let descriptor = descriptor.expect("the types are generated from these descriptors");
    DynamicMessage::decode(descriptor, &response.encode_to_vec()[..])
        .expect("this program has encoded the message")
}
