//! The flags of etcdctl that name a cluster and the credentials for it.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

use clap::builder::BoolishValueParser;
use kontiki_engine::base::url::{Url, UrlFault};

use kontiki_host::dial::dns::look_up_srv;
use kontiki_host::tls::ClientFiles;
use kontiki_host::tls::access::Login;

const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";

// No doc comment: clap would show it as the help of the command.
#[derive(clap::Args, Clone, Debug, Default)]
#[group(skip)]
pub struct ClusterFlags {
    /// Members to call: host:port, or URLs with http or https, for kontiki also unix or unixs; 127.0.0.1:2379 by default
    #[arg(long, global = true, value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// File with the CAs of the members, instead of those of the system
    #[arg(long, global = true)]
    pub cacert: Option<PathBuf>,
    /// File with the certificate of this client
    #[arg(long, global = true)]
    pub cert: Option<PathBuf>,
    /// File with the key of that certificate
    #[arg(long = "key", global = true)]
    pub key_file: Option<PathBuf>,
    /// If false, endpoints without a scheme use TLS even without these files
    #[arg(long, global = true, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub insecure_transport: Option<bool>,
    /// Do not verify the members' certificates
    #[arg(long, global = true)]
    pub insecure_skip_tls_verify: bool,
    /// User, or user:password; kontiki prompts for a missing password
    #[arg(long = "user", global = true, value_name = "USER")]
    pub login: Option<String>,
    /// Password of the user
    #[arg(long, global = true)]
    pub password: Option<String>,
    /// Domain whose SRV records name the endpoints
    #[arg(long, short, global = true)]
    pub discovery_srv: Option<String>,
    /// Suffix of the service in those records
    #[arg(long, global = true)]
    pub discovery_srv_name: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum FlagError {
    #[error("a certificate and its key must be given together")]
    HalfPair,
    #[error("{0}")]
    Discovery(String),
}

impl ClusterFlags {
    /// Returns the endpoints of `--discovery-srv`, or else of `--endpoints`.
    pub fn members(&self) -> Result<Vec<String>, FlagError> {
        match self.discovery_srv.as_deref() {
            None | Some("") => Ok(listed(&self.endpoints)),
            Some(domain) => self.discover(domain).map_err(FlagError::Discovery),
        }
    }

    pub fn files(&self) -> Result<ClientFiles, FlagError> {
        if self.cert.is_some() != self.key_file.is_some() {
            return Err(FlagError::HalfPair);
        }
        Ok(ClientFiles {
            ca_file: self.cacert.clone(),
            crl_file: None,
            own: self.cert.clone().zip(self.key_file.clone()),
            trusts_all: self.insecure_skip_tls_verify,
        })
    }

    /// Returns whether endpoints without a scheme use TLS.
    #[must_use]
    pub fn prefers_tls(&self) -> bool {
        self.insecure_transport == Some(false) || self.files().ok() != Some(ClientFiles::default())
    }

    /// Returns the user with the password. If that is missing, `ask` provides it.
    pub fn login<E>(&self, ask: impl FnOnce() -> Result<String, E>) -> Result<Option<Login>, E> {
        let user = self.login.as_deref().unwrap_or_default();
        let mut password = self.password.clone().unwrap_or_default();
        if password.is_empty() && !user.is_empty() && !user.contains(':') {
            password = ask()?;
        }
        Ok(Login::of(user, &password).filter(|login| !login.password.is_empty()))
    }

    /// Passes endpoints and credentials to a child process as variables, which other users cannot read.
    pub fn export(&self, login: Option<Login>, command: &mut Command) -> Result<(), FlagError> {
        let (user, password) = login
            .map(|login| (login.user, login.password))
            .unwrap_or_default();
        let file = |path: &Option<PathBuf>| OsString::from(path.clone().unwrap_or_default());
        let values = [
            ("ENDPOINTS", self.members()?.join(",").into()),
            ("USER", user.into()),
            ("PASSWORD", password.into()),
            (
                "INSECURE_TRANSPORT",
                self.insecure_transport.unwrap_or(true).to_string().into(),
            ),
            (
                "INSECURE_SKIP_TLS_VERIFY",
                self.insecure_skip_tls_verify.to_string().into(),
            ),
            ("CACERT", file(&self.cacert)),
            ("CERT", file(&self.cert)),
            ("KEY", file(&self.key_file)),
        ];
        command.envs(values.map(|(name, value)| (format!("ETCDCTL_{name}"), value)));
        Ok(())
    }

