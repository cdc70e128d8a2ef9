//! The flags that find the first members without `--initial-cluster`.

use kontiki_engine::base::limits::{CLIENT_CALL_TIME_MAX, CLIENT_CONNECT_TIME_MAX};
use kontiki_host::tls::ClientFiles;
use kontiki_host::tls::access::{ClientAccess, Login};

use super::{Checker, list};
use crate::config::{ConfigError, Discovery, Url};

const SRV: &str = "discovery-srv";
const ENDPOINTS: &str = "discovery-endpoints";
const TOKEN: &str = "discovery-token";

impl Checker<'_> {
    pub(super) fn discovery(&mut self) -> Option<Discovery> {
        let settings = self.settings;
        let has = |flag| !list(settings, flag).is_empty();
        let ways: Vec<_> = ["initial-cluster", SRV, ENDPOINTS]
            .into_iter()
            .filter(|flag| has(*flag))
            .collect();
        if ways.len() > 1 {
            self.refuse(ConfigError::SeveralBootstraps {
                sources: settings.sources(&ways),
            });
        }
        match (has(ENDPOINTS), has(TOKEN)) {
            (true, true) => return Some(self.service()),
            (true, false) => self.needs(ENDPOINTS, TOKEN),
            (false, true) => self.needs(TOKEN, ENDPOINTS),
            (false, false) => {}
        }
        has(SRV).then(|| Discovery::Srv {
            domain: settings.text(SRV),
            suffix: settings.text("discovery-srv-name"),
            server: self.choose(
                "discovery-dns-server",
                "the forms IP:port and [IPv6]:port",
                |text| match text {
                    "" => Some(None),
                    _ => text.parse().ok().map(Some),
                },
            ),
        })
    }

    fn service(&mut self) -> Discovery {
        let settings = self.settings;
        let files = ClientFiles {
            ca_file: self.path("discovery-cacert"),
            crl_file: None,
            own: self.key_pair("discovery-cert", "discovery-key"),
            trusts_all: settings.bool("discovery-insecure-skip-tls-verify"),
        };
        let is_secure =
            files != ClientFiles::default() || !settings.bool("discovery-insecure-transport");
        Discovery::Service {
            token: settings.text(TOKEN),
            endpoints: self.url_list(ENDPOINTS, |text| Url::parse_endpoint(text, is_secure)),
            access: Box::new(ClientAccess {
                files,
                login: Login::of(
                    &settings.text("discovery-user"),
                    &settings.text("discovery-password"),
                ),
                connect_time: self
                    .positive_span("discovery-dial-timeout")
                    .unwrap_or(CLIENT_CONNECT_TIME_MAX),
                call_time: self
                    .positive_span("discovery-request-timeout")
                    .unwrap_or(CLIENT_CALL_TIME_MAX),
            }),
        }
    }
}
