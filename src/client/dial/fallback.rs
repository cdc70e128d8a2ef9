//! Lookup by the C library, with queries of our own if it fails or is slow.
//!
//! The C library knows all sources of names, so it goes first. But it skips the remaining search domains and name servers
//! after some failures, misreads some settings that Go accepts, and waits for a response over TCP without a time limit.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::thread::Builder;
use std::time::Duration;

use super::dns::look_up_addresses;
use super::hosts::{ask_system, timed_out};
use super::resolv_conf::ResolvConf;

const SOURCES_FILE: &str = "/etc/nsswitch.conf";
/// Time in which only the C library asks.
const HEAD_START: Duration = Duration::from_secs(1);
/// Limit of the C library's lookups in progress, since some never end. Further lookups use only our own queries.
const SYSTEM_LOOKUPS_MAX: usize = 256;

static SYSTEM_LOOKUPS: AtomicUsize = AtomicUsize::new(0);

enum Outcome {
    Found(Vec<SocketAddr>),
    SystemFailed(io::Error),
    QueriesFailed,
}

/// Returns the addresses that are found first. An error is that of the C library, or a timeout.
pub(crate) fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if !uses_dns(&std::fs::read_to_string(SOURCES_FILE).unwrap_or_default()) {
        return ask_system(host, port);
    }
    let (sender, outcomes) = channel();
    let mut failure = None;
    if SYSTEM_LOOKUPS.load(Ordering::Relaxed) < SYSTEM_LOOKUPS_MAX {
        let (host, sender) = (host.to_owned(), sender.clone());
        Builder::new().spawn(move || {
            SYSTEM_LOOKUPS.fetch_add(1, Ordering::Relaxed);
            let result = ask_system(&host, port);
            SYSTEM_LOOKUPS.fetch_sub(1, Ordering::Relaxed);
            // The caller may have returned.
            let _sent = sender.send(result.map_or_else(Outcome::SystemFailed, Outcome::Found));
        })?;
        match outcomes.recv_timeout(HEAD_START) {
            Ok(Outcome::Found(addresses)) => return Ok(addresses),
            Ok(Outcome::SystemFailed(error)) => failure = Some(error),
            _ => {}
        }
    }
    let (conf, name) = (ResolvConf::read(), host.to_owned());
    let grace = conf.timeout;
    Builder::new().spawn(move || {
        let found = look_up_addresses(&conf, &name).into_iter();
        let addresses = Vec::from_iter(found.map(|address| SocketAddr::new(address, port)));
        let _sent = sender.send(match addresses.is_empty() {
            true => Outcome::QueriesFailed,
            false => Outcome::Found(addresses),
        });
    })?;
    // Our own queries always end. After that, the C library gets one more timeout.
    let mut wait_max = Duration::MAX;
    while let Ok(outcome) = outcomes.recv_timeout(wait_max) {
        match outcome {
            Outcome::Found(addresses) => return Ok(addresses),
            Outcome::SystemFailed(error) => failure = Some(error),
            Outcome::QueriesFailed => wait_max = grace,
        }
    }
    Err(failure.unwrap_or_else(|| timed_out(host)))
}

/// Returns false if the text of `nsswitch.conf` leaves DNS out of the sources of hosts.
fn uses_dns(sources: &str) -> bool {
    let mut lines = sources.lines().filter_map(|line| line.split('#').next());
    let hosts = lines.find_map(|line| line.trim_start().strip_prefix("hosts:"));
    hosts.is_none_or(|hosts| hosts.split_whitespace().any(|source| source == "dns"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: no query is sent if the operator has turned DNS off.
    #[test]
    fn follows_the_sources_of_hosts() {
        assert!(uses_dns("") && uses_dns("passwd: files\nhosts:\tfiles [UNAVAIL=return] dns"));
        assert!(!uses_dns("# hosts: dns\nhosts: files mdns4 # dns"));
    }
}
