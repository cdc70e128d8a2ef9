//! From the files of certificates, keys and CAs to the configurations of rustls.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, kx_group};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};

use super::TlsError;
use super::identity::Identity;
use super::trust::Trust;
use super::verifier::Servers;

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

/// Reads the CAs of a file. Without a file, there are the system's CAs or none.
pub fn trust(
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

pub fn client(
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
pub fn provider(names: &[String]) -> Result<CryptoProvider, TlsError> {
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

pub fn file_error(path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::File {
        path: path.to_owned(),
        reason: error.to_string(),
    }
}

pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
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
