//! Client connections of a member: the first core accepts them, and any core may serve them.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use kontiki_engine::base::CoreId;
use kontiki_runtime::io::client_stream::{ClientStream, Duplex};
use kontiki_runtime::io::executor::{Queue, spawn_for_clients, spawn_local};
use kontiki_runtime::io::mailbox::{Receiver, Sender};
use kontiki_runtime::io::net::Accepted;
use kontiki_runtime::tls::{Tls, common_name, has_certificate};
use kontiki_serve::rpc::{self, Client, Edge, Moving};

use super::ClientListener;
use super::tls::Handshakes;

/// Connections on their way to one core. Further ones stay where they are.
pub(super) const ARRIVALS_MAX: usize = 1_024;

/// A connection on its way to another core, as the function that serves it there.
pub(super) type Arrival = Box<dyn FnOnce(Rc<Clients>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// The client connections of one core.
pub(super) struct Clients {
    pub(super) edge: Rc<Edge>,
    /// Mailboxes of all cores, by id.
    pub(super) cores: Vec<Sender<Arrival>>,
    pub(super) handshakes: Handshakes,
}

impl Clients {
    /// Accepts clients on a socket, until the future is dropped.
    pub(super) async fn accept(self: Rc<Self>, listener: ClientListener) {
        let ClientListener {
            socket,
            tls,
            has_both_schemes,
            offer,
            names_users,
        } = listener;
        let catch_up = rpc::catch_up(Rc::clone(&self.edge));
        spawn_local(Queue::Connections, catch_up).detach();
        let welcome = |accepted: Accepted| {
            let client = Client {
                offer,
                address: Some(accepted.peer_addr()),
                is_on_loopback: accepted.is_on_loopback(),
                ..Client::default()
            };
            let tls = tls.clone();
            let serve = async move |own: Rc<Clients>| {
                let speaks_tls = match has_both_schemes {
                    true => rpc::speaks_tls(&accepted, &own.edge).await,
                    false => Some(tls.is_some()),
                };
                if let Some(speaks_tls) = speaks_tls {
                    let tls = tls.filter(|_| speaks_tls);
                    own.welcome(accepted, tls, client, names_users).await;
                }
            };
            let arrival: Arrival = Box::new(move |own| Box::pin(serve(own)));
            self.pass(self.edge.core_for_new_connection(), arrival);
        };
        socket.serve(welcome).await;
    }

    /// Serves the connections that other cores pass on.
    pub(super) async fn take_arrivals(self: Rc<Self>, mut arrivals: Receiver<Arrival>) {
        while let Some(arrival) = arrivals.receive().await {
            self.pass(None, arrival);
        }
    }

    /// Has a core serve a connection: this one, if there is no other or that has no room.
    fn pass(self: &Rc<Self>, to: Option<CoreId>, arrival: Arrival) {
        let staying = match to.map(|to| &self.cores[to.0 as usize]) {
            Some(core) => core.send(arrival).err().map(|back| back.into_batch()),
            None => Some(arrival),
        };
        if let Some(arrival) = staying {
            spawn_for_clients(arrival(Rc::clone(self))).detach();
        }
    }

    async fn welcome(
        self: Rc<Self>,
        accepted: Accepted,
        tls: Option<Arc<Tls>>,
        mut client: Client,
        names_users: bool,
    ) {
        let edge = Rc::clone(&self.edge);
        let Some(tls) = tls else {
            let stream = ClientStream::from(accepted);
            return self.pass_on(rpc::serve_connection(stream, edge, client).await);
        };
        // Boxed, so that its memory is freed when the handshake ends.
        let handshake = Box::pin(self.handshakes.accept(&tls, accepted, &edge));
        if let Some(stream) = handshake.await {
            client.has_tls = true;
            client.has_certificate = has_certificate(stream.get_ref().1);
            client.common_name = common_name(stream.get_ref().1).filter(|_| names_users);
            self.pass_on(rpc::serve_connection(stream, edge, client).await);
        }
    }

    fn pass_on<S: Duplex + Send + 'static>(self: &Rc<Self>, moving: Option<Moving<S>>) {
        let Some(moving) = moving else { return };
        let to = moving.destination();
        let resume = async move |own: Rc<Clients>| {
            let moving = moving.resume(Rc::clone(&own.edge)).await;
            own.pass_on(moving);
        };
        self.pass(Some(to), Box::new(move |own| Box::pin(resume(own))));
    }
}
