//! Connection flags of etcdctl, and their `ETCDCTL_` variables. A flag overrides its variable.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use kontiki_client::flags::{ClusterFlags, FlagError, parse_endpoint, variable};
use kontiki_host::tls::access::Login;

use crate::flags::Failure;
use crate::wire::{Access, Endpoint};

#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection, also as variables such as ETCDCTL_ENDPOINTS")]
#[command(mut_arg("endpoints", |flag| flag.value_parser(endpoint)))]
pub(crate) struct ConnectFlags {
    // Without the variables: those of a shell must not turn local trials into trials of a running cluster.
    #[command(flatten)]
    given: ClusterFlags,
    /// URLs of the members' --listen-metrics-urls, in the order of the endpoints, if those serve no /metrics. Has no
    /// variable.
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = metrics_endpoint)]
    metrics_endpoints: Vec<Endpoint>,
    /// Prefix of the variables; empty if none applies.
    #[arg(skip = "ETCDCTL")]
    variables: &'static str,
}

impl ConnectFlags {
    /// Returns the connection to a second cluster. It has its own variables, so that it never gets the first one's password.
    pub(crate) fn against(endpoints: &[String]) -> ConnectFlags {
        let mut given = ClusterFlags::default();
        endpoints.clone_into(&mut given.endpoints);
        ConnectFlags {
            given,
            variables: "AGAINST",
            ..ConnectFlags::default()
        }
    }

    /// Returns the connection to a deployed cluster. No variable applies, because it may be for another one.
    pub(crate) fn deployed(
        endpoints: Vec<String>,
        cacert: &Path,
        certificate: &Path,
    ) -> ConnectFlags {
        ConnectFlags {
            given: ClusterFlags {
                endpoints,
                cacert: Some(cacert.into()),
                cert: Some(certificate.into()),
                key_file: Some(certificate.into()),
                ..ClusterFlags::default()
            },
            ..ConnectFlags::default()
        }
    }

    /// Replaces the endpoints.
    pub(crate) fn keep(&mut self, endpoints: &[Endpoint]) {
        self.given.endpoints = endpoints.iter().map(ToString::to_string).collect();
        self.given.discovery_srv = None;
    }

    /// Returns whether the command line names the cluster.
    pub(crate) fn names_cluster(&self) -> bool {
        !self.given.endpoints.is_empty() || self.given.discovery_srv.is_some()
    }

    /// Returns the endpoints and the credentials. Reads files, but does not connect.
    pub(crate) fn resolve(&self) -> Result<(Vec<Endpoint>, Access), Failure> {
        let (flags, login) = self.with_variables()?;
        let files = flags
            .files()
            .map_err(|_: FlagError| "--cert and --key must be given together")?;
        let parse = |text: &String| {
            parse(text, flags.prefers_tls())
                .map_err(|error| format!("{}_ENDPOINTS: {error}", self.variables))
        };
        let endpoints: Vec<_> = flags
            .members()?
            .iter()
            .map(parse)
            .collect::<Result<_, _>>()?;
        let metrics = &self.metrics_endpoints;
        if !metrics.is_empty() && metrics.len() != endpoints.len() {
            return Err(
                "--metrics-endpoints needs one URL for each endpoint, in their order".into(),
            );
        }
        let is_secure = endpoints.iter().chain(metrics).any(Endpoint::is_secure);
        let mut access = Access::load(is_secure.then_some(files), login)?;
        access.metrics_endpoints = endpoints.iter().cloned().zip(metrics.clone()).collect();
        Ok((endpoints, access))
    }

    /// Passes the flags to a child process.
    pub(crate) fn export(&self, command: &mut Command) -> Result<(), Failure> {
        let (flags, login) = self.with_variables()?;
        Ok(flags.export(login, command)?)
    }

