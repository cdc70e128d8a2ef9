//! `--migrate-from`, and the certificates for it.

use std::path::PathBuf;

use kontiki_host::tls::ClientFiles;

use super::tls::OPTIONAL;
use super::{Checker, list};
use crate::config::{ConfigError, MigrationSettings, Url, Urls};

const FROM: &str = "migrate-from";
const CA: &str = "migrate-trusted-ca-file";
const CERT: &str = "migrate-cert-file";
const KEY: &str = "migrate-key-file";

impl Checker<'_> {
    pub(super) fn migration(&mut self, own: &Urls) -> Option<MigrationSettings> {
        let settings = self.settings;
        let is_set = |flag: &&'static str| !settings.text(flag).is_empty();
        let file_flag = [CA, CERT, KEY].into_iter().find(is_set);
        if !is_set(&FROM) {
            self.needs(file_flag?, FROM);
            return None;
        }
        // The source has one sequence of revisions, and each shard has its own.
        if is_set(&"shard-prefixes") {
            self.conflicts(FROM, "shard-prefixes");
        }
        let urls = self.url_list(FROM, Url::parse);
        if let Some(flag) = file_flag.filter(|_| !urls.iter().all(Url::is_secure)) {
            self.out_of_range(FROM, &format!("all https with --{flag}"));
        }
        let (certs, keys) = (list(settings, CERT), list(settings, KEY));
        if self.key_pair(CERT, KEY).is_some() && (certs.len() != keys.len() || certs.is_empty()) {
            self.out_of_range(KEY, &format!("one file for each file of --{CERT}"));
        }
        if !certs.is_empty() && settings.bool(OPTIONAL) {
            self.refuse(ConfigError::OptionalOpensSource(settings.given(CERT)));
        } else if !certs.is_empty() {
            self.require_certificates(own);
        }
        let pairs = certs.into_iter().zip(keys);
        let mut pairs: Vec<_> = pairs
            .map(|(cert, key)| Some((PathBuf::from(cert), PathBuf::from(key))))
            .collect();
        if pairs.is_empty() && urls.iter().any(Url::is_secure) {
            pairs.push(None);
        }
        let files = pairs.into_iter().map(|own| ClientFiles {
            ca_file: self.path(CA),
            own,
            ..ClientFiles::default()
        });
        Some(MigrationSettings {
            files: files.collect(),
            urls,
        })
    }

    /// Rejects each port at which a client without a certificate would reach the source, or the copy of its keys. The
    /// permissions of its file restrict a Unix socket.
    fn require_certificates(&mut self, own: &Urls) {
        let verifies_clients = self.path("trusted-ca-file").is_some();
        for url in own.listen_client.iter().chain(&own.listen_http) {
            let is_restricted = url.socket_file().is_some() || url.is_secure() && verifies_clients;
            if !is_restricted {
                self.refuse(ConfigError::OpensSource {
                    given: self.settings.given(CERT),
                    url: url.as_str().to_owned(),
                });
            }
        }
    }
}
