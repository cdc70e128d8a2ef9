//! From the files of certificates, keys and CAs to the configurations of rustls.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
};
use rustls::server::WebPkiClientVerifier;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme, WantsVerifier, version,
};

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
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let mut config = self.complete(
            builder
                .with_safe_default_protocol_versions()
                .expect("ring has ciphers for all versions"),
        )?;
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Arc::new(config))
    }

    fn complete(
        &self,
        builder: ConfigBuilder<ClientConfig, WantsVerifier>,
    ) -> Result<ClientConfig, TlsError> {
        let provider = Arc::clone(builder.crypto_provider());
        let verifier: Arc<dyn ServerCertVerifier> = if self.trusts_all {
            Arc::new(AnyServer(provider.signature_verification_algorithms))
        } else {
            let [first, second] = SYSTEM_CAS.map(Path::new);
            let path = self
                .ca_file
                .as_deref()
                .unwrap_or_else(|| if second.exists() { second } else { first });
            WebPkiServerVerifier::builder_with_provider(roots(path)?, provider)
                .with_crls(revoked(self.crl_file.as_deref())?)
                .only_check_end_entity_revocation()
                .allow_unknown_revocation_status()
                .build()
                .map_err(|error| file_error(self.crl_file.as_deref().unwrap_or(path), &error))?
        };
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let Some((cert_file, key_file)) = &self.own else {
            return Ok(builder.with_no_client_auth());
        };
        builder
            .with_client_auth_cert(certificates(cert_file)?, key(key_file)?)
            .map_err(pair_error(cert_file, key_file))
    }
}

pub(super) fn load(settings: &TlsSettings) -> Result<Sides, TlsError> {
    let TlsSettings {
        cert_file,
        key_file,
        crl_file,
        ..
    } = settings;
    let provider = Arc::new(provider(&settings.cipher_suites)?);
    let versions: Vec<_> = [
        (TlsVersion::Tls12, &version::TLS12),
        (TlsVersion::Tls13, &version::TLS13),
    ]
    .into_iter()
    .filter(|(version, _)| (settings.version_min..=settings.version_max).contains(version))
    .map(|(_, version)| version)
    .collect();
    let clients = match &settings.trusted_ca_file {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(path) => {
            WebPkiClientVerifier::builder_with_provider(roots(path)?, Arc::clone(&provider))
                .with_crls(revoked(crl_file.as_deref())?)
                .only_check_end_entity_revocation()
                .allow_unknown_revocation_status()
                .build()
                .map_err(|error| {
                    let reason = format!("{error}; a list must be of version 2, with a CRL number");
                    file_error(crl_file.as_ref().unwrap_or(path), &reason)
                })?
        }
    };
    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions)
        .map_err(|_| TlsError::Ciphers)?
        .with_client_cert_verifier(clients)
        .with_single_cert(certificates(cert_file)?, key(key_file)?)
        .map_err(pair_error(cert_file, key_file))?;
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    if let Ok(ticketer) = ring::Ticketer::new() {
        // Clients that come back save the signature.
        server.ticketer = ticketer;
    }
    let as_client = ClientFiles {
        ca_file: settings.trusted_ca_file.clone(),
        crl_file: crl_file.clone(),
        own: settings
            .client_files
            .clone()
            .or_else(|| Some((cert_file.clone(), key_file.clone()))),
        // Between members only `--peer-auto-tls` goes without CAs.
        trusts_all: settings.trusted_ca_file.is_none(),
    };
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions);
    Ok(Sides {
        server: Arc::new(server),
        client: Arc::new(as_client.complete(builder.map_err(|_| TlsError::Ciphers)?)?),
    })
}

fn pair_error(cert: &Path, key: &Path) -> impl Fn(rustls::Error) -> TlsError {
    |source| TlsError::Pair {
        cert: cert.to_owned(),
        key: key.to_owned(),
        source,
    }
}

fn roots(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots
            .add(certificate)
            .map_err(|error| file_error(path, &error))?;
    }
    Ok(Arc::new(roots))
}

fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).map_err(|error| file_error(path, &error))
}

/// Returns the ciphers to offer. Those of TLS 1.3 are fixed, as in Go.
fn provider(names: &[String]) -> Result<CryptoProvider, TlsError> {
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
            tracing::warn!("--cipher-suites: {name} is not offered");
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
        return Err(file_error(path, &"no certificate is in the file"));
    }
    Ok(found)
}

/// Returns the lists in a file, in PEM or DER.
fn revoked(path: Option<&Path>) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let Some(path) = path else {
        return Ok(Vec::new());
    };
    let bytes = std::fs::read(path).map_err(|error| file_error(path, &error))?;
    let lists = CertificateRevocationListDer::pem_slice_iter(&bytes);
    let lists = lists.collect::<Result<Vec<_>, pem::Error>>();
    let lists = lists.map_err(|error| file_error(path, &error))?;
    Ok(match lists.is_empty() {
        true => vec![bytes.into()],
        false => lists,
    })
}

/// Accepts every certificate whose key the server has.
#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, cert, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, cert, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
