//! Choice of the key exchange: ML-KEM if both sides have it, and otherwise the curve that the client prefers.
//!
//! rustls alone ranks P-384 above X25519 and P-256. Few clients send a key for it, so most of those without ML-KEM would
//! need a second round trip and slower arithmetic, which they do not with etcd.

use std::sync::Arc;

use rustls::NamedGroup::{self, X25519, secp256r1, secp384r1};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::kx_group;
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::server::Acceptor;

use super::TlsError;

/// Key exchanges in the order of Go. As a client, this side sends keys for the first two.
pub(super) static GROUPS: [&dyn SupportedKxGroup; 4] = [
    kx_group::X25519MLKEM768,
    kx_group::X25519,
    kx_group::SECP256R1,
    kx_group::SECP384R1,
];

/// Configurations of one port, which differ only in their key exchanges.
#[derive(Debug)]
pub(super) struct ServerConfigs {
    all: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl ServerConfigs {
    pub(super) fn new(
        provider: &CryptoProvider,
        configure: impl Fn(CryptoProvider) -> Result<ServerConfig, TlsError>,
    ) -> Result<ServerConfigs, TlsError> {
        let mut reduced = provider.clone();
        reduced.kx_groups.retain(|group| group.name() != secp384r1);
        Ok(ServerConfigs {
            all: Arc::new(configure(provider.clone())?),
            without_p384: Arc::new(configure(reduced)?),
        })
    }

    /// Returns the configuration for a client's first bytes. If they are no whole hello, it has all key exchanges.
    pub(super) fn choose(&self, received: &[u8]) -> Arc<ServerConfig> {
        Arc::clone(match preferred_curve(received) {
            Some(X25519 | secp256r1) => &self.without_p384,
            _ => &self.all,
        })
    }
}

fn preferred_curve(mut received: &[u8]) -> Option<NamedGroup> {
    let mut acceptor = Acceptor::default();
    acceptor.read_tls(&mut received).ok()?;
    let accepted = acceptor.accept().ok()??;
    let mut offered = accepted.client_hello().named_groups()?.iter().copied();
    offered.find(|group| [X25519, secp256r1, secp384r1].contains(group))
}
