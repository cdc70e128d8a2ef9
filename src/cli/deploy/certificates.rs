//! The certificates of a cluster, in a private directory beside the inventory.
//!
//! Clients and peers have separate authorities, so no client can pose as a member. Their keys never leave this
//! machine. A certificate shares a file with its key, so a rename replaces both.

use std::path::{Path, PathBuf};

use kontiki_host::tls::ClientFiles;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{CertificateParams, SanType};

use super::authority::{Authority, CERTIFICATE_DAYS, Mode, store, subject};
use super::error::Error;
use super::files::digest;
use super::inventory::{Host, Inventory};
use super::rotation::{self, Stage};
use super::servers::read_certificates;

/// Hosts that a client of a TCP gateway dials. Only the certificates of the client port have them.
pub(super) const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

pub(super) struct Certificates {
    pub(super) directory: PathBuf,
    pub(super) stage: Option<Stage>,
    /// Signs the certificates of hosts for the client port.
    pub(super) clients: Authority,
    pub(super) peers: Authority,
    /// Signs the certificates of users. Differs from `clients` only during a rotation.
    pub(super) users: Authority,
    /// Texts of `ca.crt` that hosts may still have.
    earlier: Vec<String>,
    mode: Mode,
}

impl Certificates {
    pub(super) fn exist(directory: &Path) -> bool {
        directory.join("root.pem").exists()
    }

    /// Reads the authorities. The first run makes those that the operator has not supplied.
    pub(super) fn open(directory: &Path) -> Result<Certificates, Error> {
        Certificates::load(directory, Mode::Store)
    }

    /// Like [`Self::open`], but keeps all that it makes or renews in memory.
    pub(super) fn preview(directory: &Path) -> Result<Certificates, Error> {
        Certificates::load(directory, Mode::Preview)
    }

    fn load(directory: &Path, mode: Mode) -> Result<Certificates, Error> {
        let directory = std::path::absolute(directory).map_err(Error::file(directory))?;
        let stage = Stage::read(&directory)?;
        let open = |name, signs_from| match stage {
            Some(stage) => stage.authority(&directory, name, signs_from),
            // After the first certificate, a new authority would split the cluster.
            None if Certificates::exist(&directory) => Authority::open(&directory, name),
            None => Authority::create(&directory, name, mode),
        };
        let (users, peers) = (open("ca", Stage::Clients)?, open("peer-ca", Stage::Hosts)?);
        peers.check_separate(&users)?;
        if stage.is_some() && mode == Mode::Store {
            users.save(&directory, "ca")?;
            peers.save(&directory, "peer-ca")?;
        }
        Ok(Certificates {
            clients: open("ca", Stage::Hosts)?,
            earlier: rotation::earlier_texts(&directory)?,
            directory,
            stage,
            mode,
            peers,
            users,
        })
    }

    /// Returns whether a host with this digest of `ca.crt` was deployed from this directory.
    pub(super) fn is_own(&self, found: &str) -> bool {
        self.earlier
            .iter()
            .chain([&self.clients.pem])
            .any(|text| digest(text) == found)
    }

    /// Returns the files of a client with the user `root`.
    pub(super) fn operator(&self) -> Result<ClientFiles, Error> {
        self.client("root", &self.directory.join("root.pem"))
    }

    pub(super) fn client(&self, user: &str, path: &Path) -> Result<ClientFiles, Error> {
        self.users.issue(
            path,
            subject(user, CERTIFICATE_DAYS, &[ClientAuth]),
            self.mode,
        )?;
        Ok(ClientFiles {
            ca_file: Some(self.directory.join("ca.crt")),
            own: Some((path.into(), path.into())),
            ..ClientFiles::default()
        })
    }

    /// Lets a client verify all members, also those with a certificate of the inventory's `server-ca`.
    pub(super) fn trust_servers(
        &self,
        inventory: &Inventory,
        mut client: ClientFiles,
    ) -> Result<ClientFiles, Error> {
        if let Some(server_ca) = &inventory.server_ca {
            let path = client.ca_file.insert(self.directory.join("all-cas.crt"));
            if self.mode == Mode::Store {
                store(path, self.with_own_ca(&read_certificates(server_ca)?))?;
            }
        }
        Ok(client)
    }

    /// Returns all CAs that may have issued the certificate of a client port.
    pub(super) fn with_own_ca(&self, server_ca: &str) -> String {
        format!("{server_ca}{}", self.clients.pem)
    }

    /// Includes the chain, for clients that trust only the root of an intermediate authority.
    pub(super) fn server(&self, host: &Host) -> Result<String, Error> {
        let (path, mut subject) = (self.path(host, "server"), host_subject(host, &[ServerAuth]));
        let names = LOOPBACK_HOSTS
            .map(String::from)
            .into_iter()
            .chain(host.names.clone());
        let more = CertificateParams::new(Vec::from_iter(names))?;
        subject.subject_alt_names.extend(more.subject_alt_names);
        Ok(self.clients.issue(&path, subject, self.mode)? + &self.clients.chain)
    }

