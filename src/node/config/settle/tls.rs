//! The flags for TLS. A rule about certificates that a port with TLS could not enforce is refused.
//! The exception is `--peer-client-cert-auth` with `--peer-auto-tls`, which gets a warning.

use std::collections::BTreeSet;
use std::path::Path;

use kontiki_host::tls::TlsVersion;
use kontiki_runtime::tls::SelfSigned;

use super::{Checker, list};
use crate::config::{ListenUrl, Notice, TlsSettings, Url, Urls};

/// Longest validity of a self-signed certificate.
const YEARS_MAX: u64 = 1_000;
pub(super) const OPTIONAL: &str = "client-cert-optional";

/// Flags for the TLS of one port.
struct TlsFlags {
    urls: &'static str,
    cert_file: &'static str,
    key_file: &'static str,
    client_cert_auth: &'static str,
    trusted_ca_file: &'static str,
    crl_file: &'static str,
    allowed_hostname: &'static str,
    auto_tls: &'static str,
    /// Whether this is the peer port. Only there do the system's CAs stand in for a missing CA file: among clients, any
    /// public CA could name a user.
    is_for_peers: bool,
}

const CLIENT_TLS: TlsFlags = TlsFlags {
    urls: "listen-client-urls",
    cert_file: "cert-file",
    key_file: "key-file",
    client_cert_auth: "client-cert-auth",
    trusted_ca_file: "trusted-ca-file",
    crl_file: "client-crl-file",
    allowed_hostname: "client-cert-allowed-hostname",
    auto_tls: "auto-tls",
    is_for_peers: false,
};

const PEER_TLS: TlsFlags = TlsFlags {
    urls: "listen-peer-urls",
    cert_file: "peer-cert-file",
    key_file: "peer-key-file",
    client_cert_auth: "peer-client-cert-auth",
    trusted_ca_file: "peer-trusted-ca-file",
    crl_file: "peer-crl-file",
    allowed_hostname: "peer-cert-allowed-hostname",
    auto_tls: "peer-auto-tls",
    is_for_peers: true,
};

