//! Path and parameters of a request for `/v2/keys`, checked in the order of etcd.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::limits::{V2_DEPTH_MAX, V2_PATH_BYTES_MAX};
use kontiki_engine::keyspace::v2::{Read, ReadKind, Verb, Write, is_valid_path};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

use super::{Code, Failure, text};

/// Parameters with a meaning. All others are ignored.
const NAMES: [&str; 15] = [
    "value",
    "ttl",
    "dir",
    "refresh",
    "prevExist",
    "prevValue",
    "prevIndex",
    "noValueOnSuccess",
    "recursive",
    "sorted",
    "quorum",
    "wait",
    "waitIndex",
    "stream",
    "kontikiMinIndex",
];
/// Bytes that are escaped in the path of a redirection.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'?')
    .add(b'\\');

/// Request for `/v2/keys`, as it has arrived.
#[derive(Clone, Copy, Debug)]
pub struct KeysRequest<'a> {
    /// `None` for GET and HEAD.
    pub verb: Option<Verb>,
    pub is_head: bool,
    /// Decoded path after `/v2/keys`.
    pub path: &'a [u8],
    pub query: &'a [u8],
    /// Body, if its type is that of a form.
    pub form: &'a [u8],
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysCall {
    Read { read: Read, is_stream: bool },
    Write { write: Write, omits_nodes: bool },
}

/// First value of each of the [`NAMES`].
#[derive(Default)]
struct Form([Option<Bytes>; NAMES.len()]);

impl Form {
    fn add(&mut self, encoded: &[u8]) -> Result<(), Failure> {
        for pair in encoded.split(|byte| *byte == b'&') {
            if pair.contains(&b';') {
                return Err(Code::FormInvalid.because("invalid semicolon separator in query"));
            }
            let mut sides = pair.splitn(2, |byte| *byte == b'=').map(unescape);
            let (name, value) = (sides.next().transpose()?, sides.next().transpose()?);
            let name = name.unwrap_or_default();
            if let Some(place) = NAMES.iter().position(|known| known.as_bytes() == name) {
                self.0[place].get_or_insert(value.unwrap_or_default().into());
            }
        }
        Ok(())
    }

    fn bytes(&self, name: &str) -> Option<&Bytes> {
        let place = NAMES.iter().position(|known| *known == name);
        self.0[place.expect("one of the names")].as_ref()
    }

    /// Returns a number; zero if it is absent.
    fn number(&self, name: &str, code: Code) -> Result<u64, Failure> {
        let parse = |digits: &Bytes| {
            let digits = str::from_utf8(digits).ok()?;
            digits.parse().ok().filter(|_| !digits.starts_with('+'))
        };
        let number = self.bytes(name).map_or(Some(0), parse);
        number.ok_or_else(|| code.because(&format!("invalid value for \"{name}\"")))
    }

    /// `quote` surrounds the name in the error.
    fn boolean(&self, name: &str, quote: &str) -> Result<Option<bool>, Failure> {
        match self.bytes(name).map(|value| &value[..]) {
            None => Ok(None),
            Some(b"1" | b"t" | b"T" | b"true" | b"True" | b"TRUE") => Ok(Some(true)),
            Some(b"0" | b"f" | b"F" | b"false" | b"False" | b"FALSE") => Ok(Some(false)),
            Some(_) => {
                Err(Code::FieldInvalid.because(&format!("invalid value for {quote}{name}{quote}")))
            }
        }
    }

    fn is_set(&self, name: &str) -> Result<bool, Failure> {
        Ok(self.boolean(name, "\"")? == Some(true))
    }
}

