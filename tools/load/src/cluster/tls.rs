//! Mutual TLS for clients and peers, with one self-signed certificate for all of them.
//!
//! Each member keeps a plain client port for status requests and metrics.

use std::io;

use kontiki_harness::cluster::Members;
use kontiki_harness::server::free_port;
use kontiki_host::tls::ClientFiles;

use crate::wire::Access;

/// Writes the certificate, adds ports and flags to the members, and returns the credentials of a client.
pub(super) fn prepare(members: &mut Members) -> io::Result<Access> {
    let made =
        rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).map_err(io::Error::other)?;
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| members.home().join(name));
    std::fs::write(&cert, made.cert.pem())?;
    std::fs::write(&key, made.signing_key.serialize_pem())?;
    for member in &mut members.options {
        member.has_peer_tls = true;
        member.tls_port = Some(free_port()?);
        for prefix in ["--", "--peer-"] {
            member.extra.extend([
                format!("{prefix}cert-file={}", cert.display()),
                format!("{prefix}key-file={}", key.display()),
                format!("{prefix}trusted-ca-file={}", cert.display()),
                format!("{prefix}client-cert-auth"),
            ]);
        }
    }
    let files = ClientFiles {
        ca_file: Some(cert.clone()),
        own: Some((cert, key)),
        ..ClientFiles::default()
    };
    Access::load(Some(files), None).map_err(io::Error::other)
}