impl Checker<'_> {
    pub(super) fn client_tls(&mut self, urls: &Urls, data_dir: &Path) -> Option<TlsSettings> {
        // Probes without TLS are usual, and worth no warning.
        let probes = urls.listen_metrics.iter().filter(|url| url.is_secure());
        let listened: Vec<_> = urls
            .listen_client
            .iter()
            .chain(&urls.listen_http)
            .chain(probes)
            .cloned()
            .collect();
        let flag = match (&urls.listen_client, &urls.listen_http) {
            (client, _) if client.iter().any(ListenUrl::is_secure) => CLIENT_TLS.urls,
            (_, http) if http.iter().any(ListenUrl::is_secure) => "listen-client-http-urls",
            _ => "listen-metrics-urls",
        };
        let is_optional = self.settings.bool(OPTIONAL);
        if is_optional && self.path(CLIENT_TLS.trusted_ca_file).is_none() {
            self.needs(OPTIONAL, CLIENT_TLS.trusted_ca_file);
        }
        let mut tls = self.tls(
            &TlsFlags {
                urls: flag,
                ..CLIENT_TLS
            },
            &listened,
            &urls.advertise_client,
            &data_dir.join("fixtures/client"),
        )?;
        tls.has_optional_certificates = is_optional;
        Some(tls)
    }

    pub(super) fn peer_tls(&mut self, urls: &Urls, data_dir: &Path) -> Option<TlsSettings> {
        const ALLOWED_CN: &str = "peer-cert-allowed-cn";
        let mut tls = self.tls(
            &PEER_TLS,
            &urls.listen_peer,
            &urls.advertise_peer,
            &data_dir.join("fixtures/peer"),
        )?;
        if tls.is_listening && !urls.listen_peer.iter().all(ListenUrl::is_secure) {
            self.out_of_range(PEER_TLS.urls, "all http or all https");
        }
        tls.client_files = self.key_pair("peer-client-cert-file", "peer-client-key-file");
        tls.allowed_common_names = list(self.settings, ALLOWED_CN);
        let (has_names, has_hosts) = (
            !tls.allowed_common_names.is_empty(),
            !tls.allowed_hostnames.is_empty(),
        );
        if tls.self_signed.is_some() && tls.trusted_ca_file.is_some() {
            self.needs(PEER_TLS.trusted_ca_file, PEER_TLS.cert_file);
        } else if has_names && !tls.verifies_clients {
            self.needs(ALLOWED_CN, PEER_TLS.trusted_ca_file);
        }
        if tls.trusts_system {
            let message = match tls.verifies_clients {
                true => {
                    "every CA of the system may issue peer certificates; set --peer-trusted-ca-file to trust only yours"
                }
                false => {
                    "the peer port requires no certificate, so it gives full access; set --peer-trusted-ca-file"
                }
            };
            self.report.notices.push(Notice::warning(message, &[]));
        }
        if has_names && has_hosts {
            self.out_of_range(ALLOWED_CN, "empty with --peer-cert-allowed-hostname");
        }
        tls.checks_hosts = tls.verifies_clients
            && !has_names
            && !has_hosts
            && !self.settings.bool("peer-skip-client-san-verification");
        Some(tls)
    }

    /// Returns the TLS of a port, if one of its URLs wants it. A self-signed certificate is kept in `fixtures`.
    fn tls(
        &mut self,
        flags: &TlsFlags,
        listened: &[ListenUrl],
        advertised: &[Url],
        fixtures: &Path,
    ) -> Option<TlsSettings> {
        let given = self.key_pair(flags.cert_file, flags.key_file);
        let wants_certificates = self.settings.bool(flags.client_cert_auth)
            || self.path(flags.trusted_ca_file).is_some();
        for url in listened
            .iter()
            .filter(|url| wants_certificates && !url.is_secure())
        {
            let message = "this URL does not use TLS, so it does not require certificates";
            self.report
                .notices
                .push(Notice::warning(message, &[("url", url.as_str())]));
        }
        let is_listening = listened.iter().any(ListenUrl::is_secure);
        let has_all_files = given.is_some() && self.path(flags.trusted_ca_file).is_some();
        if !(is_listening || flags.is_for_peers && has_all_files) {
            return None;
        }
        let (trusted_ca_file, crl_file) =
            (self.path(flags.trusted_ca_file), self.path(flags.crl_file));
        let allowed_hostnames = list(self.settings, flags.allowed_hostname);
        let trusts_system = flags.is_for_peers && given.is_some() && trusted_ca_file.is_none();
        let verifies_clients = wants_certificates && (trusted_ca_file.is_some() || trusts_system);
        // As in etcd, whose self-signed certificate replaces the other settings of the port.
        let is_unverified =
            flags.is_for_peers && given.is_none() && self.settings.bool(flags.auto_tls);
        if is_unverified && wants_certificates {
            self.report.notices.push(Notice::warning(
                "--peer-client-cert-auth has no effect with --peer-auto-tls, so the peer port gives full access; \
                 set --peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
                &[],
            ));
        }
        for (flag, is_set) in [
            (flags.client_cert_auth, wants_certificates && !is_unverified),
            (flags.crl_file, crl_file.is_some()),
            (flags.allowed_hostname, !allowed_hostnames.is_empty()),
        ] {
            if is_set && !verifies_clients {
                self.needs(flag, flags.trusted_ca_file);
            }
        }
        let (version_min, version_max) = self.tls_versions();
        let cipher_suites = list(self.settings, "cipher-suites");
        if version_min == TlsVersion::Tls13 && !cipher_suites.is_empty() {
            self.out_of_range(
                "cipher-suites",
                "empty with --tls-min-version=TLS1.3, whose ciphers are fixed",
            );
        }
        if given.is_none() && !self.settings.bool(flags.auto_tls) {
            if self
                .path(flags.cert_file)
                .or(self.path(flags.key_file))
                .is_none()
            {
                self.needs(flags.urls, flags.cert_file);
            }
            return None;
        }
        let self_signed = given
            .is_none()
            .then(|| self.self_signed(listened, advertised));
        let (cert_file, key_file) =
            given.unwrap_or_else(|| (fixtures.join("cert.pem"), fixtures.join("key.pem")));
        Some(TlsSettings {
            is_listening,
            cert_file,
            key_file,
            client_files: None,
            trusted_ca_file,
            trusts_system,
            verifies_clients,
            has_optional_certificates: false,
            crl_file,
            allowed_hostnames,
            allowed_common_names: Vec::new(),
            checks_hosts: false,
            self_signed,
            version_min,
            version_max,
            cipher_suites,
        })
    }

    fn tls_versions(&mut self) -> (TlsVersion, TlsVersion) {
        let mut version = |flag, unset| {
            self.choose(flag, "TLS1.2, TLS1.3", |word| match word {
                "" => Some(unset),
                "TLS1.2" => Some(TlsVersion::Tls12),
                "TLS1.3" => Some(TlsVersion::Tls13),
                _ => None,
            })
        };
        let (lowest, highest) = (
            version("tls-min-version", TlsVersion::Tls12),
            version("tls-max-version", TlsVersion::Tls13),
        );
        if lowest > highest {
            self.out_of_range("tls-max-version", "at least --tls-min-version");
        }
        (lowest, highest)
    }

    fn self_signed(&mut self, listened: &[ListenUrl], advertised: &[Url]) -> SelfSigned {
        let years = self.settings.uint("self-signed-cert-validity");
        if !(1..=YEARS_MAX).contains(&years) {
            self.out_of_range(
                "self-signed-cert-validity",
                &format!("1 to {YEARS_MAX} years"),
            );
        }
        let addresses = listened
            .iter()
            .map(|url| url.socket_address().ip().to_string());
        let hosts: BTreeSet<String> = advertised
            .iter()
            .map(|url| url.host().to_owned())
            .chain(addresses)
            .collect();
        SelfSigned {
            hosts: hosts.into_iter().collect(),
            years: years as u32,
        }
    }
}
