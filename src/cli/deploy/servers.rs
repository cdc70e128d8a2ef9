//! Certificates of the client port that another CA has issued: their checks, and the way to a member that has one.
//!
//! That CA only verifies servers. It must never reach a host's `ca.crt`, which admits clients and marks the host as this
//! cluster's.

use std::net::ToSocketAddrs as _;
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use kontiki_host::clock;
use kontiki_host::tls::certificate::Certificate;
use kontiki_host::tls::files::{certificates, file_error};
use kontiki_host::tls::identity::check_server;
use kontiki_node::config::Url;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::authority::{blocks, chain_of, pem_block};
use super::error::Error;
use super::files::{CA_PATH, DROP_IN_PATH, SERVER_CA_PATH, SERVER_PATH};
use super::gateways;
use super::inventory::{Host, Inventory};
use super::report::{Report, expiry, unit_settings};

/// Time before the end of a certificate from which `--status` warns.
const NOTICE: SignedDuration = SignedDuration::from_hours(30 * 24);
const BLOCK_END: &str = "-----END CERTIFICATE-----\n";

/// Returns the certificates of a file as PEM, without any key or other text.
pub(super) fn read_certificates(path: &Path) -> Result<String, Error> {
    let all = certificates(path)?;
    Ok(all
        .iter()
        .map(|der| pem_block("CERTIFICATE", der))
        .collect())
}

/// Checks the files of a host, if it has any. Returns its chain and its key as one text.
pub(super) fn read(inventory: &Inventory, host: &Host) -> Result<Option<String>, Error> {
    let (Some(cert), Some(key), Some(ca)) =
        (&host.server_cert, &host.server_key, &inventory.server_ca)
    else {
        return Ok(None);
    };
    let hosts = check_server(cert, key, ca)?;
    let require = |name: &str, need: &str| match hosts.contains(name) {
        true => Ok(()),
        false => Err(Error::MissingName(cert.clone(), name.into(), need.into())),
    };
    for name in &host.names {
        require(name, &format!("{} has in `names`", host.name))?;
    }
    if host.own_name.is_none() {
        let need = format!(
            "its clients dial while `names` has no name of {} alone",
            host.name
        );
        require(&host.address.to_string(), &need)?;
    }
    for client in inventory.clients.iter().filter(|client| !client.retired) {
        let address =
            gateways::listen_address(inventory, client).expect("the inventory was checked");
        let (name, _) = address.rsplit_once(':').expect("the address has a port");
        require(
            name,
            &format!(
                "applications dial at the gateway on {} (listen-addr)",
                client.name
            ),
        )?;
    }
    let mut chain = read_certificates(cert)?;
    // Applications may trust only the root, so they need the intermediates from the file of the CA too.
    let known = blocks(&(chain.clone() + &read_certificates(ca)?));
    let leaf = known[0]
        .parse_x509()
        .map_err(|error| file_error(cert, &error))?;
    for link in chain_of(&leaf, &known).split_inclusive(BLOCK_END) {
        if !chain.contains(link) {
            chain += link;
        }
    }
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| file_error(key, &error))?;
    let label = match secret {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    Ok(Some(chain + &pem_block(label, secret.secret_der())))
}

/// Fails if the name of a member does not lead this machine to it. Another member might respond in its place.
pub(super) fn check_lookups(inventory: &Inventory) -> Result<(), Error> {
    let mut members = inventory.members();
    match members.find(|host| !leads_to(inventory, &host.advertised_url(), host)) {
        Some(host) => Err(Error::Lookup(
            host.own_name.clone().unwrap_or_default(),
            host.address,
        )),
        None => Ok(()),
    }
}

/// Returns the URL for a member that presents `pem`. That certificate may predate the inventory's names.
pub(super) fn url_for(inventory: &Inventory, host: &Host, pem: &str, report: &Report) -> String {
    let urls = [
        Some(host.advertised_url()),
        advertised(report),
        Some(host.client_url()),
    ];
    let mut urls = urls.into_iter().flatten();
    // The name of a retired host may have moved to its replacement.
    let found =
        urls.find(|url| (pem.is_empty() || names(pem, url)) && leads_to(inventory, url, host));
    found.unwrap_or_else(|| {
        if host.retired {
            host.client_url()
        } else {
            host.advertised_url()
        }
    })
}

