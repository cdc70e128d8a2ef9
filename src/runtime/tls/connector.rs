//! TLS of a member as a client of another cluster. Its files are read once, and never on a core.

use std::io;
use std::sync::Arc;

use futures_lite::io::{AsyncRead, AsyncWrite};
use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use kontiki_host::tls::certificate::Certificate;
use kontiki_host::tls::files::{certificates, file_error};
use kontiki_host::tls::{ClientFiles, TlsError, for_host};
use rustls::{ClientConfig, ClientConnection};

use super::handshake;
use crate::io::pool::Pool;

static HANDSHAKES: Pool = Pool::new("connects");

/// Client of HTTP/2 with at most one certificate.
#[derive(Debug)]
pub struct Connector {
    config: Arc<ClientConfig>,
    common_name: Option<String>,
}

impl Connector {
    /// Reads the files.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn load(files: &ClientFiles) -> Result<Connector, TlsError> {
        let mut common_name = None;
        if let Some((cert, _)) = &files.own {
            let leaf = Certificate::parse(&certificates(cert)?[0]);
            common_name = leaf.map_err(|error| file_error(cert, &error))?.common_name;
        }
        Ok(Connector {
            config: files.load(b"h2")?,
            common_name,
        })
    }

    #[must_use]
    pub fn has_certificate(&self) -> bool {
        self.config.client_auth_cert_resolver.has_certs()
    }

    #[must_use]
    pub fn common_name(&self) -> Option<&str> {
        self.common_name.as_deref()
    }

    /// Does the handshake with a server, whose certificate must be for `host`.
    ///
    /// # Errors
    /// The server does not speak TLS, or is not the right one.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        mut stream: S,
    ) -> io::Result<TlsStream<S>> {
        let (config, name) = for_host(&self.config, host)?;
        let new =
            ClientConnection::new(Arc::clone(&config), name.clone()).map_err(io::Error::other)?;
        let done = handshake::complete(new, &mut stream, &HANDSHAKES).await?;
        TlsConnector::from(config)
            .connect_with(name, stream, |new| *new = done)
            .await
    }
}
