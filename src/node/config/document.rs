//! The bytes of a configuration file as a tree, by the rules of the library that etcd reads it with.
//!
//! Keeps each scalar as typed, because `0100` is a number for one option and a name for another. Keeps equal keys,
//! too: the last one counts, and the caller tells it.

use std::borrow::Cow;
use std::fmt;

use kontiki_host::text::decode;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{
    DuplicateKeyPolicy, Error, MessageFormatter as _, NonFiniteFloatPolicy, Options, Spanned,
    UserMessageFormatter,
};

/// Lists and mappings inside each other; an option needs three.
const DEPTH_MAX: usize = 16;
/// Advice for phrases of the parser.
const ADVICE: &[(&str, &str)] = &[
    (
        "mapping values are not allowed",
        "a value with \": \" in it needs quotes, and each key up to here needs a plain space after its colon",
    ),
    ("tab", "indent with spaces, not with tabs"),
    ("quoted scalar", "a quote before it is not closed"),
    (
        "expected string scalar",
        "write one value, with commas between its items",
    ),
    ("expected sequence start", "write a list, such as [a, b]"),
    ("invalid u16", "write a whole number up to 65535"),
];
/// Characters of a line that are shown in a message.
const SHOWN_CHARACTERS_MAX: usize = 80;

/// Value in a configuration file.
#[derive(Debug)]
pub(super) struct Node {
    /// Line of its first character, counted from one.
    pub(super) line: u64,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    /// Nothing, `~` or `null`.
    Null,
    Scalar(String),
    List(Vec<Node>),
    /// In the file's order.
    Map(Vec<(String, Node)>),
}

/// Reads `bytes`, or says what is wrong with them.
pub(super) fn parse(bytes: &[u8]) -> Result<Node, String> {
    let text = decode(bytes).map_err(|error| error.to_string())?;
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_depth: DEPTH_MAX },
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        with_snippet: false,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
    };
    let empty = Node {
        line: 1,
        content: Content::Null,
    };
    Ok(only_document(&text, options)?.map_or(empty, |raw| Node::new(raw, &text)))
}

/// Reads another YAML file of an operator, in the encodings of a configuration file.
///
/// # Errors
/// The fault and its line, for the operator.
pub fn read_yaml<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = decode(bytes).map_err(|error| error.to_string())?;
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_depth: DEPTH_MAX },
        with_snippet: false,
        // Templates often quote numbers.
        coerce_quoted_scalars: true,
    };
    let document = only_document(&text, options)?.ok_or("the file is empty")?;
    Ok(document.value)
}

/// Returns the document that has content. Templates leave empty ones, as after a last `---`.
fn only_document<T: DeserializeOwned>(
    text: &str,
    options: Options,
) -> Result<Option<Spanned<T>>, String> {
    let mut documents: Vec<Spanned<T>> = serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| described(&error, text))?;
    match documents.get(1) {
        Some(second) => Err(located(
            "a second document begins here: remove it",
            second.referenced.line(),
            text,
        )),
        None => Ok(documents.pop()),
    }
}

/// `error` for an operator, with the line of `source`.
fn described(error: &Error, source: &str) -> String {
    let mut message = match error {
        Error::NullIntoString { .. } => {
            Cow::from("the value is missing: add it, or remove the key. An empty text is \"\"")
        }
        error => UserMessageFormatter.format_message(error),
    };
    if let Some((_, advice)) = ADVICE.iter().find(|(phrase, _)| message.contains(phrase)) {
        message = format!("{message}: {advice}").into();
    }
    let number = error.location().map_or(0, |location| location.line());
    located(&message, number, source)
}

/// Returns `message` with the line `number` of `source`.
fn located(message: &str, number: u64, source: &str) -> String {
    let number = usize::try_from(number).unwrap_or_default();
    let reason = match source.lines().nth(number.wrapping_sub(1)) {
        Some(line) => {
            // The escapes show characters that are invisible.
            let shown = String::from_iter(line.trim_ascii().chars().take(SHOWN_CHARACTERS_MAX));
            format!("line {number}, {shown:?}: {message}")
        }
        None => message.to_owned(),
    };
    // Control characters could change the terminal of the operator.
    reason.replace(char::is_control, " ")
}

impl Node {
    /// `source` is the text that `raw` was read from.
    fn new(raw: Spanned<Raw>, source: &str) -> Node {
        let content = match raw.value {
            Raw::Null => Content::Null,
            Raw::Text(text) => Content::Scalar(text),
            Raw::Typed(fallback) => {
                let span = raw.defined.span();
                let typed = span
                    .byte_offset()
                    .zip(span.byte_len())
                    .and_then(|(start, size)| {
                        let start = usize::try_from(start).ok()?;
                        source.get(start..start + usize::try_from(size).ok()?)
                    });
                // After a tag such as `!!int` there may be quotes.
                let typed = typed.filter(|text| !text.starts_with(['"', '\'']));
                Content::Scalar(typed.map_or(fallback, |text| text.trim().to_owned()))
            }
            Raw::List(items) => {
                let items = items.into_iter();
                Content::List(items.map(|item| Node::new(item, source)).collect())
            }
            Raw::Map(entries) => {
                let entries = entries.into_iter();
                let node = |(key, value)| (key, Node::new(value, source));
                Content::Map(entries.map(node).collect())
            }
        };
        Node {
            line: raw.referenced.line(),
            content,
        }
    }
}

/// [`Content`] before the text of numbers and booleans is known.
enum Raw {
    Null,
    Text(String),
    /// Number or boolean, as the parser would write it.
    Typed(String),
    List(Vec<Spanned<Raw>>),
    Map(Vec<(String, Spanned<Raw>)>),
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Raw, D::Error> {
        deserializer.deserialize_any(RawVisitor)
    }
}

struct RawVisitor;

impl<'de> Visitor<'de> for RawVisitor {
    type Value = Raw;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value, a list or a mapping")
    }

    fn visit_unit<E>(self) -> Result<Raw, E> {
        Ok(Raw::Null)
    }

    fn visit_str<E>(self, text: &str) -> Result<Raw, E> {
        Ok(Raw::Text(text.to_owned()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Raw, E> {
        Ok(Raw::Typed(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Raw, E> {
        Ok(Raw::Typed(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Raw, E> {
        Ok(Raw::Typed(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Raw, E> {
        Ok(Raw::Typed(value.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Raw, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Raw::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Raw, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(Raw::Map(map))
    }
}