/// Returns whether a certificate of `pem` has its issuer's name among `cas`. Verifies nothing.
pub(super) fn is_issued_by(pem: &str, cas: &str) -> bool {
    let (chain, cas) = (blocks(pem), blocks(cas));
    let cas = Vec::from_iter(cas.iter().flat_map(|block| block.parse_x509()));
    let mut chain = chain.iter().flat_map(|block| block.parse_x509());
    chain.any(|link| cas.iter().any(|ca| ca.subject() == link.issuer()))
}

/// Returns whether the gateways, as they were deployed with this host, accept `pem` from it.
pub(super) fn suits_gateways(pem: &str, report: &Report) -> bool {
    is_issued_by(pem, &(report.text(SERVER_CA_PATH) + &report.text(CA_PATH)))
        && advertised(report).is_none_or(|url| names(pem, &url))
}

/// Returns a warning for the certificate of a host's client port, and for its CAs, if they expire soon.
pub(super) fn warnings(host: &Host, report: &Report) -> Vec<String> {
    let now = Timestamp::UNIX_EPOCH + clock::wall();
    let files = [
        (SERVER_PATH, "the server certificate"),
        (SERVER_CA_PATH, "a CA of the server certificates"),
    ];
    let warning = |(path, subject)| {
        let end = expiry(&report.text(path)).filter(|end| end.duration_since(now) < NOTICE)?;
        Some(format!(
            "{subject} on {} {} on {}; deploy a new one",
            host.name,
            if end < now { "has expired" } else { "expires" },
            end.strftime("%F")
        ))
    };
    files.into_iter().filter_map(warning).collect()
}

fn advertised(report: &Report) -> Option<String> {
    unit_settings(&report.text(DROP_IN_PATH)).remove("advertise-client-urls")
}

/// Returns whether the first certificate of `pem` is for the host of a URL.
fn names(pem: &str, url: &str) -> bool {
    let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).ok();
    let leaf = leaf.and_then(|der| Certificate::parse(&der).ok());
    leaf.zip(Url::parse(url).ok())
        .is_some_and(|(leaf, url)| leaf.hosts.contains(url.host()))
}

