//! The addresses to probe: those of the listed endpoints, and those of further members that the cluster advertises.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::rc::Rc;

use kontiki_engine::base::url::Url;
use kontiki_runtime::io::dns::resolve;
use kontiki_runtime::io::executor::{Queue, Task, sleep, spawn_local};

use super::limits::{ADDRESSES_MAX, REFRESH_INTERVAL, SLOW_INTERVAL};
use super::roster::{Origin, State};
use super::shared::Gateway;

type Addresses = Rc<RefCell<Vec<SocketAddr>>>;

#[derive(Default)]
pub(super) struct Directory {
    learned: Vec<Url>,
    /// Last addresses of each URL, with the task that refreshes them.
    lookups: BTreeMap<Url, (Addresses, Task<()>)>,
}

impl Directory {
    /// Returns the addresses that are known by now.
    pub(super) fn addresses<'a>(
        &'a mut self,
        gateway: &'a Gateway,
    ) -> BTreeMap<SocketAddr, (Origin, &'a Url)> {
        self.learn(gateway);
        let (listed, listen) = (&gateway.settings.endpoints, gateway.settings.listen);
        self.lookups
            .retain(|url, _| listed.contains(url) || self.learned.contains(url));
        let learned = self.learned.iter().map(|url| (Origin::Learned, url));
        let mut all = BTreeMap::new();
        for (origin, url) in (0..).map(Origin::Listed).zip(listed).chain(learned) {
            let (addresses, _) = self.lookups.entry(url.clone()).or_insert_with(|| {
                let addresses = Addresses::default();
                let task = look_up(url.clone(), listen, Rc::clone(&addresses));
                (addresses, spawn_local(Queue::Background, task))
            });
            for address in addresses.borrow().iter().take(ADDRESSES_MAX - all.len()) {
                all.entry(*address).or_insert((origin, url));
            }
        }
        all
    }

    /// Takes the lists of members that serve. Any other list may be outdated, or of another cluster.
    fn learn(&mut self, gateway: &Gateway) {
        let (roster, upstreams) = (gateway.roster.borrow(), gateway.upstreams.borrow());
        let serving = || {
            roster
                .members()
                .iter()
                .filter(|(_, member)| member.state == State::Serving)
        };
        let is_listed = |id| {
            serving().any(|(_, member)| {
                matches!(member.origin, Origin::Listed(_))
                    && member.response.is_some_and(|own| own.member == id)
            })
        };
        for (address, _) in serving() {
            if let Some(mut list) = upstreams[address].advertised.take() {
                // Another host's loopback address would lead to a server on this host.
                list.retain(|(id, url)| {
                    !is_listed(*id) && (address.ip().is_loopback() || !is_local(url))
                });
                self.learned = list
                    .into_iter()
                    .map(|(_, url)| url)
                    .take(ADDRESSES_MAX)
                    .collect();
            }
        }
    }
}

/// Returns whether a connection to `address` would arrive at a listener of this host.
pub(super) fn reaches(address: SocketAddr, listener: SocketAddr) -> bool {
    let (ip, own) = (address.ip().to_canonical(), listener.ip());
    address.port() == listener.port()
        && (ip == own
            || ip.is_unspecified() && own.is_loopback()
            || own.is_unspecified() && is_of_this_host(address))
}

/// Asks the routing table, and sends nothing. A bind would succeed for any address under `ip_nonlocal_bind`.
fn is_of_this_host(address: SocketAddr) -> bool {
    let source = || {
        let socket = UdpSocket::bind(if address.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        })?;
        socket.connect(address)?;
        socket.local_addr()
    };
    source().is_ok_and(|source| source.ip() == address.ip() || source.ip().is_loopback())
}

fn is_local(url: &Url) -> bool {
    let ip = url.host().parse::<IpAddr>();
    url.host().eq_ignore_ascii_case("localhost")
        || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

/// Keeps the addresses of a URL current. While lookups fail, the last addresses stay.
async fn look_up(url: Url, listen: SocketAddr, addresses: Addresses) {
    let mut has_failed = false;
    loop {
        match resolve(url.host(), url.port()).await {
            Ok(mut found) => {
                found.retain(|address| !reaches(*address, listen));
                addresses.replace(found);
                has_failed = false;
            }
            Err(_) if has_failed => {}
            Err(error) => {
                has_failed = true;
                tracing::warn!(endpoint = %url, %error, "cannot resolve the endpoint, trying again; check its name and the DNS");
            }
        }
        sleep(if has_failed {
            SLOW_INTERVAL
        } else {
            REFRESH_INTERVAL
        })
        .await;
    }
}
