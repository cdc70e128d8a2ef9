//! A connection of the relay to a member of the source.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};
use kontiki_client::{NEVER, ResponseFields, addresses, identity};
use kontiki_engine::base::Instant;
use kontiki_engine::base::url::Url;
use kontiki_etcd::api::method::Method;
use kontiki_http2::{Connection, Event, Head, Settings};
use kontiki_runtime::io::background::run_background;
use kontiki_runtime::io::client_stream::Duplex;
use kontiki_runtime::io::executor::timeout;
use kontiki_runtime::io::net::TcpStream;
use kontiki_runtime::tls::Connector;

use super::call::Call;
use super::route::{self, Certificate};
use super::{MigrationSource, probe};
use crate::calls::connections::Admission;
use crate::calls::edge::Edge;
use crate::limits::{EDGE_OUTPUT_BYTES_MAX, EDGE_STREAM_TURN_BYTES};
use crate::wire::grpc::{self, Token};
use crate::wire::{Liveness, Wire, time};

/// Bytes of one response that may wait for the client.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// Time for TCP to connect to one address.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);
/// Time for each step at one URL: the lookup unless no other URL is left, TCP and TLS, and the cluster id.
const DIAL_TIME_MAX: Duration = Duration::from_secs(3);
/// Silence of the source before a ping, and time for the response. By default, etcd allows one ping in 5 seconds.
const PINGS: (Duration, Duration) = (Duration::from_secs(6), Duration::from_secs(4));

pub(super) struct Link {
    pub(super) connection: Connection<ResponseFields>,
    /// Place of its URL among those of the source.
    pub(super) place: usize,
    is_retired: bool,
    wire: Wire<Box<dyn Socket>>,
    url: Url,
    certificate: Certificate,
    liveness: Liveness,
    /// Counts the file descriptor among those of clients, so that the log never lacks one.
    _admission: Admission,
}

trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

impl Duplex for Box<dyn Socket> {}

impl Link {
    /// Connects to a URL of the source, for a client with this verified name. Fails unless it reaches `cluster`.
    ///
    /// Each client has its own connection. So that none waits for a name server or a silent address, the address that
    /// worked last is tried before the lookup.
    pub(super) async fn dial(
        edge: Rc<Edge>,
        source: Arc<MigrationSource>,
        place: usize,
        cluster: u64,
        name: Option<Arc<str>>,
        is_last_url: bool,
    ) -> io::Result<Link> {
        let dial = |addresses| Link::dial_any(&edge, &source, place, addresses, cluster, &name);
        let url = source.url(place);
        let due = || {
            if is_last_url {
                NEVER
            } else {
                edge.clock.now() + DIAL_TIME_MAX
            }
        };
        let Some(old) = addresses::known(url) else {
            return dial(look_up(url.clone(), due()).await?).await;
        };
        let error = match dial(old.clone()).await {
            Ok(link) => return Ok(link),
            Err(error) => error,
        };
        addresses::forget(url);
        let mut new = look_up(url.clone(), due()).await?;
        new.retain(|address| !old.contains(address));
        match new.is_empty() {
            true => Err(error),
            false => dial(new).await,
        }
    }

    /// Uses the first of the addresses that accepts, and remembers it if it belongs to `cluster`.
    async fn dial_any(
        edge: &Rc<Edge>,
        source: &MigrationSource,
        place: usize,
        addresses: Vec<SocketAddr>,
        cluster: u64,
        name: &Option<Arc<str>>,
    ) -> io::Result<Link> {
        let admission = edge.reserve(None);
        let admission =
            admission.ok_or_else(|| io::Error::other("this member has too many connections"))?;
        let with_certificate = source.connectors.iter().filter(|tls| tls.has_certificate());
        let names: Vec<_> = with_certificate.map(Connector::common_name).collect();
        let certificate = route::certificate(&names, name.as_deref());
        let url = source.url(place).clone();
        let tls = url
            .is_secure()
            .then(|| &source.connectors[certificate.place]);
        let (address, socket) = timeout(DIAL_TIME_MAX, connect(&url, addresses, tls))
            .await
            .map_err(io::Error::other)??;
        let now = edge.clock.now();
        let settings = Settings {
            stream_window_bytes: STREAM_WINDOW_BYTES,
            connection_window_bytes: CONNECTION_WINDOW_BYTES,
            ..Settings::default()
        };
        let mut link = Link {
            connection: Connection::client(settings, time(now)),
            place,
            is_retired: false,
            wire: Wire::new(socket, &edge.budget, url.is_secure()),
            url,
            certificate,
            liveness: Liveness::heard_at(now),
            _admission: admission,
        };
        let found = timeout(DIAL_TIME_MAX, probe::cluster_id(&mut link, edge)).await;
        identity::check(found.map_err(io::Error::other)??, cluster)?;
        addresses::remember(source.url(place), address);
        Ok(link)
    }

