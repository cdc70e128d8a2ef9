//! TLS for clients and between members: certificates from files, and handshakes.
//!
//! A thread looks for changed files every second. Open connections keep their certificates. If a reload fails, the
//! previous files stay in force, and it is retried every second.

mod connector;
mod handshake;
mod sides;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_lite::io::{AsyncRead, AsyncWrite};
use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use kontiki_host::tls::certificate::Certificate;
use kontiki_host::tls::files::provider;
use kontiki_host::tls::names::Hosts;
use kontiki_host::tls::{TlsError, TlsVersion, for_host};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConnection, CommonState, ServerConnection};

pub use self::connector::Connector;
use self::sides::Sides;
use crate::io::dns::resolve;
use crate::io::pool::Pool;
use kontiki_host::clock::pause;

/// Pause between two looks at the files.
const LOOK: Duration = Duration::from_secs(1);
/// Names of one certificate that are looked up.
const LOOKUPS_MAX: usize = 8;

/// Files and rules for the TLS of one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// Whether the port uses TLS. Otherwise this member only connects to peers that have changed to https before it.
    pub is_listening: bool,
    /// Certificate chain.
    pub cert_file: PathBuf,
    /// Key of the certificate.
    pub key_file: PathBuf,
    /// Certificate and key of this member as a client of others, if it uses other ones there.
    pub client_files: Option<(PathBuf, PathBuf)>,
    /// CAs of the other side.
    pub trusted_ca_file: Option<PathBuf>,
    /// Whether the system's CAs stand in for a missing `trusted_ca_file`.
    pub trusts_system: bool,
    /// Whether each client is asked for a certificate, which must be valid. Only set if there are CAs.
    pub verifies_clients: bool,
    /// Whether such a client may also send none.
    pub has_optional_certificates: bool,
    /// Revoked certificates of clients.
    pub crl_file: Option<PathBuf>,
    /// Names of which the certificate of a client must have one; empty for any.
    pub allowed_hostnames: Vec<String>,
    /// Common names of which that certificate must have one; empty for any.
    pub allowed_common_names: Vec<String>,
    /// Whether the certificate of a member that connects must be one for its host.
    pub checks_hosts: bool,
    /// Set if the member makes certificate and key itself, before [`Tls::start`].
    pub self_signed: Option<SelfSigned>,
    /// Lowest version.
    pub version_min: TlsVersion,
    /// Highest version.
    pub version_max: TlsVersion,
    /// Ciphers for version 1.2, by the names of Go; empty for all.
    pub cipher_suites: Vec<String>,
}

/// Content of a certificate that the program makes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSigned {
    pub hosts: Vec<String>,
    pub years: u32,
}

/// TLS with the present files, for all cores.
#[derive(Debug)]
pub struct Tls {
    current: Mutex<Arc<Sides>>,
    settings: TlsSettings,
    provider: Arc<CryptoProvider>,
    /// Each port has its own, so that clients cannot delay the handshakes of members.
    pool: Pool,
}

impl Tls {
    #[must_use]
    pub fn is_listening(&self) -> bool {
        self.settings.is_listening
    }

