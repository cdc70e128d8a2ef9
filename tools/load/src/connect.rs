//! Connection flags of etcdctl, and their `ETCDCTL_` variables. A flag overrides its variable.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

use crate::flags::Failure;
use crate::wire::{Access, Endpoint, Login, TlsOptions, client_config};

const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";

#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection, also as variables such as ETCDCTL_ENDPOINTS")]
pub(crate) struct ConnectFlags {
    /// Endpoints: http://host:port, https://host:port or host:port [default: 127.0.0.1:2379].
    #[arg(long, value_delimiter = ',', value_parser = endpoint)]
    pub(crate) endpoints: Vec<String>,
    #[command(flatten)]
    tls: TlsOptions,
    /// If false, endpoints without a scheme use TLS even without the flags above.
    #[arg(long, value_name = "BOOL", value_parser = boolean, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_transport: Option<bool>,
    /// User, or user:password.
    #[arg(long)]
    user: Option<String>,
    /// Password of the user.
    #[arg(long)]
    password: Option<String>,
    /// Prefix of the variables.
    #[arg(skip = "ETCDCTL")]
    variables: &'static str,
}

impl ConnectFlags {
    /// Returns the connection to a second cluster. It has its own variables, so that it never gets the first one's password.
    pub(crate) fn against(endpoints: &[String]) -> ConnectFlags {
        ConnectFlags {
            endpoints: endpoints.to_vec(),
            variables: "AGAINST",
            ..ConnectFlags::default()
        }
    }

    /// Returns the endpoints and the credentials. Reads files, but does not connect.
    pub(crate) fn resolve(&self) -> Result<(Vec<Endpoint>, Access), Failure> {
        let file = |flag: &Option<PathBuf>, name| {
            flag.clone()
                .or_else(|| self.variable(name).map(PathBuf::from))
        };
        let tls = TlsOptions {
            cacert: file(&self.tls.cacert, "CACERT"),
            cert: file(&self.tls.cert, "CERT"),
            key: file(&self.tls.key, "KEY"),
            insecure_skip_tls_verify: self.tls.insecure_skip_tls_verify
                || self.switch("INSECURE_SKIP_TLS_VERIFY")? == Some(true),
        };
        let insecure = self
            .insecure_transport
            .or(self.switch("INSECURE_TRANSPORT")?);
        let prefers_tls = tls != TlsOptions::default() || insecure == Some(false);
        let mut endpoints = Vec::new();
        for text in self.listed()?.trim().trim_end_matches(',').split(',') {
            let parsed = text.trim().parse::<Endpoint>();
            let endpoint =
                endpoints.push_mut(parsed.map_err(|error| format!("ETCDCTL_ENDPOINTS: {error}"))?);
            endpoint.tls |= prefers_tls && !text.contains("://");
        }
        let config = endpoints
            .iter()
            .any(|endpoint| endpoint.tls)
            .then(|| client_config(&tls));
        Ok((endpoints, Access::new(config.transpose()?, self.login()?)))
    }

    /// Passes the flags to a child process as variables, which other users cannot read.
    pub(crate) fn export(&self, command: &mut Command) -> Result<(), Failure> {
        let endpoints = Vec::from_iter(self.resolve()?.0.iter().map(Endpoint::to_string));
        command.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        let tls = &self.tls;
        for (name, file) in [
            ("ETCDCTL_CACERT", &tls.cacert),
            ("ETCDCTL_CERT", &tls.cert),
            ("ETCDCTL_KEY", &tls.key),
        ] {
            command.envs(file.iter().map(|file| (name, file)));
        }
        if tls.insecure_skip_tls_verify {
            command.env("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true");
        }
        let Login { user, password } = self.login()?.unwrap_or_default();
        command
            .env("ETCDCTL_USER", user)
            .env("ETCDCTL_PASSWORD", password);
        Ok(())
    }

    /// Returns a variable. An empty variable counts as missing.
    fn variable(&self, name: &str) -> Option<OsString> {
        std::env::var_os(format!("{}_{name}", self.variables)).filter(|value| !value.is_empty())
    }

    fn text(&self, name: &str) -> Result<Option<String>, String> {
        let text = self.variable(name).map(OsString::into_string).transpose();
        text.map_err(|_| format!("{}_{name} is not UTF-8; convert its value", self.variables))
    }

    fn switch(&self, name: &str) -> Result<Option<bool>, String> {
        let value = self.text(name)?.map(|text| boolean(&text));
        value
            .transpose()
            .map_err(|error| format!("{}_{name}: {error}", self.variables))
    }

    fn listed(&self) -> Result<String, Failure> {
        match self.text("ENDPOINTS")? {
            _ if !self.endpoints.is_empty() => Ok(self.endpoints.join(",")),
            Some(listed) => Ok(listed),
            None if self.variable("DISCOVERY_SRV").is_some() => {
                Err("ETCDCTL_DISCOVERY_SRV is not supported; give --endpoints".into())
            }
            None => Ok(ENDPOINT_DEFAULT.to_owned()),
        }
    }

    fn login(&self) -> Result<Option<Login>, Failure> {
        let user = self.user.clone().or(self.text("USER")?);
        let Some(user) = user.filter(|user| !user.is_empty()) else {
            return Ok(None);
        };
        let has_both = self.user.is_some() && user.contains(':');
        let password = self
            .password
            .clone()
            .or(self.text("PASSWORD")?.filter(|_| !has_both));
        let (user, password) = match &password {
            Some(password) => (user.as_str(), password.as_str()),
            None => user.split_once(':').ok_or_else(|| {
                format!("the user has no password; set {}_PASSWORD", self.variables)
            })?,
        };
        Ok(Some(Login {
            user: user.to_owned(),
            password: password.to_owned(),
        }))
    }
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

fn boolean(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err(format!("{text:?} is neither true nor false")),
    }
}

/// Checks an endpoint, but keeps its text, because a missing scheme depends on other flags.
pub(crate) fn endpoint(text: &str) -> Result<String, crate::wire::EndpointError> {
    text.trim().parse::<Endpoint>().map(|_| text.to_owned())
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
