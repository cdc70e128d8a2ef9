//! Connection of the trials to one member, with TLS and a token if the cluster needs them.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use kontiki_harness::client::{CallError, Client, framed};
use kontiki_host::tls::for_host;
use prost::Message;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::wire::{Access, Endpoint};

/// Member as its clients know it.
#[derive(Clone, Debug)]
pub(super) struct Probed {
    pub(super) name: String,
    pub(super) endpoint: Endpoint,
    pub(super) address: SocketAddr,
    pub(super) access: Access,
}

impl Probed {
    /// Returns a member without TLS and passwords.
    pub(super) fn plain(name: &str, address: SocketAddr) -> Probed {
        Probed {
            name: name.to_owned(),
            endpoint: address.into(),
            address,
            access: Access::default(),
        }
    }

    pub(super) async fn connect(&self) -> io::Result<Client> {
        let Some(config) = self
            .access
            .tls
            .clone()
            .filter(|_| self.endpoint.is_secure())
        else {
            return Client::connect(self.address).await;
        };
        let (config, name) = for_host(&config, self.endpoint.host())?;
        let socket = TcpStream::connect(self.address).await?;
        socket.set_nodelay(true)?;
        let stream = TlsConnector::from(config).connect(name, socket).await?;
        Client::over(stream, self.address, "https").await
    }

    pub(super) async fn send(
        &self,
        client: &Client,
        path: &'static str,
        request: &impl Message,
    ) -> Result<Bytes, CallError> {
        let mut head = client.prepare(path);
        if let Some(token) = self.access.token().and_then(|token| token.parse().ok()) {
            head.headers_mut().insert("token", token);
        }
        client.send(head, framed(request)).await
    }
}
