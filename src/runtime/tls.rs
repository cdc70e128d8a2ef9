//! TLS for clients and between members: certificates from files, and handshakes.
//!
//! A thread looks for changed files every second. Connections go on with what they began with. Files that cannot be used leave the
//! last ones in force, with a line in the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use futures_lite::io::{AsyncRead, AsyncWrite};
use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion, version};

/// Pause between two looks at the files.
const LOOK: Duration = Duration::from_secs(1);

/// Ciphers by the names of Go.
const CIPHERS: [(&str, rustls::CipherSuite); 8] = {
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

/// Files and rules for the TLS of one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// Certificate chain.
    pub cert_file: PathBuf,
    /// Key of the certificate.
    pub key_file: PathBuf,
    /// Certificate and key of this member as a client of others, if it uses other ones there.
    pub client_files: Option<(PathBuf, PathBuf)>,
    /// CAs of those on the other side. If there are some, each client needs a certificate.
    pub trusted_ca_file: Option<PathBuf>,
    /// Revoked certificates of clients.
    pub crl_file: Option<PathBuf>,
    /// Names of which the certificate of a client must have one; empty for any.
    pub allowed_hostnames: Vec<String>,
    /// Lowest version.
    pub version_min: TlsVersion,
    /// Highest version.
    pub version_max: TlsVersion,
    /// Ciphers for version 1.2, by the names of Go; empty for all.
    pub cipher_suites: Vec<String>,
}

/// Version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The files for TLS cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or is not what it must be.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The fault.
        reason: String,
    },
    /// The certificate does not fit its key, or cannot be used.
    #[error("{} with {}: {source}", cert.display(), key.display())]
    Pair {
        /// File of the certificate.
        cert: PathBuf,
        /// File of the key.
        key: PathBuf,
        /// The fault.
        source: rustls::Error,
    },
    /// The CAs or the revoked certificates cannot be used.
    #[error("{}: {source}", path.display())]
    Clients {
        /// File of the CAs.
        path: PathBuf,
        /// The fault.
        source: VerifierBuilderError,
    },
    /// None of `--cipher-suites` can be used.
    #[error(
        "--cipher-suites has no cipher that this program offers: use {}",
        CIPHERS.map(|(name, _)| name).join(", ")
    )]
    Ciphers,
    /// A name of `--client-cert-allowed-hostname` is none.
    #[error("--client-cert-allowed-hostname: \"{0}\" is no host name")]
    HostName(String),
    /// The thread for changed files cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// TLS with the present files, for all cores.
#[derive(Debug)]
pub struct Tls {
    current: Mutex<Arc<Sides>>,
    allowed: Vec<ServerName<'static>>,
}

/// Both sides of a port with the same certificates.
#[derive(Debug)]
struct Sides {
    server: Arc<ServerConfig>,
    /// None without CAs, as nobody could be trusted.
    client: Option<Arc<ClientConfig>>,
}

impl Tls {
    /// Reads the files, and again whenever they change.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn start(settings: TlsSettings) -> Result<Arc<Tls>, TlsError> {
        let name = |text: &String| {
            let name = ServerName::try_from(text.clone());
            name.map_err(|_| TlsError::HostName(text.clone()))
        };
        let allowed = settings
            .allowed_hostnames
            .iter()
            .map(name)
            .collect::<Result<_, _>>()?;
        let seen = changed_at(&settings);
        let tls = Arc::new(Tls {
            current: Mutex::new(Arc::new(load(&settings)?)),
            allowed,
        });
        let weak = Arc::downgrade(&tls);
        std::thread::Builder::new()
            .name("certificates".into())
            .spawn(move || follow(&weak, &settings, seen))
            .map_err(TlsError::Thread)?;
        Ok(tls)
    }

    fn current(&self) -> MutexGuard<'_, Arc<Sides>> {
        // Held for a copy of the pointer only.
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does the handshake with a client that has connected.
    ///
    /// # Errors
    /// The client does not speak TLS, or is not allowed.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let server = Arc::clone(&self.current().server);
        let stream = TlsAcceptor::from(server).accept(stream).await?;
        if self.is_allowed(stream.get_ref().1.peer_certificates()) {
            return Ok(stream.into());
        }
        let reason = "the certificate of the client has none of the allowed names";
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }

    /// Does the handshake with a server, whose certificate must be for `host`.
    ///
    /// # Errors
    /// The server does not speak TLS, or is not the right one.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let client = self.current().client.clone();
        let client = client.ok_or_else(|| io::Error::other("there are no CAs to trust"))?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(client).connect(name, stream).await?;
        Ok(stream.into())
    }

    /// Whether a client's certificate has one of the allowed names.
    fn is_allowed(&self, certificates: Option<&[CertificateDer<'_>]>) -> bool {
        let Some(own) = certificates.and_then(|chain| chain.first()) else {
            return self.allowed.is_empty();
        };
        let has = |name| {
            ParsedCertificate::try_from(own)
                .is_ok_and(|parsed| verify_server_name(&parsed, name).is_ok())
        };
        self.allowed.is_empty() || self.allowed.iter().any(has)
    }
}

