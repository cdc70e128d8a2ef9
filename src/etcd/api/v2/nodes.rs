//! Events and listings as JSON, with the fields in etcd's order.

use std::fmt::Write as _;
use std::iter::Peekable;
use std::time::Duration;

use kontiki_engine::base::limits::V2_PIECE_BYTES;
use kontiki_engine::keyspace::v2::{Action, Event, Item, Node, Scope, Walk};
use serde_json::Value;

use super::text;

/// Returns the HTTP status of the response to a write.
pub fn write_status(event: &Event) -> u16 {
    if event.previous.is_none() { 201 } else { 200 }
}

/// Returns an event as one line. `wall` is the time since the Unix epoch.
pub fn event_line(event: &Event, omits_nodes: bool, wall: Duration) -> String {
    let action = match event.change.action {
        Action::Set => "set",
        Action::Create => "create",
        Action::Update => "update",
        Action::CompareAndSwap => "compareAndSwap",
        Action::Delete => "delete",
        Action::CompareAndDelete => "compareAndDelete",
        Action::Expire => "expire",
    };
    let mut line = format!(r#"{{"action":"{action}""#);
    let nodes = [
        (
            "node",
            Some(&event.change.item),
            !event.change.action.is_removal(),
        ),
        ("prevNode", event.previous.as_ref(), true),
    ];
    for (name, item, has_value) in nodes {
        if let Some(item) = item.filter(|_| !omits_nodes) {
            line += &format!(r#","{name}":"#);
            open(item, has_value, wall, &mut line);
            close(item, &mut line);
        }
    }
    line + "}\n"
}

/// Response to a GET, in pieces of about [`V2_PIECE_BYTES`].
pub struct Listing {
    walk: Peekable<Walk>,
    /// Directories with an open `nodes` array.
    open: Vec<Item>,
    wall: Duration,
}

impl Listing {
    pub fn new(node: Node, is_recursive: bool, wall: Duration) -> Listing {
        let scope = if is_recursive {
            Scope::Visible
        } else {
            Scope::Children
        };
        Listing {
            walk: node.walk(scope).peekable(),
            open: Vec::new(),
            wall,
        }
    }

    pub fn is_done(&mut self) -> bool {
        self.walk.peek().is_none()
    }
}

impl Iterator for Listing {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let mut piece = String::new();
        while (piece.len() as u64) < V2_PIECE_BYTES
            && let Some((depth, item)) = self.walk.next()
        {
            if depth == 0 {
                piece += r#"{"action":"get","node":"#;
            }
            open(&item, true, self.wall, &mut piece);
            let next_depth = self.walk.peek().map_or(0, |(depth, _)| *depth);
            if next_depth > depth {
                piece += r#","nodes":["#;
                self.open.push(item);
                continue;
            }
            close(&item, &mut piece);
            for directory in self.open.drain(next_depth..).rev() {
                piece.push(']');
                close(&directory, &mut piece);
            }
            piece += if next_depth == 0 { "}\n" } else { "," };
        }
        // The memory of clients counts its length.
        piece.shrink_to_fit();
        (!piece.is_empty()).then_some(piece)
    }
}

/// Writes the fields before `nodes`.
fn open(item: &Item, has_value: bool, wall: Duration, json: &mut String) {
    if item.path.is_empty() {
        return json.push_str(r#"{"dir":true"#);
    }
    let _ = write!(json, r#"{{"key":{}"#, Value::from(text(&item.path)));
    match &item.value {
        Some(value) if has_value => drop(write!(json, r#","value":{}"#, Value::from(text(value)))),
        Some(_) => {}
        None => json.push_str(r#","dir":true"#),
    }
    if let Some(deadline) = item.deadline {
        let time = jiff::Timestamp::from_nanosecond(deadline.into()).unwrap_or_default();
        let _ = write!(json, r#","expiration":"{time}""#);
        let left = Duration::from_nanos(deadline).saturating_sub(wall);
        if !left.is_zero() {
            let _ = write!(
                json,
                r#","ttl":{}"#,
                left.as_nanos().div_ceil(1_000_000_000)
            );
        }
    }
}

/// Writes the fields after `nodes`.
fn close(item: &Item, json: &mut String) {
    if !item.path.is_empty() {
        let (modified, created) = (item.modified, item.created);
        let _ = write!(
            json,
            r#","modifiedIndex":{modified},"createdIndex":{created}"#
        );
    }
    json.push('}');
}
