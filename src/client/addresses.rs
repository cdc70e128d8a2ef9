//! Addresses of the names that the clients of this process connect to. A client reuses an address until it fails.
//!
//! All callers share one lookup of a name. It goes on after their deadlines, and the next caller gets its result. Peers,
//! certificate checks and the gateway must not use this module: a pod's old address may still accept connections.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::url::{Url, socket_file};

use crate::{ClientError, now};
use kontiki_host::dial::hosts;

/// Limit of remembered names. Only a process that outlives many members reaches it.
const NAMES_MAX: usize = 1_024;
/// Time for which a failed lookup answers for its name, so that all of its callers get the error.
const FAILURE_TIME: Duration = Duration::from_millis(100);

type Name = (String, u16);

enum State {
    Pending,
    Found(Vec<SocketAddr>),
    Failed { error: io::Error, at: Instant },
}

static NAMES: Mutex<BTreeMap<Name, State>> = Mutex::new(BTreeMap::new());
static LOOKUP_ENDED: Condvar = Condvar::new();

/// Returns the addresses of a URL that need no lookup. A Unix socket has none. Does not block.
#[must_use]
pub fn known(url: &Url) -> Option<Vec<SocketAddr>> {
    if socket_file(url.as_str()).is_some() {
        return Some(Vec::new());
    }
    if let Ok(address) = url.host().parse::<IpAddr>() {
        return Some(vec![SocketAddr::new(address, url.port())]);
    }
    match names().get(&name(url))? {
        State::Found(addresses) => Some(addresses.clone()),
        _ => None,
    }
}

/// Returns the known addresses of a URL, or waits for its lookup.
pub fn look_up(url: &Url, due: Instant) -> io::Result<Vec<SocketAddr>> {
    if let Some(addresses) = known(url) {
        return Ok(addresses);
    }
    let (name, begun) = (name(url), now());
    let mut names = names();
    loop {
        match names.get(&name) {
            Some(State::Found(addresses)) => return Ok(addresses.clone()),
            Some(State::Failed { error, at }) if *at + FAILURE_TIME > begun => {
                return Err(io::Error::new(error.kind(), error.to_string()));
            }
            Some(State::Pending) => {}
            _ => {
                spawn_lookup(name.clone())?;
                if names.len() >= NAMES_MAX {
                    names.retain(|_, state| matches!(state, State::Pending));
                }
                names.insert(name.clone(), State::Pending);
            }
        }
        let wait_max = due.since(now());
        if wait_max.is_zero() {
            return Err(hosts::timed_out(url.host()));
        }
        let woken = LOOKUP_ENDED.wait_timeout(names, wait_max);
        names = woken.unwrap_or_else(PoisonError::into_inner).0;
    }
}

/// Makes further connections to a URL use only this address.
pub fn remember(url: &Url, address: SocketAddr) {
    if let Some(state) = names().get_mut(&name(url)) {
        *state = State::Found(vec![address]);
    }
}

/// Makes the next connection to a URL look its name up.
pub fn forget(url: &Url) {
    let (name, mut names) = (name(url), names());
    if let Some(State::Found(_)) = names.get(&name) {
        names.remove(&name);
    }
}

/// Opens a connection to the known addresses of a URL. If that fails, tries the other addresses of a new lookup.
///
/// `open` also returns the address that has accepted.
pub(crate) fn connect<T>(
    url: &Url,
    due: Instant,
    open: impl Fn(&[SocketAddr]) -> Result<(T, Option<SocketAddr>), ClientError>,
) -> Result<T, ClientError> {
    let attempt = |addresses: &[SocketAddr]| {
        let (opened, address) = open(addresses).inspect_err(|_| forget(url))?;
        address.into_iter().for_each(|one| remember(url, one));
        Ok(opened)
    };
    let Some(old) = known(url) else {
        return attempt(&look_up(url, due)?);
    };
    attempt(&old).or_else(|error| {
        let mut new = look_up(url, due).unwrap_or_default();
        new.retain(|address| !old.contains(address));
        match new.is_empty() {
            true => Err(error),
            false => attempt(&new),
        }
    })
}

/// A lookup outlasts the deadlines of its callers, so it has a thread of its own.
fn spawn_lookup(name: Name) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("resolver".into());
    let spawned = thread.spawn(move || {
        let result = hosts::look_up(&name.0, name.1);
        if let Some(state @ State::Pending) = names().get_mut(&name) {
            *state = result.map_or_else(|error| State::Failed { error, at: now() }, State::Found);
        }
        LOOKUP_ENDED.notify_all();
    });
    spawned.map(drop)
}

fn name(url: &Url) -> Name {
    (url.host().to_owned(), url.port())
}

fn names() -> MutexGuard<'static, BTreeMap<Name, State>> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}
