//! `copy-v2`: copies the tree of the v2 API from one cluster to another, with the time that is left to each key.
//!
//! A Kontiki sends its exact tree. Any other source is read through the v2 API, which hides some keys and replaces bytes
//! that are not UTF-8. If that may make the copy differ, the command fails before its first write.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use kontiki_client::{Client, ClientError, Code, Request as _, now};
use kontiki_engine::base::Instant;
use kontiki_engine::keyspace::v2::Item;
use kontiki_etcd::api::pb::kontiki::{ShardsRequest, V2TreeRequest, V2TreeResponse};
use percent_encoding::percent_encode;
use serde::Deserialize;

use super::mirror::DestinationFlags;
use crate::changes::v2::{ESCAPED, hidden_paths, target};
use crate::connect::flags::Flags;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print_line;

#[derive(Args)]
pub(crate) struct CopyV2 {
    /// Endpoint of the other cluster, which runs with --enable-v2
    destination: String,
    /// Key or directory to copy; may be repeated
    #[arg(long, default_value = "/")]
    path: Vec<String>,
    /// Do not look for names that begin with "_"; from an etcd, only those with their own --path are copied
    #[arg(long)]
    without_hidden: bool,
    /// Copy keys and values with U+FFFD, although that may stand for other bytes at the source
    #[arg(long)]
    accept_replaced_bytes: bool,
    #[command(flatten)]
    flags: DestinationFlags,
}

const HIDDEN_REMEDY: &str = "To copy what listings show, give each name that begins with \"_\" its own --path, and add --without-hidden";

#[derive(Deserialize)]
struct Listing {
    node: Node,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Node {
    key: String,
    value: String,
    dir: bool,
    expiration: Option<String>,
    /// Absent or negative after the deadline.
    ttl: i64,
    modified_index: u64,
    nodes: Vec<Node>,
}

/// Keys and directories by their paths, so each directory comes before its content.
type Entries = BTreeMap<Vec<u8>, Entry>;

struct Entry {
    /// `None` for a directory.
    value: Option<Vec<u8>>,
    modified_index: u64,
    /// Seconds that were left at `read_at`.
    ttl: Option<i64>,
    read_at: Instant,
}

impl CopyV2 {
    pub(super) fn run(self, flags: &Flags) -> Outcome {
        let source = flags.client()?;
        let destination = self.flags.client(&self.destination, flags.clone())?;
        // An etcd lacks the call, and a user other than root may not make it.
        let tree = download(&source);
        let mut entries = Entries::new();
        for path in &self.path {
            let root = format!("/{}", path.trim_start_matches('/'));
            let root = root.trim_end_matches('/');
            let node = read(&source, root.as_bytes(), tree.is_err())?.ok_or_else(|| {
                Failure::error(format!("{} has no v2 key {path:?}", source.endpoint()))
            })?;
            match &tree {
                Ok(tree) => add_items(&source, tree, root, &mut entries)?,
                Err(error) if !self.without_hidden && node.dir && !is_etcd(&source) => {
                    return Err(Failure::error(format!(
                        "cannot read the exact tree of the source: {error}. Nothing was copied. Try again, with a --user \
                         that has the role root. {HIDDEN_REMEDY}"
                    )));
                }
                Err(_) => self.add_listing(&source, node, &mut entries)?,
            }
        }
        // The root always exists.
        entries.remove(&b""[..]);
        let count = write(&destination, &entries)?;
        print_line(format!("copied {count} keys and directories"))
    }

    /// Adds a listing, and the hidden keys below it.
    fn add_listing(&self, source: &Client, root: Node, entries: &mut Entries) -> Outcome {
        let (path, may_hide) = (root.key.clone(), root.dir && !self.without_hidden);
        self.add_node(root, now(), entries)?;
        if !may_hide {
            return Ok(());
        }
        let hidden = hidden_paths(source, &path).map_err(|error| no_response(source, &error))?;
        let hidden = hidden.ok_or_else(|| {
            Failure::error(format!(
                "cannot find all keys below \"{path}/\": the source lists no name that begins with \"_\", and its history \
                 may lack some. Nothing was copied. {HIDDEN_REMEDY}"
            ))
        })?;
        for path in hidden {
            if path.contains(char::REPLACEMENT_CHARACTER) {
                return Err(Failure::error(format!(
                    "cannot read the hidden key {path:?}, because the v2 API replaces bytes that are not UTF-8. Nothing was \
                     copied. {HIDDEN_REMEDY}"
                )));
            }
            if let Some(node) = read(source, path.as_bytes(), true)? {
                self.add_node(node, now(), entries)?;
            }
        }
        Ok(())
    }

    fn add_node(&self, node: Node, read_at: Instant, entries: &mut Entries) -> Outcome {
        self.check_exact(&node.key, &node.value)?;
        let entry = Entry {
            ttl: node.ttl(),
            value: (!node.dir).then(|| node.value.into_bytes()),
            modified_index: node.modified_index,
            read_at,
        };
        entries.insert(node.key.into_bytes(), entry);
        let mut children = node.nodes.into_iter();
        children.try_for_each(|child| self.add_node(child, read_at, entries))
    }