/// Checks a request. `wall` is the time since the Unix epoch.
pub fn keys_request(
    request: &KeysRequest<'_>,
    wall: Duration,
    size_bytes_max: u64,
) -> Result<KeysCall, Failure> {
    let mut form = Form::default();
    form.add(request.form)?;
    form.add(request.query)?;
    let previous_index = form.number("prevIndex", Code::IndexInvalid)?;
    let wait_index = form.number("waitIndex", Code::IndexInvalid)?;
    let is_recursive = form.is_set("recursive")?;
    // Listings are always sorted.
    form.is_set("sorted")?;
    let (waits, is_directory) = (form.is_set("wait")?, form.is_set("dir")?);
    let (is_quorum, is_stream) = (form.is_set("quorum")?, form.is_set("stream")?);
    if waits && (request.verb.is_some() || request.is_head) {
        return Err(Code::FieldInvalid.because(r#""wait" can only be used with GET requests"#));
    }
    let previous_value = form.bytes("prevValue").cloned();
    if previous_value.as_ref().is_some_and(Bytes::is_empty) {
        return Err(Code::PreviousValueEmpty.because(r#""prevValue" cannot be empty"#));
    }
    let omits_nodes = form.is_set("noValueOnSuccess")?;
    let ttl = form.bytes("ttl").filter(|ttl| !ttl.is_empty());
    let ttl = ttl
        .map(|_| form.number("ttl", Code::TtlInvalid))
        .transpose()?;
    let must_exist = form.boolean("prevExist", "")?;
    let is_refresh = form.boolean("refresh", "")? == Some(true);
    let value = form.bytes("value").cloned().unwrap_or_default();
    if is_refresh && !value.is_empty() {
        return Err(Code::RefreshHasValue.because("A value was provided on a refresh"));
    }
    if is_refresh && ttl.is_none() {
        return Err(Code::RefreshLacksTtl.because("No TTL value set"));
    }
    let path = Bytes::copy_from_slice(request.path.strip_suffix(b"/").unwrap_or(request.path));
    let Some(verb) = request.verb else {
        let kind = match (is_quorum, waits) {
            (true, _) => ReadKind::Quorum,
            (false, true) => ReadKind::BeginWait((wait_index > 0).then_some(wait_index)),
            (false, false) => ReadKind::Local,
        };
        let read = Read {
            path,
            is_recursive,
            kind,
        };
        return match is_valid_path(&read.path) {
            true => Ok(KeysCall::Read { read, is_stream }),
            false => Err(above_limits()),
        };
    };
    let size_bytes = value.len() + previous_value.as_ref().map_or(0, Bytes::len);
    if size_bytes as u64 > size_bytes_max {
        let cause = format!("kontiki: the values exceed --max-request-bytes ({size_bytes_max})");
        return Err(Code::FieldInvalid.because(&cause));
    }
    let deadline = |ttl| wall.saturating_add(Duration::from_secs(ttl)).as_nanos();
    let write = Write {
        verb,
        path,
        value,
        deadline: ttl.map(|ttl| u64::try_from(deadline(ttl)).unwrap_or(u64::MAX)),
        is_directory,
        is_recursive,
        is_refresh: is_refresh && verb == Verb::Put,
        must_exist,
        previous_value,
        previous_index: (previous_index > 0).then_some(previous_index),
        index_min: form.number("kontikiMinIndex", Code::IndexInvalid)?,
    };
    let omits_nodes = omits_nodes && verb != Verb::Delete;
    match write.is_valid() {
        true => Ok(KeysCall::Write { write, omits_nodes }),
        false => Err(above_limits()),
    }
}

fn above_limits() -> Failure {
    Code::FieldInvalid.because(&format!(
        "kontiki: a key has at most {V2_PATH_BYTES_MAX} bytes and {V2_DEPTH_MAX} levels, and an index at most 62 bits"
    ))
}

/// Decodes the path of a URL. If it has empty names or dots, the error is the clean path to redirect to.
pub fn decode_path(encoded: &str) -> Result<Vec<u8>, String> {
    let path: Vec<u8> = percent_decode(encoded.as_bytes()).collect();
    let mut clean = Vec::with_capacity(path.len());
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => clean.truncate(clean.iter().rposition(|byte| *byte == b'/').unwrap_or(0)),
            _ => clean.extend(b"/".iter().chain(name)),
        }
    }
    if clean.is_empty() || path.ends_with(b"/") {
        clean.push(b'/');
    }
    match clean == path {
        true => Ok(path),
        false => Err(percent_encode(&clean, ESCAPED).to_string()),
    }
}

/// Returns whether a body of this type is a form.
pub fn is_form(content_type: &str) -> bool {
    media_type(content_type).eq_ignore_ascii_case("application/x-www-form-urlencoded")
}

pub(super) fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

/// Decodes a name or a value. A stray percent sign is an error, as in Go.
fn unescape(encoded: &[u8]) -> Result<Vec<u8>, Failure> {
    let escapes = (0..encoded.len()).filter(|at| encoded[*at] == b'%');
    let mut escapes = escapes.map(|at| &encoded[at..encoded.len().min(at + 3)]);
    let is_valid =
        |escape: &[u8]| escape.len() == 3 && escape[1..].iter().all(u8::is_ascii_hexdigit);
    if let Some(invalid) = escapes.find(|escape| !is_valid(escape)) {
        return Err(Code::FormInvalid.because(&format!("invalid URL escape {:?}", text(invalid))));
    }
    let blank = |byte: &u8| if *byte == b'+' { b' ' } else { *byte };
    Ok(percent_decode(&encoded.iter().map(blank).collect::<Vec<_>>()).collect())
}
