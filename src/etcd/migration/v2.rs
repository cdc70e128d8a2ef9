//! Tells whether etcd's v2 tree is empty. The tree is not in the database, but in a Raft snapshot and the log after it.
//!
//! Follows only the names directly below the root. The log also has requests that failed, so a name counts as present
//! unless it has certainly been removed.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::snap;
use super::wal::{Entry, Log};

/// Directory of the clients' keys in etcd's v2 store. Its neighbours have members and users.
const KEYS: &str = "/1";

/// Top level of the v2 tree at an index. The default is the tree before the first entry.
#[derive(Default)]
pub struct V2Tree {
    pub index: u64,
    names: BTreeMap<String, Node>,
}

#[derive(Clone, Copy, Default)]
struct Node {
    may_be_directory: bool,
    /// Latest time at which it may expire, in nanoseconds since 1970.
    expiration: i64,
}

/// etcd's v2 request, without the value.
#[derive(PartialEq, Message)]
pub(super) struct Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(bytes = "vec", tag = "3")]
    path: Vec<u8>,
    #[prost(bool, tag = "5")]
    is_directory: bool,
    #[prost(bytes = "vec", tag = "6")]
    previous_value: Vec<u8>,
    #[prost(uint64, tag = "7")]
    previous_index: u64,
    /// Zero for none.
    #[prost(int64, tag = "9")]
    expiration: i64,
    #[prost(bool, tag = "12")]
    is_recursive: bool,
    /// Time up to which `SYNC` removes expired nodes.
    #[prost(int64, tag = "15")]
    time: i64,
}

impl Request {
    /// Returns the request of an entry, if that is one of the v2 API.
    pub(super) fn of(entry: &Entry) -> Option<Request> {
        let request = Request::decode(&entry.data[..]).ok()?;
        (entry.kind == 0 && !request.method.is_empty()).then_some(request)
    }
}

impl V2Tree {
    /// Parses a Raft snapshot. None if it is damaged.
    #[must_use]
    pub fn parse(file: Bytes) -> Option<V2Tree> {
        let (index, store) = snap::v2_store(file)?;
        let store: serde_json::Value = serde_json::from_slice(&store).ok()?;
        let children = store.pointer(&format!("/Root/Children{KEYS}/Children"));
        let children = children.and_then(|children| children.as_object());
        let names = children.into_iter().flatten().map(|(name, node)| {
            let time = node["ExpireTime"]
                .as_str()
                .and_then(|time| time.parse().ok());
            let time = time.and_then(|time: jiff::Timestamp| time.as_nanosecond().try_into().ok());
            let node = Node {
                may_be_directory: !node["Children"].is_null(),
                // Go's zero time, which stands for none, is out of range.
                expiration: time.unwrap_or(i64::MAX),
            };
            (name.clone(), node)
        });
        Some(V2Tree {
            index,
            names: names.collect(),
        })
    }

    /// Returns a path that may exist after the log, which was read since [`Self::index`].
    #[must_use]
    pub fn first_path_after(mut self, log: &Log) -> Option<String> {
        for (_, request) in &log.v2_requests {
            self.apply(request);
        }
        self.names.pop_first().map(|(name, _)| format!("/{name}"))
    }

    fn apply(&mut self, request: &Request) {
        if request.method == "SYNC" {
            return self.names.retain(|_, node| node.expiration > request.time);
        }
        let path = String::from_utf8_lossy(&request.path);
        let Some(path) = path.strip_prefix(KEYS) else {
            return;
        };
        let mut levels = path.split('/').skip(1);
        let name = levels.next().unwrap_or_default();
        let is_below = levels.next().is_some() || request.method == "POST";
        let has_condition = request.previous_index != 0 || !request.previous_value.is_empty();
        let is_file = self
            .names
            .get(name)
            .is_some_and(|node| !node.may_be_directory);
        match request.method.as_str() {
            "PUT" | "POST" => {
                let node = self.names.entry(name.to_owned()).or_default();
                node.may_be_directory |= is_below || request.is_directory;
                let expires = !is_below && request.expiration != 0;
                node.expiration = node.expiration.max(if expires {
                    request.expiration
                } else {
                    i64::MAX
                });
            }
            "DELETE" if !is_below && !has_condition && (is_file || request.is_recursive) => {
                self.names.remove(name);
            }
            _ => {}
        }
    }
}