/// Returns the common name in the certificate of the other side.
#[must_use]
pub fn common_name(connection: &rustls::CommonState) -> Option<Arc<str>> {
    let (_, certificate) =
        x509_parser::parse_x509_certificate(connection.peer_certificates()?.first()?).ok()?;
    // Of several names Go takes the last.
    let name = certificate
        .subject()
        .iter_common_name()
        .last()?
        .as_str()
        .ok()?;
    (!name.is_empty()).then(|| name.into())
}

/// Times of the last changes of all files. A file that is missing has none.
fn changed_at(settings: &TlsSettings) -> Vec<Option<SystemTime>> {
    let files = [Some(&settings.cert_file), Some(&settings.key_file)];
    let others = [
        settings.trusted_ca_file.as_ref(),
        settings.crl_file.as_ref(),
    ];
    let own = settings
        .client_files
        .iter()
        .flat_map(|(cert, key)| [cert, key]);
    let files = files.into_iter().chain(others).flatten().chain(own);
    files
        .map(|path| {
            path.metadata()
                .and_then(|metadata| metadata.modified())
                .ok()
        })
        .collect()
}

/// Loads changed files, as long as the member runs.
fn follow(tls: &Weak<Tls>, settings: &TlsSettings, mut seen: Vec<Option<SystemTime>>) {
    loop {
        std::thread::park_timeout(LOOK);
        let Some(tls) = tls.upgrade() else {
            return;
        };
        let now = changed_at(settings);
        if now == seen {
            continue;
        }
        seen = now;
        match load(settings) {
            Ok(config) => {
                *tls.current() = Arc::new(config);
                tracing::info!("the certificates have changed: new connections use them");
            }
            Err(error) => tracing::warn!("{error}. New connections use what was there before"),
        }
    }
}

fn load(settings: &TlsSettings) -> Result<Sides, TlsError> {
    let provider = Arc::new(provider(&settings.cipher_suites)?);
    let versions: Vec<&SupportedProtocolVersion> = [
        (TlsVersion::Tls12, &version::TLS12),
        (TlsVersion::Tls13, &version::TLS13),
    ]
    .into_iter()
    .filter(|(version, _)| (settings.version_min..=settings.version_max).contains(version))
    .map(|(_, version)| version)
    .collect();
    let pair = |source| TlsError::Pair {
        cert: settings.cert_file.clone(),
        key: settings.key_file.clone(),
        source,
    };
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions)
        .map_err(pair)?;
    let mut client = None;
    let builder = match &settings.trusted_ca_file {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let clients = |source| TlsError::Clients {
                path: path.clone(),
                source,
            };
            let mut roots = RootCertStore::empty();
            for certificate in certificates(path)? {
                let added = roots.add(certificate);
                added.map_err(|error| file_error(path, &error))?;
            }
            let roots = Arc::new(roots);
            let (cert_file, key_file) = match &settings.client_files {
                Some((cert_file, key_file)) => (cert_file, key_file),
                None => (&settings.cert_file, &settings.key_file),
            };
            let built = ClientConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(&versions)
                .map_err(pair)?
                .with_root_certificates(Arc::clone(&roots))
                .with_client_auth_cert(certificates(cert_file)?, key(key_file)?);
            client = Some(Arc::new(built.map_err(pair)?));
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider)
                .with_crls(revoked(settings.crl_file.as_deref())?)
                .only_check_end_entity_revocation()
                .allow_unknown_revocation_status();
            builder.with_client_cert_verifier(verifier.build().map_err(clients)?)
        }
    };
    let mut config = builder
        .with_single_cert(certificates(&settings.cert_file)?, key(&settings.key_file)?)
        .map_err(pair)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    if let Ok(ticketer) = ring::Ticketer::new() {
        // Clients that come back save the signature.
        config.ticketer = ticketer;
    }
    Ok(Sides {
        server: Arc::new(config),
        client,
    })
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

fn file_error(path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::File {
        path: path.to_owned(),
        reason: error.to_string(),
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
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
