//! Configurations of rustls for one port, from its files.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use kontiki_host::clock;
use kontiki_host::tls::files::{client, trust};
use kontiki_host::tls::identity::Identity;
use kontiki_host::tls::trust::Trust;
use kontiki_host::tls::verifier::Clients;
use kontiki_host::tls::{TlsError, TlsVersion};
use prometheus::IntGaugeVec;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig, version};

use super::TlsSettings;
use crate::io::meters::gauges;

static EXPIRY: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    gauges(
        "kontiki_certificate_expiry_timestamp_seconds",
        "Earliest expiry of the certificates loaded from a file, in Unix time.",
        &["file"],
    )
});

/// Both sides of a port with the same certificates.
#[derive(Debug)]
pub(super) struct Sides {
    pub(super) server: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
    pub(super) identities: Arc<[Identity; 2]>,
    trust: Option<Arc<Trust>>,
}

impl Sides {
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
                builder.with_client_cert_verifier(Arc::new(Clients {
                    trust,
                    hints,
                    is_optional: settings.has_optional_certificates,
                }))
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

    /// Updates the metric of expiries, and returns the warnings about the files in force.
    pub(super) fn inspect(&self) -> BTreeSet<String> {
        let own = self.identities.iter().map(|identity| &identity.expiry);
        let cas = self.trust.iter().map(|trust| &trust.expiry);
        let mut warnings = BTreeSet::new();
        for expiry in own.chain(cas).flatten() {
            EXPIRY
                .with_label_values(&[expiry.file.to_string_lossy()])
                .set(expiry.not_after);
            warnings.extend(expiry.warning(clock::wall()));
        }
        warnings.extend(self.trust.iter().flat_map(|trust| trust.warnings.clone()));
        warnings
    }
}

/// Returns the identities of a port: as a server, and as a client of other members.
pub(super) fn identities(settings: &TlsSettings) -> Result<Arc<[Identity; 2]>, TlsError> {
    let server = (settings.cert_file.clone(), settings.key_file.clone());
    let client = settings.client_files.as_ref().unwrap_or(&server);
    Ok(Arc::new([
        Identity::load(&server.0, &server.1)?,
        Identity::load(&client.0, &client.1)?,
    ]))
}
