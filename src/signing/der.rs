//! Splits and joins elements of DER, without interpreting their contents.

use x509_parser::asn1_rs::{Any, FromDer, Length, ToDer};

pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const SEQUENCE: u8 = 0x30;
/// Tag of the explicit field `[0]`. Further fields follow it.
pub const FIELD: u8 = 0xa0;

/// Returns the content of an element, if it has this tag and nothing follows it.
#[must_use]
pub fn content(tag: u8, element: &[u8]) -> Option<&[u8]> {
    let (rest, any) = Any::from_der(element).ok()?;
    (rest.is_empty() && element[0] == tag).then_some(any.data)
}

/// Returns the elements of a sequence, each with its header.
#[must_use]
pub fn split(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = content(SEQUENCE, sequence)?;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let size = rest.len() - Any::from_der(rest).ok()?.0.len();
        elements.push(rest.split_off(..size)?);
    }
    Some(elements)
}

/// Returns the element with this tag whose content is all `parts`.
#[must_use]
pub fn join(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = Length::Definite(content.len()).to_der_vec();
    [vec![tag], length.expect("a vector grows"), content].concat()
}
