//! Names in the certificate of the other side, which the handshake has verified.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::CommonState;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::io::dns::resolve;

/// Names of one certificate that are looked up.
const LOOKUPS_MAX: usize = 8;

/// Returns the common name of the other side.
#[must_use]
pub fn common_name(connection: &CommonState) -> Option<Arc<str>> {
    let (_, certificate) = parse_x509_certificate(leaf(connection)?).ok()?;
    // Of several names Go takes the last.
    let name = certificate
        .subject()
        .iter_common_name()
        .last()?
        .as_str()
        .ok()?;
    (!name.is_empty()).then(|| name.into())
}

/// Returns whether the certificate is valid for a host name or an address.
pub(super) fn is_for(connection: &CommonState, host: &str) -> bool {
    let parsed = leaf(connection).and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    parsed
        .zip(ServerName::try_from(host).ok())
        .is_some_and(|(parsed, host)| verify_server_name(&parsed, &host).is_ok())
}

/// Returns whether the certificate has an address, or a name that resolves to it.
pub(super) async fn is_for_address(connection: &CommonState, address: IpAddr) -> bool {
    if is_for(connection, &address.to_string()) {
        return true;
    }
    for name in host_names(connection).unwrap_or_default() {
        if resolve(&name, 0)
            .await
            .is_ok_and(|found| found.iter().any(|one| one.ip() == address))
        {
            return true;
        }
    }
    false
}

fn host_names(connection: &CommonState) -> Option<Vec<String>> {
    let (_, certificate) = parse_x509_certificate(leaf(connection)?).ok()?;
    let names = &certificate
        .subject_alternative_name()
        .ok()??
        .value
        .general_names;
    let hosts = names.iter().filter_map(|name| match name {
        GeneralName::DNSName(host) => Some((*host).to_owned()),
        _ => None,
    });
    Some(hosts.take(LOOKUPS_MAX).collect())
}

fn leaf(connection: &CommonState) -> Option<&CertificateDer<'static>> {
    connection.peer_certificates()?.first()
}
