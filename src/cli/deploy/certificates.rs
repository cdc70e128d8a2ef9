//! The certificates of a cluster, in a private directory beside the inventory.
//!
//! Clients and peers have separate authorities, so no client can pose as a member. Their keys never leave this
//! machine. A certificate shares a file with its key, so a rename replaces both.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_node::datadir::directory::replace_file;
use kontiki_node::io::clock;
use kontiki_node::tls::ClientFiles;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};

use super::error::Error;
use super::inventory::Host;

const DAY: Duration = Duration::from_hours(24);
const AUTHORITY_DAYS: u32 = 20 * 365;
const CERTIFICATE_DAYS: u32 = 2 * 365;
/// A run replaces a certificate that ends within this time.
const RENEWAL_DAYS: u32 = 365;

pub(super) struct Certificates {
    pub(super) directory: PathBuf,
    pub(super) clients: Authority,
    pub(super) peers: Authority,
}

pub(super) struct Authority {
    pub(super) pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Certificates {
    /// Reads the authorities. The first run makes them.
    pub(super) fn open(directory: &Path) -> Result<Certificates, Error> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        let directory = created
            .and_then(|()| directory.canonicalize())
            .map_err(Error::file(directory))?;
        // After the first certificate, a new authority would split the cluster.
        let is_new = !directory.join("root.pem").exists();
        Ok(Certificates {
            clients: Authority::open(&directory, "ca", is_new)?,
            peers: Authority::open(&directory, "peer-ca", is_new)?,
            directory,
        })
    }

    /// Returns the files of a client with the user `root`.
    pub(super) fn operator(&self) -> Result<ClientFiles, Error> {
        let path = self.directory.join("root.pem");
        self.clients
            .issue(&path, subject("root", CERTIFICATE_DAYS, &[ClientAuth]))?;
        Ok(ClientFiles {
            ca_file: Some(self.directory.join("ca.crt")),
            own: Some((path.clone(), path)),
            ..ClientFiles::default()
        })
    }

    pub(super) fn server(&self, host: &Host) -> Result<String, Error> {
        self.clients.issue(
            &self.path(host, "server"),
            host_subject(host, &[ServerAuth]),
        )
    }

    pub(super) fn peer(&self, host: &Host) -> Result<String, Error> {
        self.peers.issue(
            &self.path(host, "peer"),
            host_subject(host, &[ServerAuth, ClientAuth]),
        )
    }

    /// A snapshot needs the user `root`.
    pub(super) fn backup(&self, host: &Host) -> Result<String, Error> {
        self.clients.issue(
            &self.path(host, "backup"),
            subject("root", CERTIFICATE_DAYS, &[ClientAuth]),
        )
    }

    fn path(&self, host: &Host, purpose: &str) -> PathBuf {
        self.directory
            .join(format!("{}-{}-{purpose}.pem", host.name, host.address))
    }
}

impl Authority {
    fn open(directory: &Path, name: &str, is_new: bool) -> Result<Authority, Error> {
        let [certificate_file, key_file] =
            ["crt", "key"].map(|end| directory.join(name).with_extension(end));
        let mut params = subject(&format!("kontiki {name}"), AUTHORITY_DAYS, &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        if is_new && !certificate_file.exists() {
            let key = KeyPair::generate()?;
            store(&key_file, &key.serialize_pem())?;
            store(&certificate_file, &params.self_signed(&key)?.pem())?;
        }
        let read = |path| fs::read_to_string(path).map_err(Error::file(path));
        Ok(Authority {
            pem: read(&certificate_file)?,
            issuer: Issuer::new(params, KeyPair::from_pem(&read(&key_file)?)?),
        })
    }

    /// Returns the certificate and key at `path`. If they are missing or end soon, makes them anew.
    fn issue(&self, path: &Path, params: CertificateParams) -> Result<String, Error> {
        if let Ok(pem) = fs::read_to_string(path)
            && end_of(&pem) > Some(clock::wall() + RENEWAL_DAYS * DAY)
        {
            return Ok(pem);
        }
        let key = KeyPair::generate()?;
        let pem = params.signed_by(&key, &self.issuer)?.pem() + &key.serialize_pem();
        store(path, &pem)?;
        Ok(pem)
    }
}

fn subject(name: &str, days: u32, usages: &[ExtendedKeyUsagePurpose]) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages = usages.into();
    params.use_authority_key_identifier_extension = true;
    let now = rcgen::date_time_ymd(1970, 1, 1) + clock::wall();
    // The clock of a host may lag.
    params.not_before = now - DAY;
    params.not_after = now + days * DAY;
    params
}

fn host_subject(host: &Host, usages: &[ExtendedKeyUsagePurpose]) -> CertificateParams {
    let mut params = subject(&host.name, CERTIFICATE_DAYS, usages);
    params.subject_alt_names = vec![SanType::IpAddress(host.address)];
    params
}

/// Returns the end of a certificate, since the Unix epoch.
fn end_of(pem: &str) -> Option<Duration> {
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
    let end = block.parse_x509().ok()?.validity().not_after.timestamp();
    end.try_into().ok().map(Duration::from_secs)
}

fn store(path: &Path, pem: &str) -> Result<(), Error> {
    // The file is readable until its mode is set, and the operator may have made the directory.
    let directory = path.with_file_name(".");
    fs::set_permissions(&directory, Permissions::from_mode(0o700))
        .map_err(Error::file(&directory))?;
    replace_file(path, pem.as_bytes())?;
    fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(Error::file(path))
}

#[cfg(test)]
mod tests {
    use super::*;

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
                .issue(&path, subject("root", days, &[]))
                .unwrap()
        };
        let (ending, renewed) = (issue(RENEWAL_DAYS - 1), issue(CERTIFICATE_DAYS));
        assert_ne!(ending, renewed);
        assert_eq!(issue(CERTIFICATE_DAYS), renewed);
        fs::remove_file(directory.path().join("peer-ca.crt")).unwrap();
        assert!(open().is_err());
    }
}
