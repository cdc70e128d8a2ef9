//! `copy-v2`: copies the tree of the v2 API from one cluster to another, with the time that is left to each key.

use clap::Args;
use kontiki_client::{Client, now};
use kontiki_engine::base::Instant;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::mirror::DestinationFlags;
use crate::connect::flags::Flags;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print_line;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

#[derive(Args)]
pub(crate) struct CopyV2 {
    /// Endpoint of the other cluster, which runs with --enable-v2
    destination: String,
    /// Key or directory to copy; repeat it for each name that begins with "_", because etcd lists none of them
    #[arg(long, default_value = "/")]
    path: Vec<String>,
    #[command(flatten)]
    flags: DestinationFlags,
}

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

struct Copy {
    destination: Client,
    /// Time after the listing.
    listed_at: Instant,
    /// Highest index in the listing.
    index: u64,
    count: usize,
}

impl CopyV2 {
    pub(super) fn run(self, flags: &Flags) -> Outcome {
        let source = flags.client()?;
        let mut copy = Copy {
            destination: self.flags.client(&self.destination, flags.clone())?,
            listed_at: now(),
            index: 0,
            count: 0,
        };
        for path in &self.path {
            let path = format!("/{}", path.trim_start_matches('/'));
            let (status, body) = request(
                &source,
                "GET",
                &(target(&path) + "?recursive=true&quorum=true"),
                "",
            )?;
            let listing = serde_json::from_str::<Listing>(&body)
                .ok()
                .filter(|_| status == 200);
            let root = listing
                .ok_or_else(|| failure(&source, "read", &path, status, &body))?
                .node;
            (copy.listed_at, copy.index) = (now(), root.highest_index());
            copy.add(&root)?;
        }
        print_line(format!("copied {} keys and directories", copy.count))
    }
}

impl Node {
    fn highest_index(&self) -> u64 {
        let below = self.nodes.iter().map(Node::highest_index);
        below.fold(self.modified_index, u64::max)
    }
}

impl Copy {
    fn add(&mut self, node: &Node) -> Outcome {
        let passed = now().since(self.listed_at).as_secs().cast_signed();
        let ttl = node
            .expiration
            .as_ref()
            .map(|_| node.ttl.saturating_sub(passed));
        if ttl.is_some_and(|ttl| ttl <= 0) {
            return Ok(());
        }
        if !node.key.is_empty() {
            self.put(node, ttl)?;
        }
        node.nodes.iter().try_for_each(|child| self.add(child))
    }

    fn put(&mut self, node: &Node, ttl: Option<i64>) -> Outcome {
        if [&node.key, &node.value]
            .iter()
            .any(|text| text.contains(char::REPLACEMENT_CHARACTER))
        {
            eprintln!(
                "Warning: the copy of {:?} may differ: the v2 API replaces bytes that are not UTF-8",
                node.key
            );
        }
        let form = format!(
            "dir={}&value={}&ttl={}&kontikiMinIndex={}",
            node.dir,
            utf8_percent_encode(&node.value, ESCAPED),
            ttl.map(|ttl| ttl.to_string()).unwrap_or_default(),
            self.index,
        );
        let put = |form: &str| request(&self.destination, "PUT", &target(&node.key), form);
        let (status, body) = match put(&form)? {
            // The directory exists already.
            (403, _) if node.dir => put(&(form + "&prevExist=true"))?,
            response => response,
        };
        if !matches!(status, 200 | 201) {
            return Err(failure(
                &self.destination,
                "write",
                &node.key,
                status,
                &body,
            ));
        }
        self.count += 1;
        Ok(())
    }
}

fn target(path: &str) -> String {
    format!("/v2/keys{}", utf8_percent_encode(path, ESCAPED))
}

fn failure(client: &Client, verb: &str, path: &str, status: u16, body: &str) -> Failure {
    let reason = match status {
        404 if !body.starts_with('{') => {
            "the v2 API is off: start the member with --enable-v2".to_owned()
        }
        _ => format!("status {status}, {}", kontiki_client::shown(body.trim())),
    };
    Failure::error(format!(
        "cannot {verb} {path:?} at {}: {reason}",
        client.endpoint()
    ))
}

fn request(client: &Client, verb: &str, path: &str, form: &str) -> Outcome<(u16, String)> {
    let failed = |error| Failure::error(format!("no response from {}: {error}", client.endpoint()));
    client.form(verb, path, form).map_err(failed)
}