    /// Names both addresses: peers check the source of a connection, and the host's routes choose that.
    pub(super) fn peer(&self, host: &Host) -> Result<String, Error> {
        let mut subject = host_subject(host, &[ServerAuth, ClientAuth]);
        subject
            .subject_alt_names
            .extend(host.peer_address.map(SanType::IpAddress));
        self.peers
            .issue(&self.path(host, "peer"), subject, self.mode)
    }

    /// A snapshot needs the user `root`.
    pub(super) fn backup(&self, host: &Host) -> Result<String, Error> {
        self.clients.issue(
            &self.path(host, "backup"),
            subject("root", CERTIFICATE_DAYS, &[ClientAuth]),
            self.mode,
        )
    }

    /// Probes need a user's name, but no permission.
    pub(super) fn gateway(&self, host: &Host) -> Result<String, Error> {
        let subject = subject("kontiki-gateway", CERTIFICATE_DAYS, &[ClientAuth]);
        self.users
            .issue(&self.path(host, "gateway"), subject, self.mode)
    }

    fn path(&self, host: &Host, purpose: &str) -> PathBuf {
        self.directory
            .join(format!("{}-{}-{purpose}.pem", host.name, host.address))
    }
}

fn host_subject(host: &Host, usages: &[ExtendedKeyUsagePurpose]) -> CertificateParams {
    let mut params = subject(&host.name, CERTIFICATE_DAYS, usages);
    params.subject_alt_names = vec![SanType::IpAddress(host.address)];
    params
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::{BasicConstraints, DnType, DnValue, IsCa, KeyIdMethod, KeyPair};
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, UnixTime};
    use rustls::server::WebPkiClientVerifier;

    use super::super::authority::{Flaw, RENEWAL_DAYS, read};
    use super::*;

    fn accepts(trusted: &str, pem: &str) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(trusted.as_bytes()).flatten(),
        );
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.into());
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        verifier
            .build()
            .unwrap()
            .verify_client_cert(&certificate, &[], UnixTime::now())
            .is_ok()
    }

    /// Returns the trusted CAs and the certificate of the operator, of a host's backup, and of a peer.
    fn deployed(directory: &Path) -> [(String, String); 3] {
        let host = serde_json::from_str(r#"{"name": "a", "address": "127.0.0.1"}"#).unwrap();
        let certificates = Certificates::open(directory).unwrap();
        certificates.operator().unwrap();
        let (backup, peer) = (
            certificates.backup(&host).unwrap(),
            certificates.peer(&host).unwrap(),
        );
        [
            ["ca.crt", "root.pem"]
                .map(|name| read(&directory.join(name)).unwrap())
                .into(),
            (certificates.clients.pem, backup),
            (certificates.peers.pem, peer),
        ]
    }

    /// Goal: successive stages accept each other, a stage can be repeated, and old certificates end up rejected.
    #[test]
    fn rotation_has_no_gap() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path();
        let mut history = vec![deployed(directory)];
        for stage in Stage::ALL {
            stage.enter(directory).unwrap();
            let now = deployed(directory);
            for (old, new) in history.last().unwrap().iter().zip(&now) {
                assert!(
                    accepts(&old.0, &new.1) && accepts(&new.0, &old.1),
                    "{stage:?}"
                );
            }
            stage.enter(directory).unwrap();
            assert_eq!(deployed(directory), now);
            history.push(now);
        }
        rotation::finish(directory).unwrap();
        let last = deployed(directory);
        assert_eq!(history.last(), Some(&last));
        assert!(
            history[0]
                .iter()
                .zip(&last)
                .all(|(old, new)| !accepts(&new.0, &old.1))
        );
        let certificates = Certificates::open(directory).unwrap();
        assert!(
            history
                .iter()
                .all(|files| certificates.is_own(&digest(&files[1].0)))
        );
        assert!(certificates.stage.is_none() && !certificates.is_own(&digest("other")));
    }

    fn own_authority(change: fn(&mut CertificateParams)) -> tempfile::TempDir {
        authority_with(&rcgen::PKCS_ECDSA_P256_SHA256, change)
    }

    fn authority_with(
        algorithm: &'static rcgen::SignatureAlgorithm,
        change: fn(&mut CertificateParams),
    ) -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        let key = KeyPair::generate_for(algorithm).unwrap();
        let mut params = subject("Example CA", 30, &[]);
        params.distinguished_name.push(
            DnType::CountryName,
            DnValue::PrintableString("NO".try_into().unwrap()),
        );
        params.key_identifier_method = KeyIdMethod::Sha512;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        store(
            &home.path().join("ca.crt"),
            params.self_signed(&key).unwrap().pem(),
        )
        .unwrap();
        store(&home.path().join("ca.key"), key.serialize_pem()).unwrap();
        home
    }

    /// Goal: an operator's CA signs valid certificates, and cannot be its own successor.
    #[test]
    fn own_authority_signs() {
        let home = own_authority(|_| {});
        let own = read(&home.path().join("ca.crt")).unwrap();
        assert!(accepts(&own, &deployed(home.path())[0].1));
        Authority::open(home.path(), "ca")
            .unwrap()
            .save(&home.path().join("next"), "ca")
            .unwrap();
        assert!(matches!(
            Stage::Trust.enter(home.path()),
            Err(Error::Authority(_, Flaw::Shared))
        ));
        assert_eq!(Stage::read(home.path()).unwrap(), None);
    }

    /// Goal: an operator's CA may have each type of key that members accept.
    #[test]
    fn each_key_type_signs() {
        for algorithm in [
            &rcgen::PKCS_ECDSA_P384_SHA384,
            &rcgen::PKCS_ECDSA_P521_SHA512,
            &rcgen::PKCS_ED25519,
            &rcgen::PKCS_RSA_SHA256,
        ] {
            let home = authority_with(algorithm, |_| {});
            let own = read(&home.path().join("ca.crt")).unwrap();
            assert!(accepts(&own, &deployed(home.path())[0].1), "{algorithm:?}");
        }
    }

    /// Goal: a CA whose certificates would be invalid is rejected with its flaw.
    #[test]
    fn flawed_authority_is_rejected() {
        let with_file = |name, text: &str| {
            let home = own_authority(|_| {});
            store(&home.path().join(name), text).unwrap();
            home
        };
        let key = KeyPair::generate().unwrap().serialize_pem();
        for (home, expected) in [
            (own_authority(|ca| ca.is_ca = IsCa::NoCa), Flaw::NoAuthority),
            (
                own_authority(|ca| ca.not_after = ca.not_before),
                Flaw::Dates,
            ),
            (
                own_authority(|ca| ca.extended_key_usages = vec![ServerAuth]),
                Flaw::Restricted,
            ),
            (with_file("ca.key", "text"), Flaw::Key),
            (authority_with(&rcgen::PKCS_ML_DSA_44, |_| {}), Flaw::Key),
            (with_file("ca.key", &key), Flaw::Mismatch),
            (with_file("ca.crt", &key), Flaw::Secret),
        ] {
            let error = Certificates::open(home.path()).err();
            assert!(
                matches!(error, Some(Error::Authority(_, flaw)) if flaw == expected),
                "{error:?}"
            );
        }
    }

    /// Goal: a CA that replaces the CA of a failed first run is checked too.
    #[test]
    fn replaced_authority_is_checked() {
        let (home, leaf) = (
            tempfile::tempdir().unwrap(),
            own_authority(|ca| ca.is_ca = IsCa::NoCa),
        );
        deployed(home.path());
        for (source, expected) in [(&home, Flaw::Shared), (&leaf, Flaw::NoAuthority)] {
            for name in ["ca.crt", "ca.key"] {
                fs::copy(
                    source.path().join(name),
                    home.path().join(format!("peer-{name}")),
                )
                .unwrap();
            }
            let error = Certificates::open(home.path()).err();
            assert!(
                matches!(error, Some(Error::Authority(_, flaw)) if flaw == expected),
                "{error:?}"
            );
        }
    }

    /// Goal: the server certificate of an older deployment gains the loopback names, once. That of the peer port never does.
    #[test]
    fn loopback_names() {
        let home = tempfile::tempdir().unwrap();
        let host = serde_json::from_str(r#"{"name": "a", "address": "192.0.2.1"}"#).unwrap();
        let certificates = Certificates::open(home.path()).unwrap();
        let (path, older) = (
            certificates.path(&host, "server"),
            host_subject(&host, &[ServerAuth]),
        );
        certificates
            .clients
            .issue(&path, older, Mode::Store)
            .unwrap();
        let has = |pem: &str, name: &str| {
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            rustls::client::verify_server_name(
                &(&der).try_into().unwrap(),
                &name.try_into().unwrap(),
            )
            .is_ok()
        };
        let (server, peer) = (
            certificates.server(&host).unwrap(),
            certificates.peer(&host).unwrap(),
        );
        assert!(has(&server, "192.0.2.1") && has(&peer, "192.0.2.1"));
        for name in ["localhost", "127.0.0.1", "::1"] {
            assert!(has(&server, name) && !has(&peer, name), "{name}");
        }
        assert_eq!(certificates.server(&host).unwrap(), server);
    }

    /// Goal: a certificate is replaced only near its end, and a lost authority never.
    #[test]
    fn renewal() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Certificates::open(directory.path());
        let path = directory.path().join("root.pem");
        let issue = |days| {
            open()
                .unwrap()
                .clients
                .issue(&path, subject("root", days, &[]), Mode::Store)
                .unwrap()
        };
        let (ending, renewed) = (issue(RENEWAL_DAYS - 1), issue(CERTIFICATE_DAYS));
        assert_ne!(ending, renewed);
        assert_eq!(issue(CERTIFICATE_DAYS), renewed);
        fs::remove_file(directory.path().join("peer-ca.crt")).unwrap();
        assert!(open().is_err());
    }
}
