//! Server names for hosts that etcd accepts and rustls rejects, such as `db.1` or `db-.example`.
//!
//! rustls gets a valid stand-in that encodes the host: `db_.1_.invalid`. It is never sent. The verifier decodes it, and checks
//! the certificate for the real host.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

/// End of each stand-in. All other labels also get an underscore, so that none ends with a hyphen.
const SUFFIX: &str = "_.invalid";

/// Returns the configuration and the server name for a connection to `host`.
///
/// # Errors
/// `host` is no address and no host name.
pub fn for_host(
    config: &Arc<ClientConfig>,
    host: &str,
) -> io::Result<(Arc<ClientConfig>, ServerName<'static>)> {
    let (name, is_stand_in) = encode(host)?;
    let mut config = Arc::clone(config);
    if is_stand_in {
        Arc::make_mut(&mut config).enable_sni = false;
    }
    Ok((config, name))
}

/// Returns whether a port accepts a client that sends `host` as its server name (SNI).
pub fn is_valid_server_name(host: &str) -> bool {
    ServerName::try_from(host).is_ok()
}

/// Returns the host that was given to [`for_host`]. rustls drops the final dot of an ordinary one.
pub(super) fn host_of(name: &ServerName<'_>) -> String {
    let name = name.to_str();
    match name.strip_suffix(SUFFIX) {
        Some(encoded) => encoded.replace("_.", "."),
        None => name.into_owned(),
    }
}

/// Returns the server name, and whether it is a stand-in.
fn encode(host: &str) -> io::Result<(ServerName<'static>, bool)> {
    // A host that looks like a stand-in is encoded too. Otherwise it would be checked as another host.
    let is_stand_in = !is_valid_server_name(host) || host.trim_end_matches('.').ends_with(SUFFIX);
    let text = match is_stand_in {
        true => host.replace('.', "_.") + SUFFIX,
        false => host.to_owned(),
    };
    let name = ServerName::try_from(text)
        .map_err(|_| io::Error::other(format!("{host:?} is no valid host name for TLS")))?;
    Ok((name, is_stand_in))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the verifier sees exactly the host that was dialed, and ordinary hosts keep their SNI.
    #[test]
    fn stand_ins_are_reversible() {
        let ordinary = ["db.test", "db_.test", "10.0.0.1", "::1"];
        let odd = [
            "db.1",
            "db.1.",
            "7",
            "db-.test",
            "a_.1",
            "db_.1_.invalid",
            "db_.invalid.",
        ];
        for host in ordinary.into_iter().chain(odd) {
            let (name, is_stand_in) = encode(host).unwrap();
            assert_eq!(host_of(&name), host);
            assert_eq!(is_stand_in, odd.contains(&host), "{host}");
        }
        assert_eq!(host_of(&encode("db.test.").unwrap().0), "db.test");
        assert!(encode("db 1").is_err());
    }
}