    /// Reads the files, and again whenever they change.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn start(settings: TlsSettings) -> Result<Arc<Tls>, TlsError> {
        let loaded = versions(&settings);
        let provider = Arc::new(provider(&settings.cipher_suites)?);
        let sides = Sides::load(&settings, &provider, sides::identities(&settings)?)?;
        let warnings = sides.inspect();
        warnings
            .iter()
            .for_each(|warning| tracing::warn!("{warning}"));
        let tls = Arc::new(Tls {
            current: Mutex::new(Arc::new(sides)),
            settings,
            provider,
            pool: Pool::new("handshakes"),
        });
        let weak = Arc::downgrade(&tls);
        std::thread::Builder::new()
            .name("certificates".into())
            .spawn(move || follow(&weak, loaded, warnings))
            .map_err(TlsError::Thread)?;
        Ok(tls)
    }

    /// Reads the files again. An unusable key must not delay a revocation, so new CAs and lists take effect without it.
    fn reload(&self) -> Result<(), TlsError> {
        let new = sides::identities(&self.settings);
        let old = Arc::clone(&self.current().identities);
        let identities = new.as_ref().map_or(old, Arc::clone);
        let sides = Sides::load(&self.settings, &self.provider, identities)?;
        *self.current() = Arc::new(sides);
        new.map(drop)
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
        mut stream: S,
    ) -> io::Result<TlsStream<S>> {
        let server = Arc::clone(&self.current().server);
        let new = ServerConnection::new(Arc::clone(&server)).map_err(io::Error::other)?;
        let done = handshake::complete(new, &mut stream, &self.pool).await?;
        self.check_names(&done)?;
        // The library has no other way to wrap a connection that exists.
        Ok(TlsAcceptor::from(server)
            .accept_with(stream, |new| *new = done)
            .await?
            .into())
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
        let client = Arc::clone(&self.current().client);
        let (client, name) = for_host(&client, host)?;
        let new =
            ClientConnection::new(Arc::clone(&client), name.clone()).map_err(io::Error::other)?;
        let done = handshake::complete(new, &mut stream, &self.pool).await?;
        self.check_names(&done)?;
        Ok(TlsConnector::from(client)
            .connect_with(name, stream, |new| *new = done)
            .await?
            .into())
    }

    /// Refuses a member that has connected from `address`, unless its certificate is for that address or for one of `hosts`.
    /// Clients often have certificates of the same CA.
    pub async fn check_host(
        &self,
        connection: &CommonState,
        address: IpAddr,
        hosts: &[String],
    ) -> io::Result<()> {
        if !self.settings.checks_hosts {
            return Ok(());
        }
        let own = leaf(connection).map(|leaf| leaf.hosts).unwrap_or_default();
        if hosts.iter().any(|host| own.contains(host)) || resolves_to(&own, address).await {
            return Ok(());
        }
        Err(io::Error::other(
            "the peer's certificate matches neither its IP address nor the host of any member; if it is a member, \
             set --peer-cert-allowed-cn or --peer-skip-client-san-verification",
        ))
    }

    fn check_names(&self, connection: &CommonState) -> io::Result<()> {
        let (hosts, common) = (
            &self.settings.allowed_hostnames,
            &self.settings.allowed_common_names,
        );
        let is_allowed = |leaf: Certificate| {
            (hosts.is_empty() || hosts.iter().any(|host| leaf.hosts.contains(host)))
                && (common.is_empty()
                    || leaf.common_name.is_some_and(|name| common.contains(&name)))
        };
        if hosts.is_empty() && common.is_empty()
            || self.settings.has_optional_certificates && !has_certificate(connection)
            || leaf(connection).is_some_and(is_allowed)
        {
            return Ok(());
        }
        Err(io::Error::other(
            "client certificate authentication failed: the certificate has none of the allowed names",
        ))
    }
}

/// Returns whether the other side has sent a certificate, which the handshake has verified.
#[must_use]
pub fn has_certificate(connection: &CommonState) -> bool {
    connection
        .peer_certificates()
        .is_some_and(|chain| !chain.is_empty())
}

/// Returns the common name of the other side.
#[must_use]
pub fn common_name(connection: &CommonState) -> Option<Arc<str>> {
    let name = leaf(connection)?.common_name?;
    (!name.is_empty()).then(|| name.into())
}

/// Returns whether a certificate names a host. Checks nothing else.
pub fn has_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    Certificate::parse(certificate).is_ok_and(|leaf| leaf.hosts.contains(host))
}

/// Returns whether a certificate has an address, or a name that resolves to it.
async fn resolves_to(hosts: &Hosts, address: IpAddr) -> bool {
    let address = address.to_canonical();
    if hosts.addresses.contains(&address) {
        return true;
    }
    let names = hosts.names.iter().filter(|name| !name.contains('*'));
    for name in names.take(LOOKUPS_MAX) {
        let found = resolve(name, 0).await;
        if found.is_ok_and(|found| found.iter().any(|one| one.ip() == address)) {
            return true;
        }
    }
    false
}

/// Returns the certificate of the other side, which the handshake has verified.
fn leaf(connection: &CommonState) -> Option<Certificate> {
    Certificate::parse(connection.peer_certificates()?.first()?).ok()
}

/// Inode, size and time of the last change of a file. Unlike the time of modification, `cp -p` cannot preserve it.
type FileVersion = (u64, u64, i64, i64);

/// Returns the versions of all files. A file that is missing has none.
fn versions(settings: &TlsSettings) -> Vec<Option<FileVersion>> {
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
    let found = files.map(|path| path.metadata().ok());
    found
        .map(|file| file.map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec())))
        .collect()
}

/// Loads changed files, as long as the member runs. Logs each warning once.
fn follow(tls: &Weak<Tls>, mut loaded: Vec<Option<FileVersion>>, mut logged: BTreeSet<String>) {
    loop {
        pause(LOOK);
        let Some(tls) = tls.upgrade() else {
            return;
        };
        let found = versions(&tls.settings);
        let mut failure = None;
        if found != loaded {
            match tls.reload() {
                Ok(()) => {
                    loaded = found;
                    tracing::info!("the certificates have changed: new connections use them");
                }
                Err(error) => {
                    loaded.clear();
                    failure = Some(format!(
                        "{error}. New connections use what was there before; the reload is retried every second"
                    ));
                }
            }
        }
        let sides = Arc::clone(&tls.current());
        let mut warnings = sides.inspect();
        warnings.extend(failure);
        for warning in warnings.difference(&logged) {
            tracing::warn!("{warning}");
        }
        logged = warnings;
    }
}
