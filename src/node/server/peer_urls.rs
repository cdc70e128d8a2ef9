//! Comparison of peer URLs by the sockets that they lead to, so that a name may stand for its address.
//!
//! Ids never depend on a lookup: they are computed from the texts in `--initial-cluster`. Blocks: call it before the
//! cores start.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use kontiki_client::{Retry, now};
use kontiki_host::dial::hosts::look_up;

use crate::config::{ConfigError, Founding, Url, Urls, flags, texts};

/// Time for which failed lookups are retried, as in etcd. The name of a new pod resolves only after a while.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(30);
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// Checks that a new cluster lists this member at the sockets that it advertises.
///
/// # Errors
/// The URLs differ, or a name that the comparison needs does not resolve.
pub fn check_advertised(founding: &Founding, advertised: &[Url]) -> Result<(), ConfigError> {
    let listed = founding.own_urls();
    let should_retry = |error: &io::Error| {
        tracing::warn!("waiting to compare this member's peer URLs: {error}");
        true
    };
    let retry = Retry::every(LOOKUP_PAUSE).until(now() + LOOKUP_TIME_MAX);
    let reason = match retry.run(should_retry, || are_same_sockets(listed, advertised)) {
        Ok(true) => return Ok(()),
        Ok(false) => "they must have the same schemes, addresses and ports".to_owned(),
        Err(error) => format!("{error}; fix the name, or write the same URLs in both flags"),
    };
    Err(ConfigError::PeerUrlsDiffer {
        listed: texts(listed).join(","),
        advertised: texts(advertised).join(","),
        reason,
    })
}

/// Returns whether a member with the default advertised URL listens on all interfaces, and is listed at one of them.
/// etcd advertises the address of its host in that case.
pub(super) fn is_listed_at_host(founding: &Founding, urls: &Urls) -> bool {
    let ([listed], [advertised]) = (founding.own_urls(), urls.advertise_peer.as_slice()) else {
        return false;
    };
    let is_default = flags::find("initial-advertise-peer-urls")
        .is_some_and(|flag| flag.default == advertised.as_str());
    let listens = urls.listen_peer.iter().any(|url| {
        let address = url.socket_address();
        address.ip().is_unspecified()
            && (url.is_secure(), address.port()) == (listed.is_secure(), listed.port())
    });
    // Only an address of this host can be bound.
    let is_own = |found: Vec<_>| UdpSocket::bind(found.as_slice()).is_ok();
    is_default && listens && look_up(listed.host(), 0).is_ok_and(is_own)
}

/// Returns whether the lists are equally long, and each URL shares a socket with a URL of the other list.
pub(super) fn are_same_sockets(these: &[Url], those: &[Url]) -> io::Result<bool> {
    Ok(these.len() == those.len() && covers(these, those)? && covers(those, these)?)
}

fn covers(these: &[Url], those: &[Url]) -> io::Result<bool> {
    for url in those.iter().filter(|url| !these.contains(url)) {
        if !is_among(url, these)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether `url` shares a socket with any of `others`. A failed lookup counts only if nothing matches.
pub(super) fn is_among(url: &Url, others: &[Url]) -> io::Result<bool> {
    let mut outcome = Ok(false);
    for other in others {
        match is_same_socket(url, other) {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

fn is_same_socket(one: &Url, other: &Url) -> io::Result<bool> {
    if (one.is_secure(), one.port()) != (other.is_secure(), other.port()) {
        return Ok(false);
    }
    if one.host().eq_ignore_ascii_case(other.host()) {
        return Ok(true);
    }
    let (these, those) = (addresses(one.host())?, addresses(other.host())?);
    Ok(these.iter().any(|address| those.contains(address)))
}

fn addresses(host: &str) -> io::Result<Vec<IpAddr>> {
    let found = look_up(host, 0);
    let found =
        found.map_err(|error| io::Error::other(format!("cannot resolve {host}: {error}")))?;
    Ok(found
        .iter()
        .map(|socket| socket.ip().to_canonical())
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: spellings and order do not matter. Schemes, addresses, ports and surplus URLs do.
    #[test]
    fn lists_of_urls() {
        let check = |these: &str, those: &str, expected| {
            let [these, those]: [Vec<Url>; 2] = [these, those].map(|text| {
                text.split(',')
                    .map(|url| Url::parse(url).unwrap())
                    .collect()
            });
            assert_eq!(
                are_same_sockets(&these, &those).unwrap(),
                expected,
                "{these:?}"
            );
            assert_eq!(
                are_same_sockets(&those, &these).unwrap(),
                expected,
                "{these:?}"
            );
        };
        check("http://a:1,http://b:1", "http://b:1,http://a:1", true);
        check("HTTP://A:01", "http://a:1", true);
        check("http://[0:0::1]:1", "http://[::1]:1", true);
        check("http://[::ffff:127.0.0.1]:1", "http://127.0.0.1:1", true);
        check("http://127.0.0.2:1", "http://127.0.0.1:1", false);
        check("https://a:1", "http://a:1", false);
        check("http://a:1,http://A:1", "http://a:1", false);
        check("http://a:1,http://A:1", "http://a:1,http://a:2", false);
    }
}
