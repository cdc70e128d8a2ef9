//! The header `Origin`, by which a browser names the web page that has caused a request.
//!
//! A browser sends a form or opens a WebSocket for any page without asking the server first. So a port must reject a
//! foreign page before the request has an effect: omitting the CORS headers only hides the response.

use std::net::IpAddr;

use url::Url;

/// Returns whether two texts name one origin. Case, a default port and a trailing slash do not matter.
pub fn is_equal(one: &str, other: &str) -> bool {
    // An origin of another scheme, such as that of a browser extension, equals only its own text.
    let origin = |text| Url::parse(text).map(|url| url.origin());
    one.eq_ignore_ascii_case(other) || origin(one).is_ok_and(|one| Ok(one) == origin(other))
}

/// Returns whether the page of `origin` was loaded from `authority`, the host and port of the request.
pub fn is_same(origin: &str, authority: &str) -> bool {
    origin.split_once("://").is_some_and(|(scheme, own)| {
        !own.is_empty() && is_equal(origin, &format!("{scheme}://{authority}"))
    })
}

/// Returns whether the host of `authority` comes from DNS. The owner of a page can point such a name at any address.
pub fn has_dns_name(authority: &str) -> bool {
    let host = host_of(authority);
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    address.is_err() && !host.eq_ignore_ascii_case("localhost")
}

/// Returns an authority without its port; brackets go with it, as in Go.
pub fn host_of(authority: &str) -> &str {
    let Some((host, port)) = authority.rsplit_once(':') else {
        return authority;
    };
    match host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
    {
        Some(address) => address,
        // Several colons and no brackets: an address alone.
        None if host.contains(':') || port.contains(']') => authority,
        None => host,
    }
}