    fn check_exact(&self, key: &str, value: &str) -> Outcome {
        let is_exact = |text: &str| !text.contains(char::REPLACEMENT_CHARACTER);
        if self.accept_replaced_bytes || is_exact(key) && is_exact(value) {
            return Ok(());
        }
        Err(Failure::error(format!(
            "the copy of {key:?} may differ, because the v2 API replaces bytes that are not UTF-8. Nothing was copied. Add \
             --accept-replaced-bytes, and let the application write such keys again"
        )))
    }
}

impl Node {
    fn ttl(&self) -> Option<i64> {
        self.expiration.as_ref().map(|_| self.ttl)
    }
}

/// Returns a client that makes one attempt, because the endpoint may serve no gRPC at all.
fn without_retries(source: &Client) -> Client {
    let mut client = source.fork();
    (client.settings.retries, client.is_patient) = (false, false);
    client
}

/// Returns whether the source is known to be an etcd. The history of a Kontiki shows no hidden keys.
fn is_etcd(source: &Client) -> bool {
    let shards = without_retries(source).call(&ShardsRequest {});
    shards.is_err_and(|error| error.cause().has_code(Code::Unimplemented))
}

/// Returns the whole tree of a Kontiki.
fn download(source: &Client) -> Outcome<Vec<Item>> {
    let mut client = without_retries(source);
    client.stream(V2TreeRequest::PATH, &[])?;
    client.send(&V2TreeRequest::default(), true)?;
    let mut items = Vec::new();
    while let Some(response) = client.receive::<V2TreeResponse>(client.deadline())? {
        for row in response.rows {
            items.push(Item::from_row(&row).ok_or(ClientError::Nonsense)?);
        }
    }
    Ok(items)
}

fn add_items(source: &Client, tree: &[Item], root: &str, entries: &mut Entries) -> Outcome {
    for item in tree {
        let below = item.path.strip_prefix(root.as_bytes());
        if !matches!(below, Some([] | [b'/', ..])) {
            continue;
        }
        // A deadline refers to the source's clock, so only the source knows the time that is left.
        let ttl = match item.deadline {
            Some(_) => read(source, &item.path, false)?.map_or(Some(0), |node| node.ttl()),
            None => None,
        };
        let entry = Entry {
            value: item.value.as_deref().map(<[u8]>::to_vec),
            modified_index: item.modified,
            ttl,
            read_at: now(),
        };
        entries.insert(item.path.to_vec(), entry);
    }
    Ok(())
}

/// Returns `None` if the key does not exist.
fn read(source: &Client, path: &[u8], is_recursive: bool) -> Outcome<Option<Node>> {
    /// Error codes for a missing key, and for a path that leads through a file.
    const MISSING: [u64; 2] = [100, 104];
    let url = format!("{}/?recursive={is_recursive}&quorum=true", target(path));
    let (status, body) = request(source, "GET", &url, "")?;
    if let (200, Ok(listing)) = (status, serde_json::from_str::<Listing>(&body)) {
        return Ok(Some(listing.node));
    }
    let error = serde_json::from_str::<serde_json::Value>(&body).unwrap_or_default();
    match error["errorCode"].as_u64() {
        Some(code) if MISSING.contains(&code) => Ok(None),
        _ => Err(failure(source, "read", path, status, &body)),
    }
}

/// Writes the entries that have not expired, and returns their number.
fn write(destination: &Client, entries: &Entries) -> Outcome<usize> {
    let indexes = entries.values().map(|entry| entry.modified_index);
    let (index, mut expired) = (indexes.max().unwrap_or(0), BTreeSet::new());
    for (path, entry) in entries {
        let passed = now().since(entry.read_at).as_secs().cast_signed();
        let ttl = entry.ttl.map(|ttl| ttl.saturating_sub(passed));
        let parent = &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
        if ttl.is_some_and(|ttl| ttl <= 0) || expired.contains(parent) {
            expired.insert(&path[..]);
            continue;
        }
        let is_directory = entry.value.is_none();
        let form = format!(
            "dir={is_directory}&value={}&ttl={}&kontikiMinIndex={index}",
            percent_encode(entry.value.as_deref().unwrap_or_default(), ESCAPED),
            ttl.map(|ttl| ttl.to_string()).unwrap_or_default(),
        );
        let put = |form: &str| request(destination, "PUT", &target(path), form);
        let (status, body) = match put(&form)? {
            // The directory exists already.
            (403, _) if is_directory => put(&(form + "&prevExist=true"))?,
            response => response,
        };
        if !matches!(status, 200 | 201) {
            return Err(failure(destination, "write", path, status, &body));
        }
    }
    Ok(entries.len() - expired.len())
}

fn failure(client: &Client, verb: &str, path: &[u8], status: u16, body: &str) -> Failure {
    let reason = match status {
        404 if !body.starts_with('{') => {
            "the v2 API is off: start the member with --enable-v2".to_owned()
        }
        _ => format!("status {status}, {}", kontiki_client::shown(body.trim())),
    };
    let path = String::from_utf8_lossy(if path.is_empty() { b"/" } else { path });
    Failure::error(format!(
        "cannot {verb} {path:?} at {}: {reason}",
        client.endpoint()
    ))
}

fn request(client: &Client, verb: &str, path: &str, form: &str) -> Outcome<(u16, String)> {
    let response = client.form(verb, path, form);
    response.map_err(|error| no_response(client, &error))
}

fn no_response(client: &Client, error: &ClientError) -> Failure {
    Failure::error(format!("no response from {}: {error}", client.endpoint()))
}
