//! Lists in flags. Scripts and templates leave empty items, repeated items and empty values in them, and etcd
//! starts with these.

use std::collections::BTreeSet;

use super::flags::Flag;
use super::given::Given;
use super::report::Report;
use super::sources::no_effect;

/// Flags with a list of URLs.
const URL_LISTS: [&str; 8] = [
    "advertise-client-urls",
    "discovery-endpoints",
    "initial-advertise-peer-urls",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "listen-peer-urls",
    "migrate-from",
];

/// Returns the text to parse for a flag, if it is a list. An empty list of URLs means the default.
pub(super) fn tidy(flag: &Flag, text: &str, given: &Given, report: &mut Report) -> Option<String> {
    if flag.name == "auth-token"
        && let Some(options) = text.strip_prefix("simple,")
        && options.split(',').all(|option| option.contains('='))
    {
        let why = "as in etcd, simple tokens have no options; --auth-token-ttl sets their lifetime";
        report.notices.push(no_effect(given, why));
        return Some("simple".to_owned());
    }
    if flag.name == "initial-cluster" {
        return Some(tidy_list(text));
    }
    if !URL_LISTS.contains(&flag.name) {
        return None;
    }
    let text = if text.is_empty() { flag.default } else { text };
    let mut seen = BTreeSet::new();
    Some(keep_items(text, |url| seen.insert(url)))
}

/// Removes the empty items of a list with commas.
#[must_use]
pub fn tidy_list(text: &str) -> String {
    keep_items(text, |_| true)
}

/// A list of only empty items stays as it is, and so is rejected: an empty `--initial-cluster` would start a cluster of one.
fn keep_items<'a>(text: &'a str, mut keeps: impl FnMut(&'a str) -> bool) -> String {
    let items = text.split(',').map(str::trim);
    let items: Vec<_> = items
        .filter(|item| !item.is_empty() && keeps(item))
        .collect();
    if items.is_empty() {
        return text.to_owned();
    }
    items.join(",")
}
