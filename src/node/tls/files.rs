//! From the files of certificates, keys and CAs to the configurations of rustls.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier, version};

use super::expiry::Expiry;
use super::trust::{Servers, Trust};
use super::{Sides, TlsError, TlsSettings, TlsVersion};

/// Places of the system's CAs: Debian's, then Red Hat's.
const SYSTEM_CAS: [&str; 2] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
];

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
        let provider = Arc::new(ring::default_provider());
        let [first, second] = SYSTEM_CAS.map(Path::new);
        let system = || if second.exists() { second } else { first };
        let ca_file = (!self.trusts_all).then(|| self.ca_file.as_deref().unwrap_or_else(system));
        let trust = trust(ca_file, self.crl_file.as_deref(), &provider)?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring has ciphers for all versions");
        let own = self
            .own
            .as_ref()
            .map(|(cert, key)| Identity::load(cert, key));
        let mut config = client(builder, trust, own.transpose()?.as_ref());
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Arc::new(config))
    }
}

/// Certificate chain with its key.
#[derive(Debug)]
pub(super) struct Identity {
    pair: Arc<SingleCertAndKey>,
    pub(super) expiry: Option<Expiry>,
}

impl Identity {
    /// Returns the identities of a port: as a server, and as a client of other members.
    pub(super) fn of_port(settings: &TlsSettings) -> Result<Arc<[Identity; 2]>, TlsError> {
        let server = (settings.cert_file.clone(), settings.key_file.clone());
        let client = settings.client_files.as_ref().unwrap_or(&server);
        Ok(Arc::new([
            Identity::load(&server.0, &server.1)?,
            Identity::load(&client.0, &client.1)?,
        ]))
    }

    fn load(cert: &Path, key: &Path) -> Result<Identity, TlsError> {
        let chain = certificates(cert)?;
        let expiry = Expiry::of(cert, &chain);
        let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| file_error(key, &error))?;
        let pair = CertifiedKey::from_der(chain, secret, &ring::default_provider());
        let pair = pair.map_err(|source| TlsError::Pair {
            cert: cert.to_owned(),
            key: key.to_owned(),
            source,
        })?;
        Ok(Identity {
            pair: Arc::new(pair.into()),
            expiry,
        })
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
    // Between members only `--peer-auto-tls` goes without CAs.
    let trust = trust(
        settings.trusted_ca_file.as_deref(),
        settings.crl_file.as_deref(),
        provider,
    )?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions)
        .map_err(|_| TlsError::Ciphers)?;
    let builder = match trust.clone() {
        Some(trust) => builder.with_client_cert_verifier(trust),
        None => builder.with_no_client_auth(),
    };
    let [as_server, as_client] = &*identities;
    let mut server = builder.with_cert_resolver(as_server.pair.clone());
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    if trust.is_some() {
        // A resumed session skips the verifier, so it would outlive the client's certificate.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
    } else if let Ok(ticketer) = ring::Ticketer::new() {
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

fn trust(
    ca_file: Option<&Path>,
    crl_file: Option<&Path>,
    provider: &Arc<CryptoProvider>,
) -> Result<Option<Arc<Trust>>, TlsError> {
    if let (None, Some(crl_file)) = (ca_file, crl_file) {
        let crl_file = crl_file.display();
        tracing::warn!("{crl_file}: the revocation list has no effect; set a trusted CA file too");
    }
    let load = |ca_file| Trust::load(ca_file, crl_file, provider).map(Arc::new);
    ca_file.map(load).transpose()
}

fn client(
    builder: ConfigBuilder<ClientConfig, WantsVerifier>,
    trust: Option<Arc<Trust>>,
    own: Option<&Identity>,
) -> ClientConfig {
    let algorithms = builder.crypto_provider().signature_verification_algorithms;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Servers { trust, algorithms }));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own.pair.clone()),
        None => builder.with_no_client_auth(),
    };
    // A resumed session would outlive the server's certificate.
    config.resumption = Resumption::disabled();
    config
}

/// Returns the ciphers to offer. Those of TLS 1.3 are fixed, as in Go.
pub(super) fn provider(names: &[String]) -> Result<CryptoProvider, TlsError> {
    let mut provider = ring::default_provider();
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
        .map_err(|error| file_error(path, &error))?;
    if found.is_empty() {
        return Err(file_error(path, &"the file contains no certificate in PEM"));
    }
    Ok(found)
}