    /// Returns the flags, with a variable in place of each missing one.
    fn with_variables(&self) -> Result<(ClusterFlags, Option<Login>), String> {
        let (prefix, mut flags) = (self.variables, self.given.clone());
        let raw = |name| variable(&format!("{prefix}_{name}")).filter(|_| !prefix.is_empty());
        let text = |name| {
            let text = raw(name).map(OsString::into_string).transpose();
            text.map_err(|_| format!("{prefix}_{name} is not UTF-8; convert its value"))
        };
        let switch = |name| match text(name)?.map(|text| text.to_ascii_lowercase()).as_deref() {
            None => Ok(None),
            Some("1" | "t" | "true") => Ok(Some(true)),
            Some("0" | "f" | "false") => Ok(Some(false)),
            Some(text) => Err(format!(
                "{prefix}_{name}: {text:?} is neither true nor false"
            )),
        };
        if flags.endpoints.is_empty() {
            flags.endpoints.extend(text("ENDPOINTS")?);
        }
        if flags.endpoints.is_empty() {
            flags.discovery_srv = flags.discovery_srv.or(text("DISCOVERY_SRV")?);
        }
        flags.discovery_srv_name = flags.discovery_srv_name.or(text("DISCOVERY_SRV_NAME")?);
        flags.cacert = flags.cacert.or(raw("CACERT").map(Into::into));
        flags.cert = flags.cert.or(raw("CERT").map(Into::into));
        flags.key_file = flags.key_file.or(raw("KEY").map(Into::into));
        flags.insecure_transport = flags.insecure_transport.or(switch("INSECURE_TRANSPORT")?);
        flags.insecure_skip_tls_verify |= switch("INSECURE_SKIP_TLS_VERIFY")? == Some(true);
        if !flags.login.as_ref().is_some_and(|user| user.contains(':')) {
            flags.password = flags.password.or(text("PASSWORD")?);
        }
        flags.login = flags.login.or(text("USER")?);
        let missing = || format!("the user has no password; set {prefix}_PASSWORD");
        let login = flags.login(|| Err(missing()))?;
        if login.is_none() && flags.login.iter().any(|user| !user.is_empty()) {
            return Err(missing());
        }
        Ok((flags, login))
    }
}

/// Checks an endpoint, but keeps its text, because a missing scheme depends on other flags. Unlike etcdctl, rejects a URL
/// with a password, which would reach the results.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    parse(text, false).map(|_| text.to_owned())
}

fn metrics_endpoint(text: &str) -> Result<Endpoint, String> {
    parse(text.strip_suffix("/metrics").unwrap_or(text), false)
}

pub(crate) fn parse(text: &str, prefers_tls: bool) -> Result<Endpoint, String> {
    parse_endpoint(text, prefers_tls)
        .map_err(|_| format!("{text:?} is not an endpoint such as http://127.0.0.1:2379"))
}

/// Returns the command line of this process for a result, which must not contain a password.
pub(crate) fn command_line() -> Vec<String> {
    without_passwords(std::env::args_os().map(|word| word.to_string_lossy().into_owned()))
}

fn without_passwords(arguments: impl Iterator<Item = String>) -> Vec<String> {
    const SECRET_FLAGS: [&str; 4] = ["--password", "--ssh", "--fault-command", "--heal-command"];
    let mut shown: Vec<String> = Vec::new();
    for mut word in arguments {
        let secret_at = match shown.last().map(String::as_str) {
            Some(flag)
                if SECRET_FLAGS.contains(&flag) && (flag != "--ssh" || !word.starts_with("--")) =>
            {
                Some(0)
            }
            _ if let Some((flag, _)) = word.split_once('=')
                && SECRET_FLAGS.contains(&flag) =>
            {
                Some(flag.len() + 1)
            }
            flag if flag == Some("--user") || word.starts_with("--user=") => {
                word.find(':').map(|colon| colon + 1)
            }
            _ => None,
        };
        if let Some(at) = secret_at {
            word.replace_range(at.., "***");
        }
        shown.push(word);
    }
    shown
}

#[cfg(test)]
mod tests {
    /// Goal: no form of a password reaches a result, and other values stay.
    #[test]
    fn hides_passwords() {
        let line = "--user a:b:c --user=a:b --user a --password x --password=x=y --heal-command x --ssh=x --ssh --endpoints h:1";
        let shown = super::without_passwords(line.split(' ').map(str::to_owned));
        assert_eq!(
            shown.join(" "),
            "--user a:*** --user=a:*** --user a --password *** --password=*** --heal-command *** --ssh=*** --ssh --endpoints h:1"
        );
    }
}