/// Returns whether a URL resolves to this host, and to no other one of the inventory.
fn leads_to(inventory: &Inventory, url: &str, host: &Host) -> bool {
    let found = url.trim_start_matches("https://").to_socket_addrs();
    let found = Vec::from_iter(found.into_iter().flatten().map(|socket| socket.ip()));
    let mut hosts = inventory.hosts.iter();
    hosts.all(|other| found.contains(&other.address) == (other.name == host.name))
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::super::authority::subject;
    use super::*;

    /// Returns what a host gets, or the error, after a change of its certificate and of the files.
    fn outcome(
        more: &str,
        change: fn(&mut CertificateParams),
        files: fn([&str; 5]) -> [String; 3],
    ) -> String {
        let authority = |name| {
            let mut params = subject(name, 90, &[]);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let new_key = || KeyPair::generate().unwrap();
        let root = CertifiedIssuer::self_signed(authority("Root"), new_key()).unwrap();
        let issuer = CertifiedIssuer::signed_by(authority("Issuer"), new_key(), &root).unwrap();
        let (mut params, key) = (subject("a", 60, &[ServerAuth]), new_key());
        params.subject_alt_names = CertificateParams::new(["*.example".into()])
            .unwrap()
            .subject_alt_names;
        change(&mut params);
        let leaf = params.signed_by(&key, &issuer).unwrap().pem();
        let texts = files([
            &leaf,
            &issuer.pem(),
            &root.pem(),
            &key.serialize_pem(),
            &new_key().serialize_pem(),
        ]);
        let home = tempfile::tempdir().unwrap();
        for (name, text) in ["a.crt", "a.key", "ca.crt"].into_iter().zip(texts) {
            std::fs::write(home.path().join(name), text).unwrap();
        }
        let text = format!(
            "cluster: c\npackage: p\nserver-ca: ca.crt
hosts:\n- {{name: a, address: 10.0.0.1, server-cert: a.crt, server-key: a.key, {more}"
        );
        let inventory =
            Inventory::read(text.as_bytes(), &home.path().join("inventory.yaml")).unwrap();
        match read(&inventory, &inventory.hosts[0]) {
            Ok(pem) => {
                Vec::from_iter(blocks(&pem.unwrap()).into_iter().map(|block| block.label)).join(",")
            }
            Err(error) => error.to_string(),
        }
    }

    const NAMED: &str = "names: [a.example]}";

    fn usual([leaf, issuer, root, key, _]: [&str; 5]) -> [String; 3] {
        [[leaf, issuer].concat(), key.into(), root.into()]
    }

    /// Goal: a host gets the leaf, its intermediate and its key, however the files divide them.
    #[test]
    fn host_gets_a_whole_chain() {
        type Layout = fn([&str; 5]) -> [String; 3];
        let layouts: [Layout; 4] = [
            usual,
            |[leaf, issuer, root, key, _]| [leaf.into(), key.into(), [root, issuer].concat()],
            |[leaf, issuer, root, key, _]| {
                [
                    [key, leaf, issuer].concat(),
                    [key, leaf, issuer].concat(),
                    root.into(),
                ]
            },
            |texts| {
                usual(texts).map(|text| {
                    format!("Bag Attributes\n{text}")
                        .trim()
                        .replace('\n', "\r\n")
                })
            },
        ];
        for files in layouts {
            assert_eq!(
                outcome(NAMED, |_| {}, files),
                "CERTIFICATE,CERTIFICATE,PRIVATE KEY"
            );
        }
    }

    /// Goal: each wrong file is rejected with its cause.
    #[test]
    fn wrong_files_have_a_cause() {
        let gateway = format!("{NAMED}\nclients: [{{name: app, address: 10.0.0.2}}]");
        let other_key =
            |[leaf, issuer, root, _, other]: [&str; 5]| usual([leaf, issuer, root, other, ""]);
        let no_issuer = |[leaf, _, root, key, _]: [&str; 5]| usual([leaf, "", root, key, ""]);
        for (text, expected) in [
            (
                outcome(NAMED, |_| {}, other_key),
                "does not belong to the certificate",
            ),
            (
                outcome(NAMED, |_| {}, no_issuer),
                "append the intermediate CAs",
            ),
            (
                outcome("names: [a.example, etcd.test]}", |_| {}, usual),
                "lacks etcd.test",
            ),
            (outcome("}", |_| {}, usual), "lacks 10.0.0.1"),
            (
                outcome(&gateway, |_| {}, usual),
                "lacks 127.0.0.1, which applications dial",
            ),
            (
                outcome(NAMED, |leaf| leaf.not_after = leaf.not_before, usual),
                "has expired",
            ),
            (
                outcome(NAMED, |leaf| leaf.not_before = leaf.not_after, usual),
                "not yet valid",
            ),
            (
                outcome(
                    NAMED,
                    |leaf| leaf.extended_key_usages = vec![ClientAuth],
                    usual,
                ),
                "lacks serverAuth",
            ),
        ] {
            assert!(text.contains(expected), "{text}");
        }
    }

    /// Goal: the status warns from 30 days before the end of a server certificate.
    #[test]
    fn warns_in_time() {
        let host = serde_json::from_str(r#"{"name": "a", "address": "127.0.0.1"}"#).unwrap();
        for (days, count) in [(31, 0), (29, 1)] {
            let pem = subject("a", days, &[])
                .self_signed(&KeyPair::generate().unwrap())
                .unwrap()
                .pem();
            let report = Report(
                pem.lines()
                    .map(|line| format!("{SERVER_PATH} {line}\n"))
                    .collect(),
            );
            assert_eq!(warnings(&host, &report).len(), count);
        }
    }
}
