//! One call of the gateway over a WebSocket: each message of the client is a request, and each response a text message.

use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::{or, yield_now};
use kontiki_etcd::api::json;
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status;
use kontiki_runtime::io::client_stream::Duplex;

use super::exchange::Exchange;
use super::socket::{End, Socket};
use super::{find_method, next_text, requests};
use crate::budget::Share;
use crate::budget::fairness::Groups;
use crate::calls::connections::{Admission, Client};
use crate::calls::edge::Edge;
use crate::limits::EDGE_HTTP1_IDLE_MS_MAX;
use crate::wire::Wire;

/// Time for the last messages of a call during a shutdown.
const STOP_WAIT_MAX: Duration = Duration::from_secs(1);

/// Call that the upgrade of a connection has named.
pub(crate) struct WebSocketCall {
    pub(crate) client: Client,
    pub(crate) path: String,
    pub(crate) token: Option<String>,
    pub(crate) needs_leader: bool,
}

impl WebSocketCall {
    /// Serves the call until one side ends it. The caller closes the wire.
    pub(crate) async fn serve<IO: Duplex>(
        mut self,
        edge: &Rc<Edge>,
        admission: &Admission,
        wire: &mut Wire<IO>,
    ) {
        let groups = Groups::of(self.client.address, None);
        let held = edge.budget.hold(Share::Calls).of(groups);
        let mut socket = Socket::new(edge, wire, held);
        let served = async {
            if let Err(End::Error(status)) = self.relay(edge, &mut socket).await {
                let shape = find_method(&self.path).map_or(Shape::Unary, Method::shape);
                // The connection ends either way.
                let _sent = socket.send(json::error(&status, shape).as_bytes()).await;
            }
            socket.close().await;
        };
        // A shutdown ends a stream by itself, but not a wait for the client.
        let stopped = async {
            poll_fn(|cx| match admission.is_stopping(cx) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            })
            .await;
            edge.clock.sleep(STOP_WAIT_MAX).await;
        };
        or(served, stopped).await;
    }

    async fn relay<IO: Duplex>(
        &mut self,
        edge: &Rc<Edge>,
        socket: &mut Socket<'_, IO>,
    ) -> Result<(), End> {
        let method = find_method(&self.path)?;
        let mut exchange = Exchange::open(
            edge,
            method,
            self.client.clone(),
            self.token.take().as_deref(),
            self.needs_leader,
            true,
        )
        .map(Box::new)
        .ok_or(status::TOO_MANY_REQUESTS)?;
        let takes_many = method.shape() == Shape::BothStreams;
        if !takes_many {
            let late = async {
                let idle = Duration::from_millis(EDGE_HTTP1_IDLE_MS_MAX);
                edge.clock.sleep(idle).await;
                Err(status::NO_MESSAGE.into())
            };
            let (text, _held) = or(socket.receive(), late).await?;
            exchange.send(requests(edge, method, text).await?, true);
        }
        loop {
            // Back-pressure: the next request waits in the socket until the call has taken the last one.
            let is_reading = exchange.has_sent_all();
            let received = async {
                if !is_reading {
                    pending::<()>().await;
                }
                socket.receive().await.map(Some)
            };
            let advanced = async { Ok(exchange.advance().await.map(|()| None)?) };
            if let Some((text, _held)) = or(received, advanced).await?
                && takes_many
            {
                exchange.send(requests(edge, method, text).await?, false);
            }
            if exchange.has_response() {
                match next_text(&mut exchange).await? {
                    Some(line) => socket.send(&line).await?,
                    None => return Ok(()),
                }
            }
            yield_now().await;
        }
    }
}