    fn discover(&self, domain: &str) -> Result<Vec<String>, String> {
        let suffix = self
            .discovery_srv_name
            .as_ref()
            .map(|name| format!("-{name}"))
            .unwrap_or_default();
        let names = ["etcd-client-ssl", "etcd-client"]
            .map(|service| format!("_{service}{suffix}._tcp.{domain}"));
        let (mut endpoints, mut failure) = (Vec::new(), None);
        for (scheme, result) in ["https", "http"].into_iter().zip(look_up_srv(&names, None)) {
            let url = |(host, port)| format!("{scheme}://{host}:{port}");
            match result {
                Ok(targets) => endpoints.extend(targets.into_iter().map(url)),
                Err(error) => failure = Some(error.to_string()),
            }
        }
        // Unlike a member, a command needs no complete list.
        if endpoints.is_empty() {
            return Err(failure
                .unwrap_or_else(|| format!("{domain} has no SRV records of etcd-client{suffix}")));
        }
        Ok(endpoints)
    }
}

/// Returns the endpoints in the values of `--endpoints`, without empty ones. If all are empty, one stays to be rejected.
#[must_use]
pub fn listed(values: &[String]) -> Vec<String> {
    let items = values
        .iter()
        .flat_map(|value| value.split(','))
        .map(str::trim);
    let listed = Vec::from_iter(items.filter(|item| !item.is_empty()).map(plain_endpoint));
    match values {
        [] => vec![ENDPOINT_DEFAULT.to_owned()],
        _ if listed.is_empty() => vec![String::new()],
        _ => listed,
    }
}

/// Parses a TCP endpoint. Without a scheme, `prefers_tls` chooses it. A port alone is on this machine.
pub fn parse_endpoint(text: &str, prefers_tls: bool) -> Result<Url, UrlFault> {
    let text = text.trim().trim_end_matches('/');
    let host = if text.starts_with(':') {
        "localhost"
    } else {
        ""
    };
    Url::parse_endpoint(&format!("{host}{text}"), prefers_tls)
}

/// Returns a variable of the environment. An empty variable counts as missing.
#[must_use]
pub fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Removes what etcdctl ignores in an endpoint: quotes, a URL's user and path, and brackets around a host that needs none.
fn plain_endpoint(text: &str) -> String {
    let text = text.trim_matches('"');
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |index| index + 3));
    let address = match scheme.to_ascii_lowercase().as_str() {
        "" => rest,
        "http://" | "https://" => {
            let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
            authority.rsplit('@').next().unwrap_or_default()
        }
        _ => return text.to_owned(),
    };
    match address.rsplit_once(':') {
        Some(("", port)) if !scheme.is_empty() => format!("{scheme}localhost:{port}"),
        Some((host, port))
            if host.starts_with('[') && host.ends_with(']') && !host.contains(':') =>
        {
            format!("{scheme}{}:{port}", host.trim_matches(['[', ']']))
        }
        // The output names an endpoint as it was typed, if the client accepts that.
        _ if rest.trim_end_matches('/') == address => text.to_owned(),
        _ => format!("{scheme}{address}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: each program reads these forms as etcdctl does, and none takes a URL with a password.
    #[test]
    fn parses_endpoints() {
        for (text, prefers_tls, expected) in [
            ("a:1", false, Some("http://a:1")),
            (" http://a:1/ ", true, Some("http://a:1")),
            (":1", true, Some("https://localhost:1")),
            ("http://user:secret@a:1", false, None),
            ("", false, None),
        ] {
            let url = parse_endpoint(text, prefers_tls).ok();
            assert_eq!(url.as_ref().map(Url::as_str), expected, "{text}");
        }
    }
}
