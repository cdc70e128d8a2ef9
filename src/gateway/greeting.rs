//! Probes of a TLS port that need no certificate. They block their thread.
//!
//! Both end the connection before its handshake can fail, as a load balancer's check does. Members do not count that as
//! a rejected connection.

use std::io::{self, Read as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_client::{ClientError, time_left};
use kontiki_engine::base::Instant;
use kontiki_host::tls::{explain, for_host};
use kontiki_runtime::tls::has_host;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ClientConnection, SignatureScheme};

/// The server's half of a handshake.
pub(super) struct Greeting {
    certificate: CertificateDer<'static>,
    pub(super) wants_certificate: bool,
}

impl Greeting {
    pub(super) fn read(
        address: SocketAddr,
        host: &str,
        config: &ClientConfig,
        due: Instant,
    ) -> Result<Greeting, ClientError> {
        let (mut config, request) = (config.clone(), Arc::new(CertificateRequest::default()));
        config.client_auth_cert_resolver = Arc::<CertificateRequest>::clone(&request);
        let (config, name) = for_host(&Arc::new(config), host)?;
        let mut tls = ClientConnection::new(config, name).map_err(explain)?;
        let mut stream = TcpStream::connect_timeout(&address, time_left(due)?)?;
        let certificate = loop {
            if let Some([leaf, ..]) = tls.peer_certificates() {
                break leaf.clone();
            }
            stream.set_write_timeout(Some(time_left(due)?))?;
            while tls.wants_write() {
                tls.write_tls(&mut stream)?;
            }
            if read_with(&stream, due, |mut stream| tls.read_tls(&mut stream))? == 0 {
                return Err(ClientError::Closed);
            }
            tls.process_new_packets().map_err(explain)?;
        };
        close(&stream, due)?;
        Ok(Greeting {
            certificate,
            wants_certificate: request.0.load(Ordering::Relaxed),
        })
    }

    pub(super) fn is_valid_for(&self, host: &str) -> bool {
        has_host(&self.certificate, host)
    }
}

/// Opens a connection and ends it. The member's kernel accepts it, but only its process closes it.
pub(super) fn knock(address: SocketAddr, due: Instant) -> Result<(), ClientError> {
    close(&TcpStream::connect_timeout(&address, time_left(due)?)?, due)
}

/// Ends this side, and reads until the other side has ended. Unread bytes would cause a reset, which members log.
fn close(stream: &TcpStream, due: Instant) -> Result<(), ClientError> {
    stream.shutdown(Shutdown::Write)?;
    while read_with(stream, due, |mut stream| stream.read(&mut [0; 1_024]))? > 0 {}
    Ok(())
}

fn read_with(
    stream: &TcpStream,
    due: Instant,
    mut read: impl FnMut(&TcpStream) -> io::Result<usize>,
) -> Result<usize, ClientError> {
    loop {
        stream.set_read_timeout(Some(time_left(due)?))?;
        match read(stream) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            count => return Ok(count?),
        }
    }
}

/// Notes that the server has asked for a certificate.
#[derive(Debug, Default)]
struct CertificateRequest(AtomicBool);

impl ResolvesClientCert for CertificateRequest {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.store(true, Ordering::Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}
