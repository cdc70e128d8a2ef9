//! From the files of certificates, keys and CAs to the configurations of rustls.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, Ticketer, kx_group};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier, version};

use super::identity::Identity;
use super::trust::Trust;
use super::verifier::{Clients, Servers};
use super::{Sides, TlsError, TlsSettings, TlsVersion};

/// Ciphers by the names of Go.
pub(super) const CIPHERS: [(&str, rustls::CipherSuite); 8] = {
    use rustls::CipherSuite as Suite;
    [
        (
            "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
            Suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        ),
        (
            "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
            Suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        ),
        (
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
            Suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        ),
        (
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
            Suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        ),
        (
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            Suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        ),
        (
            "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
            Suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        ),
        (
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
            Suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        ),
        (
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
            Suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        ),
    ]
};

/// Files of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// CAs of servers. `None`: those of the system.
    pub ca_file: Option<PathBuf>,
    /// Revoked certificates of servers.
    pub crl_file: Option<PathBuf>,
    /// Certificate and key of the client.
    pub own: Option<(PathBuf, PathBuf)>,
    /// Whether every server is accepted, so that TLS only encrypts.
    pub trusts_all: bool,
}

impl ClientFiles {
    /// Reads the files. `protocol` is the one to ask servers for.
    pub fn load(&self, protocol: &[u8]) -> Result<Arc<ClientConfig>, TlsError> {
        let provider = Arc::new(default_provider());
        let ca_file = self.ca_file.as_deref().filter(|_| !self.trusts_all);
        let trust = trust(ca_file, !self.trusts_all, self.crl_file.as_deref())?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has ciphers for all versions");
        let own = self
            .own
            .as_ref()
            .map(|(cert, key)| Identity::load(cert, key));
        let mut config = client(builder, trust, own.transpose()?.as_ref());
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Arc::new(config))
    }
}

/// Reads the CAs and revocation lists of a port, and configures both of its sides.
pub(super) fn load(
    settings: &TlsSettings,
    provider: &Arc<CryptoProvider>,
    identities: Arc<[Identity; 2]>,
) -> Result<Sides, TlsError> {
    let versions: Vec<_> = [
        (TlsVersion::Tls12, &version::TLS12),
        (TlsVersion::Tls13, &version::TLS13),
    ]
    .into_iter()
    .filter(|(version, _)| (settings.version_min..=settings.version_max).contains(version))
    .map(|(_, version)| version)
    .collect();
    let ca_file = settings.trusted_ca_file.as_deref();
    let trust = trust(
        ca_file,
        settings.trusts_system,
        settings.crl_file.as_deref(),
    )?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions)
        .map_err(|_| TlsError::Ciphers)?;
    let builder = match trust.clone().filter(|_| settings.verifies_clients) {
        Some(trust) => {
            // The system's CAs are too many to name.
            let named = trust.cas.iter().filter(|_| ca_file.is_some());
            let hints = named.map(|ca| ca.subject_der.clone().into()).collect();
            builder.with_client_cert_verifier(Arc::new(Clients { trust, hints }))
        }
        None => {
            assert!(
                !settings.verifies_clients,
                "clients are verified without CAs"
            );
            builder.with_no_client_auth()
        }
    };
    let [as_server, as_client] = &*identities;
    let mut server = builder.with_cert_resolver(as_server.pair.clone());
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    if settings.verifies_clients {
        // A resumed session skips the verifier, so it would outlive the client's certificate.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
    } else if let Ok(ticketer) = Ticketer::new() {
        // Clients that come back save the signature.
        server.ticketer = ticketer;
    }
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions)
        .map_err(|_| TlsError::Ciphers)?;
    Ok(Sides {
        server: Arc::new(server),
        client: Arc::new(client(builder, trust.clone(), Some(as_client))),
        identities,
        trust,
    })
}

/// Reads the CAs of a file. Without a file, there are the system's CAs or none.
fn trust(
    ca_file: Option<&Path>,
    trusts_system: bool,
    crl_file: Option<&Path>,
) -> Result<Option<Arc<Trust>>, TlsError> {
    if ca_file.is_some() || trusts_system {
        return Ok(Some(Arc::new(Trust::load(ca_file, crl_file)?)));
    }
    if let Some(crl_file) = crl_file.map(Path::display) {
        tracing::warn!("{crl_file}: the revocation list has no effect; set a trusted CA file too");
    }
    Ok(None)
}

fn client(
    builder: ConfigBuilder<ClientConfig, WantsVerifier>,
    trust: Option<Arc<Trust>>,
    own: Option<&Identity>,
) -> ClientConfig {
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Servers(trust)));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own.pair.clone()),
        None => builder.with_no_client_auth(),
    };
    // A resumed session would outlive the server's certificate.
    config.resumption = Resumption::disabled();
    config
}

/// Returns the ciphers and key exchanges of rustls, and the two further hybrids of Go.
fn default_provider() -> CryptoProvider {
    // Without the settings of .cargo/config.toml, the first random bytes of a process take tens of milliseconds. Drawn
    // here, while files are read, they stall no core. Handshakes report a failure.
    let _ = ::aws_lc_rs::rand::fill(&mut [0]);
    let mut provider = aws_lc_rs::default_provider();
    // A server prefers hybrids wherever they stand. Ahead of the curves, the second would displace a client's classical key.
    provider
        .kx_groups
        .extend([kx_group::SECP256R1MLKEM768, kx_group::SECP384R1MLKEM1024]);
    provider
}

/// Returns the ciphers to offer. Those of TLS 1.3 are fixed, as in Go.
pub(super) fn provider(names: &[String]) -> Result<CryptoProvider, TlsError> {
    let mut provider = default_provider();
    if names.is_empty() {
        return Ok(provider);
    }
    let wanted: Vec<_> = CIPHERS
        .iter()
        .filter(|(name, _)| names.iter().any(|wanted| wanted == name))
        .map(|(_, suite)| *suite)
        .collect();
    if wanted.is_empty() {
        return Err(TlsError::Ciphers);
    }
    for name in names {
        if !CIPHERS.iter().any(|(known, _)| name == known) {
            tracing::warn!("--cipher-suites: {name} is not supported and is ignored");
        }
    }
    provider
        .cipher_suites
        .retain(|suite| suite.tls13().is_some() || wanted.contains(&suite.suite()));
    Ok(provider)
}

pub(super) fn file_error(path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::File {
        path: path.to_owned(),
        reason: error.to_string(),
    }
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_file_iter(path)
        .and_then(|certificates| certificates.collect::<Result<Vec<_>, pem::Error>>())
        .map_err(|error| match error {
            pem::Error::Io(error) => file_error(path, &error),
            _ => file_error(
                path,
                &"a PEM block is corrupt or incomplete; restore the file",
            ),
        })?;
    if found.is_empty() {
        let reason =
            "the file contains no certificate in PEM; convert one in DER or PKCS#12 with openssl";
        return Err(file_error(path, &reason));
    }
    Ok(found)
}
