//! `--write-out json`. Unlike the gateway's JSON, it has numbers for enumerations, and no quotes around large numbers.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::{DynamicMessage, ReflectMessage as _, Value};

/// Returns a response. `is_hex` changes only the ids in responses about members.
pub(crate) fn response(response: &DynamicMessage, is_hex: bool) -> String {
    object(members(
        response,
        is_hex && response.descriptor().name().starts_with("Member"),
    ))
}

/// Returns an object with its members in the given order. The values are JSON already.
pub(crate) fn object(members: impl IntoIterator<Item = (impl AsRef<str>, String)>) -> String {
    let members: Vec<_> = members
        .into_iter()
        .map(|(name, value)| format!("\"{}\":{value}", name.as_ref()))
        .collect();
    format!("{{{}}}", members.join(","))
}

/// Returns an array, or `null` if there are no items.
pub(crate) fn array(items: impl Iterator<Item = String>) -> String {
    let items: Vec<_> = items.collect();
    if items.is_empty() {
        "null".to_owned()
    } else {
        format!("[{}]", items.join(","))
    }
}

pub(crate) fn string(text: &str) -> String {
    let escape =
        |json: String, letter: char| json.replace(letter, &format!("\\u{:04x}", u32::from(letter)));
    // The library escapes only the control characters below the space.
    let letters = "<>&\u{2028}\u{2029}".chars().chain('\u{7f}'..='\u{9f}');
    letters
        .filter(|letter| text.contains(*letter))
        .fold(serde_json::Value::from(text).to_string(), escape)
}

/// Returns the names and fields of a message that etcdctl reshapes. These fields are printed even if they are zero.
/// The members of a field without a name stand in its place.
#[rustfmt::skip]
fn shape(message: &str) -> Option<&'static [(&'static str, &'static str)]> {
    Some(match message {
        "LeaseGrantResponse" => &[("", "header"), ("ID", "ID"), ("TTL", "TTL"), ("Error", "error")],
        "LeaseKeepAliveResponse" => &[("", "header"), ("ID", "ID"), ("TTL", "TTL")],
        "LeaseTimeToLiveResponse" => &[("", "header"), ("id", "ID"), ("ttl", "TTL"), ("granted-ttl", "grantedTTL"), ("keys", "keys")],
        "LeaseLeasesResponse" => &[("", "header"), ("leases", "leases")],
        "LeaseStatus" => &[("id", "ID")],
        "WatchResponse" => &[
            ("Header", "header"), ("Events", "events"), ("CompactRevision", "compact_revision"),
            ("Canceled", "canceled"), ("Created", "created"), ("CancelReason", "cancel_reason"),
        ],
        _ => return None,
    })
}

fn members(message: &DynamicMessage, is_hex: bool) -> Vec<(String, String)> {
    let Some(shape) = shape(message.descriptor().name()) else {
        let present = message.fields().map(|(field, content)| {
            let member = (
                field.name().to_owned(),
                value(field.name(), content, is_hex),
            );
            match field.containing_oneof() {
                Some(_) => ("Response".to_owned(), object([member])),
                None => member,
            }
        });
        return present.collect();
    };
    let reshaped = shape.iter().flat_map(|&(name, field)| {
        match &*message
            .get_field_by_name(field)
            .expect("the message has the fields of its shape")
        {
            Value::Message(inner) if name.is_empty() => members(inner, is_hex),
            content => vec![(name.to_owned(), value(field, content, is_hex))],
        }
    });
    reshaped.collect()
}

fn value(field: &str, content: &Value, is_hex: bool) -> String {
    match content {
        Value::U64(id) if is_hex && field != "raft_term" => format!("\"{id:x}\""),
        Value::String(text) => string(text),
        Value::Bytes(bytes) => format!("\"{}\"", BASE64_STANDARD.encode(bytes)),
        Value::Message(message) => object(members(message, is_hex)),
        Value::List(items) if items.is_empty() && field == "leases" => "[]".to_owned(),
        Value::List(items) => array(items.iter().map(|item| value(field, item, is_hex))),
        scalar => scalar.to_string(),
    }
}
