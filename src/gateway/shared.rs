//! State that the tasks of the gateway's core share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use kontiki_client::now;
use kontiki_engine::base::Instant;
use kontiki_runtime::io::doorbell::Doorbell;
use kontiki_runtime::io::random::random_u64;
use slab::Slab;

use super::Settings;
use super::limits::BUFFER_BYTES;
use super::probe::{Advertised, Prober};
use super::roster::{Activity, Roster, State};

pub(super) struct Gateway {
    pub(super) settings: Arc<Settings>,
    pub(super) roster: RefCell<Roster>,
    /// Has the same addresses as the roster.
    pub(super) upstreams: RefCell<BTreeMap<SocketAddr, Rc<Upstream>>>,
    /// Connections that have no member yet. A ring makes them check the roster.
    pub(super) held: Connections,
    pub(super) connection_count: Cell<usize>,
    pub(super) rejected_count: Cell<u64>,
    /// Buffer of all reads.
    pub(super) buffer: RefCell<Vec<u8>>,
}

impl Gateway {
    pub(super) fn new(settings: Settings) -> Gateway {
        let roster = Roster::new(
            settings.timing(),
            settings.endpoints.len(),
            settings.cluster,
            now(),
        );
        Gateway {
            settings: Arc::new(settings),
            roster: RefCell::new(roster),
            upstreams: RefCell::default(),
            held: Connections::default(),
            connection_count: Cell::new(0),
            rejected_count: Cell::new(0),
            buffer: RefCell::new(Vec::with_capacity(BUFFER_BYTES)),
        }
    }

    /// Returns the member for a new connection. Members take turns: the member with the fewest connections may be
    /// failing their handshakes.
    pub(super) fn choose(&self) -> Option<Rc<Upstream>> {
        let upstreams = self.upstreams.borrow();
        let load = |address| (upstreams[&address].chosen.get(), upstreams[&address].rank);
        let address = self.roster.borrow().choose(load)?;
        Some(Rc::clone(&upstreams[&address]))
    }
}

/// One address of a member, with its probes and connections.
pub(super) struct Upstream {
    pub(super) address: SocketAddr,
    pub(super) prober: Prober,
    /// A ring resets them.
    pub(super) connections: Connections,
    /// Time of the last response, to a probe or to a client.
    pub(super) heard: Cell<Instant>,
    /// Time at which it last got a connection.
    pub(super) chosen: Cell<Instant>,
    pub(super) reset_count: Cell<u64>,
    /// Last list of members that it has sent, until the directory takes it.
    pub(super) advertised: Cell<Option<Advertised>>,
    /// Last state in the log.
    pub(super) logged: Cell<Option<State>>,
    /// Error of the last probe. Empty after a response.
    pub(super) error: RefCell<String>,
    /// Random, so that the gateways of many hosts choose different members.
    rank: u64,
}

impl Upstream {
    pub(super) fn new(address: SocketAddr, prober: Prober) -> Upstream {
        Upstream {
            address,
            prober,
            connections: Connections::default(),
            heard: Cell::default(),
            chosen: Cell::default(),
            reset_count: Cell::new(0),
            advertised: Cell::new(None),
            logged: Cell::new(None),
            error: RefCell::default(),
            rank: random_u64().unwrap_or(0),
        }
    }
}

/// Set of connections that are woken together.
#[derive(Clone, Default)]
pub(super) struct Connections(Rc<RefCell<Slab<Rc<Link>>>>);

/// State that a connection shares with the supervisor.
#[derive(Default)]
pub(super) struct Link {
    pub(super) bell: Doorbell,
    pub(super) activity: RefCell<Activity>,
}

/// Place of a connection in a set, until it is dropped.
pub(super) struct Entry {
    pub(super) link: Rc<Link>,
    set: Connections,
    key: usize,
}

impl Connections {
    pub(super) fn enter(&self) -> Entry {
        let link = Rc::default();
        let key = self.0.borrow_mut().insert(Rc::clone(&link));
        Entry {
            link,
            set: self.clone(),
            key,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.borrow().len()
    }

    pub(super) fn ring(&self) {
        self.ring_if(|_| true);
    }

    /// Returns the number of connections that it has woken.
    pub(super) fn ring_if(&self, is_due: impl Fn(Activity) -> bool) -> usize {
        let (links, mut count) = (self.0.borrow(), 0);
        for (_, link) in links.iter().take(links.len()) {
            if is_due(*link.activity.borrow()) {
                link.bell.ring();
                count += 1;
            }
        }
        count
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.set.0.borrow_mut().remove(self.key);
    }
}