    /// Makes new calls use another link.
    pub(super) fn retire(&mut self) {
        self.is_retired = true;
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired || self.connection.farewell().is_some()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.connection.stream_count() > 0
    }

    /// Opens a stream. Returns it, and whether its call got a token that is never valid.
    pub(super) fn open(&mut self, call: &Call, token: u32) -> Option<(u32, bool)> {
        route::with_fields(call, &self.url, self.certificate, |fields, is_masked| {
            let head = Head {
                fields,
                number: None,
            };
            Some((self.connection.open(&head, false, token.into())?, is_masked))
        })
    }

    /// Opens a stream to the source for a call of this member. Returns `None` until the source speaks HTTP/2.
    pub(super) fn open_own(&mut self, method: Method) -> Option<u32> {
        let head = Head {
            fields: &route::own_fields(method, &self.url),
            number: None,
        };
        let is_ready = self.connection.is_ready();
        is_ready.then(|| self.connection.open(&head, false, 0))?
    }

    /// Opens a stream for a read of this member, with a client's token or with none. `id` is that of the client's call.
    pub(super) fn open_read(&mut self, token: Option<&Token>, id: u32) -> Option<u32> {
        let mut fields = route::own_fields(Method::Range, &self.url);
        fields.extend(token.map(|token| grpc::field("token", &*token.text, false)));
        let head = Head {
            fields: &fields,
            number: None,
        };
        self.connection.open(&head, false, id.into())
    }

    /// Returns the bytes of a request that a stream may send now.
    pub(super) fn room(&self) -> usize {
        let in_wire = self.wire.unsent_bytes();
        let room = EDGE_OUTPUT_BYTES_MAX.saturating_sub(in_wire + self.connection.unsent_bytes());
        room.min(EDGE_STREAM_TURN_BYTES)
    }

    /// Sends and receives, and calls `take` with the token, the stream and the event. Returns whether bytes have moved.
    pub(super) fn exchange(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        may_read: bool,
        mut take: impl FnMut(u32, u32, Event<'_, ResponseFields>),
    ) -> io::Result<bool> {
        let (connection, wire) = (&mut self.connection, &mut self.wire);
        let before = (wire.read_total, wire.sent_total);
        wire.begin_turn();
        if may_read && wire.poll_more(cx)? == Poll::Ready(false) {
            return Err(io::Error::other("the server has closed the connection"));
        }
        wire.read_with(|input| {
            while let Some(event) = connection
                .poll(input, time(now))
                .map_err(io::Error::other)?
            {
                let (Event::Head { stream, token, .. }
                | Event::Data { stream, token, .. }
                | Event::Trailers { stream, token, .. }
                | Event::Reset { stream, token, .. }) = event;
                take(token as u32, stream, event);
            }
            io::Result::Ok(())
        })?;
        if !may_read || wire.read_total != before.0 {
            self.liveness = Liveness::heard_at(now);
        }
        // etcd allows no pings without a stream.
        if connection.stream_count() > 0 && !self.liveness.check(now, PINGS, || connection.ping()) {
            return Err(io::Error::other("timed out waiting for the server"));
        }
        wire.append(connection.output());
        let _is_blocked = wire.poll_send(cx)?.is_pending();
        // The limits of `room` and of the read buffer bound this wire, so it is only counted.
        wire.end_turn();
        Ok((wire.read_total, wire.sent_total) != before)
    }
}

async fn look_up(url: Url, due: Instant) -> io::Result<Vec<SocketAddr>> {
    run_background("resolver", move || addresses::look_up(&url, due)).await?
}

async fn connect(
    url: &Url,
    addresses: Vec<SocketAddr>,
    tls: Option<&Connector>,
) -> io::Result<(SocketAddr, Box<dyn Socket>)> {
    let mut failure = io::ErrorKind::NotFound.into();
    for address in addresses {
        match (
            timeout(CONNECT_TIME_MAX, TcpStream::connect(address)).await,
            tls,
        ) {
            (Ok(Ok(stream)), Some(tls)) => {
                return Ok((address, Box::new(tls.connect(url.host(), stream).await?)));
            }
            (Ok(Ok(stream)), None) => return Ok((address, Box::new(stream))),
            (Ok(Err(error)), _) => failure = error,
            (Err(elapsed), _) => failure = io::Error::other(elapsed),
        }
    }
    Err(failure)
}
