//! Hosts of a certificate, matched as in Go. The common name is never a host.

use std::net::IpAddr;

/// Hosts of one certificate in an error text.
const SHOWN_MAX: usize = 16;

/// Host names and addresses among the alternative names of a certificate.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Hosts {
    pub names: Vec<String>,
    /// IPv4 addresses are never mapped to IPv6 here.
    pub addresses: Vec<IpAddr>,
}

impl Hosts {
    /// Returns whether the certificate is valid for a host name or an address.
    pub fn contains(&self, host: &str) -> bool {
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        match bare.unwrap_or(host).parse::<IpAddr>() {
            Ok(address) => self.addresses.contains(&address.to_canonical()),
            Err(_) => self.names.iter().any(|name| matches(name, host)),
        }
    }

    pub(super) fn shown(&self) -> Vec<String> {
        let addresses = self.addresses.iter().map(ToString::to_string);
        addresses
            .chain(self.names.iter().cloned())
            .take(SHOWN_MAX)
            .collect()
    }
}

/// A wildcard stands for the whole first label. A text that is no valid host name matches only itself.
fn matches(name: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    let domain = name.strip_prefix("*.");
    if !is_valid(relative) || !is_valid(domain.unwrap_or(name)) {
        return !relative.is_empty() && name.eq_ignore_ascii_case(host);
    }
    match domain {
        Some(domain) => relative
            .split_once('.')
            .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => name.eq_ignore_ascii_case(relative),
    }
}

fn is_valid(host: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    host.split('.')
        .all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
}
