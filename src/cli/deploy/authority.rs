//! A certificate authority in two files, made by this program or by the operator, and the certificates that it signs.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kontiki_datadir::directory::{exists, replace_file};
use kontiki_host::clock;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
};
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::oid_registry::{
    OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, OID_X509_EXT_SUBJECT_ALT_NAME,
};
use x509_parser::prelude::{ParsedExtension, Pem, X509Certificate, parse_x509_pem};

use super::error::Error;
use super::report::expiry;

const PEM_LINE_BYTES: usize = 48;
const DAY: Duration = Duration::from_hours(24);
const AUTHORITY_DAYS: u32 = 20 * 365;
pub(super) const CERTIFICATE_DAYS: u32 = 2 * 365;
/// A run replaces a certificate that ends within this time.
pub(super) const RENEWAL_DAYS: u32 = 365;

/// Whether new keys and certificates are saved.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Preview,
    Store,
}

pub(super) struct Authority {
    /// Text of the certificate file. Hosts trust each certificate in it.
    pub(super) pem: String,
    /// Intermediate certificates that lead from this authority towards its root.
    pub(super) chain: String,
    pub(super) path: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// Reason why members would reject the certificates of this authority.
    flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub(crate) enum Flaw {
    #[error(
        "its key must be P-256, P-384, P-521, Ed25519 or RSA, in unencrypted PKCS#8; convert it with `openssl pkey`"
    )]
    Key,
    #[error("it has no PEM certificate for the key beside it; put the matching pair there")]
    Mismatch,
    #[error("it contains a private key, which all hosts would get; keep only certificates in it")]
    Secret,
    #[error(
        "its subject repeats an attribute or has an unsupported encoding; use a CA with a simple subject"
    )]
    Subject,
    #[error("it may not sign certificates; use a CA with CA:TRUE and keyCertSign")]
    NoAuthority,
    #[error(
        "it restricts names or usages; use a CA without name constraints, for both servers and clients"
    )]
    Restricted,
    #[error("it has expired or is not valid yet; check this machine's clock, or use another CA")]
    Dates,
    #[error(
        "another CA of this cluster has the same key or certificate; use a separate CA for each port and rotation"
    )]
    Shared,
}

impl Authority {
    /// Makes an authority, unless its files exist. Fails if they cannot serve a cluster.
    pub(super) fn create(directory: &Path, name: &str, mode: Mode) -> Result<Authority, Error> {
        let [path, key_path] = paths(directory, name);
        let authority = if exists(&path)? {
            Authority::open(directory, name)?
        } else {
            let key = match exists(&key_path)? {
                true => read(&key_path)?,
                false => KeyPair::generate()?.serialize_pem(),
            };
            // During a rotation, some clients tell two authorities apart only by their names.
            let mut params = subject(
                &format!("kontiki {name} {}", clock::wall().as_millis()),
                AUTHORITY_DAYS,
                &[],
            );
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            let pem = params.self_signed(&KeyPair::from_pem(&key)?)?.pem();
            if mode == Mode::Store {
                store(&key_path, &key)?;
                store(&path, &pem)?;
            }
            Authority::parse(path.clone(), pem, &key)?
        };
        authority
            .flaw
            .map_or(Ok(authority), |flaw| Err(Error::Authority(path, flaw)))
    }

    pub(super) fn open(directory: &Path, name: &str) -> Result<Authority, Error> {
        let [path, key_path] = paths(directory, name);
        let pem = read(&path)?;
        Authority::parse(path, pem, &read(&key_path)?)
    }

    fn parse(path: PathBuf, pem: String, key: &str) -> Result<Authority, Error> {
        let invalid = |flaw| Error::Authority(path.clone(), flaw);
        if pem.contains("PRIVATE KEY") {
            return Err(invalid(Flaw::Secret));
        }
        let key = parse_key(key).ok_or_else(|| invalid(Flaw::Key))?;
        let blocks = blocks(&pem);
        let certificate = certificate_for(&blocks, &key).ok_or_else(|| invalid(Flaw::Mismatch))?;
        let issuer = issuer_of(&certificate, key).ok_or_else(|| invalid(Flaw::Subject))?;
        let flaw = flaw_of(&certificate);
        // A cluster whose CA has expired can still be surveyed and removed.
        if let Some(flaw) = flaw.filter(|flaw| *flaw != Flaw::Dates) {
            return Err(invalid(flaw));
        }
        Ok(Authority {
            chain: chain_of(&certificate, &blocks),
            flaw,
            pem,
            path,
            issuer,
        })
    }

    /// Fails if hosts that trust this authority would also accept the certificates of `other`.
    pub(super) fn check_separate(&self, other: &Authority) -> Result<(), Error> {
        if self.trusts_any(&other.pem)
            || certificate_for(&blocks(&self.pem), other.issuer.key()).is_some()
        {
            return Err(Error::Authority(self.path.clone(), Flaw::Shared));
        }
        Ok(())
    }

    /// Returns whether its file has one of these certificates.
    pub(super) fn trusts_any(&self, pem: &str) -> bool {
        let (own, others) = (blocks(&self.pem), blocks(pem));
        own.iter()
            .any(|own| others.iter().any(|other| own.contents == other.contents))
    }

    pub(super) fn save(&self, directory: &Path, name: &str) -> Result<(), Error> {
        let [path, key_path] = paths(directory, name);
        store(&key_path, self.issuer.key().serialize_pem())?;
        store(&path, &self.pem)
    }

    /// Returns the certificate and key at `path`. Makes them anew if they are missing, end soon, or have another issuer
    /// or other hosts.
    pub(super) fn issue(
        &self,
        path: &Path,
        params: CertificateParams,
        mode: Mode,
    ) -> Result<String, Error> {
        let key = KeyPair::generate()?;
        let new = params.signed_by(&key, &self.issuer)?.pem() + &key.serialize_pem();
        let renewal = (clock::wall() + RENEWAL_DAYS * DAY).as_secs().cast_signed();
        if let Ok(old) = fs::read_to_string(path)
            && expiry(&old).is_some_and(|end| end.as_second() > renewal)
            && signer_of(&old) == signer_of(&new)
            && hosts_of(&old) == hosts_of(&new)
        {
            return Ok(old);
        }
        if mode == Mode::Store {
            store(path, &new)?;
        }
        Ok(new)
    }
}

/// Reads the key of a CA. rcgen alone would also accept ML-DSA, which members reject, and formats that it cannot save.
fn parse_key(pem: &str) -> Option<KeyPair> {
    [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
        &rcgen::PKCS_RSA_SHA256,
    ]
    .into_iter()
    .find_map(|algorithm| KeyPair::from_pkcs8_pem_and_sign_algo(pem, algorithm).ok())
}

pub(super) fn subject(
    name: &str,
    days: u32,
    usages: &[ExtendedKeyUsagePurpose],
) -> CertificateParams {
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

pub(super) fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(Error::file(path))
}

/// Replaces a private file in one step, unless it has these contents. Creates its directory.
pub(super) fn store(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), Error> {
    if fs::read(path).is_ok_and(|old| old == contents.as_ref()) {
        return Ok(());
    }
    // The operator may have made the directory with another mode.
    let directory = path.parent().expect("the path was joined to a directory");
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .and_then(|()| fs::set_permissions(directory, Permissions::from_mode(0o700)))
        .map_err(Error::file(directory))?;
    replace_file(path, contents.as_ref())?;
    fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(Error::file(path))
}

fn paths(directory: &Path, name: &str) -> [PathBuf; 2] {
    ["crt", "key"].map(|end| directory.join(name).with_extension(end))
}

pub(super) fn blocks(pem: &str) -> Vec<Pem> {
    Pem::iter_from_buffer(pem.as_bytes())
        .map_while(Result::ok)
        .collect()
}

fn certificate_for<'a>(blocks: &'a [Pem], key: &KeyPair) -> Option<X509Certificate<'a>> {
    let mut certificates = blocks.iter().filter_map(|block| block.parse_x509().ok());
    certificates.find(|certificate| {
        certificate.public_key().subject_public_key.data == key.public_key_raw()
    })
}

/// Returns `first` and its issuers among `blocks` as PEM, without a root.
pub(super) fn chain_of(first: &X509Certificate, blocks: &[Pem]) -> String {
    let all = Vec::from_iter(blocks.iter().filter_map(|block| block.parse_x509().ok()));
    let path = std::iter::successors(Some(first), |last| {
        all.iter().find(|next| next.subject() == last.issuer())
    });
    // Two authorities may have signed each other.
    path.take(all.len())
        .take_while(|link| link.subject() != link.issuer())
        .map(|link| pem_block("CERTIFICATE", link.as_raw()))
        .collect()
}

pub(super) fn pem_block(label: &str, der: &[u8]) -> String {
    let lines = der.chunks(PEM_LINE_BYTES);
    let lines = String::from_iter(lines.map(|line| BASE64_STANDARD.encode(line) + "\n"));
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// Returns an issuer whose certificates name `certificate` byte for byte, as verifiers require.
fn issuer_of(certificate: &X509Certificate, key: KeyPair) -> Option<Issuer<'static, KeyPair>> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for attribute in certificate.subject().iter_attributes() {
        let text = attribute.as_str().ok()?;
        let value = match attribute.attr_value().tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().ok()?),
            _ => text.into(),
        };
        let oid: Vec<u64> = attribute.attr_type().iter()?.collect();
        params
            .distinguished_name
            .push(DnType::from_oid(&oid), value);
    }
    for extension in certificate.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.into());
        }
    }
    let issuer = Issuer::new(params, key);
    let sample = subject("sample", 1, &[])
        .signed_by(issuer.key(), &issuer)
        .ok()?;
    (signer_of(&sample.pem())?.0 == certificate.subject().as_raw()).then_some(issuer)
}

/// Returns the name and the key id of a certificate's issuer.
fn signer_of(pem: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, block) = parse_x509_pem(pem.as_bytes()).ok()?;
    let certificate = block.parse_x509().ok()?;
    let id = certificate
        .get_extension_unique(&OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER)
        .ok()??;
    Some((certificate.issuer().as_raw().into(), id.value.into()))
}

/// Returns the encoded alternative names of a certificate.
fn hosts_of(pem: &str) -> Option<Vec<u8>> {
    let (_, block) = parse_x509_pem(pem.as_bytes()).ok()?;
    let certificate = block.parse_x509().ok()?;
    let names = certificate.get_extension_unique(&OID_X509_EXT_SUBJECT_ALT_NAME);
    Some(names.ok()??.value.into())
}

fn flaw_of(certificate: &X509Certificate) -> Option<Flaw> {
    if !certificate.is_ca() {
        return Some(Flaw::NoAuthority);
    }
    if !certificate.validity().is_valid() {
        return Some(Flaw::Dates);
    }
    certificate
        .extensions()
        .iter()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::KeyUsage(usage) if !usage.key_cert_sign() => Some(Flaw::NoAuthority),
            ParsedExtension::ExtendedKeyUsage(usage)
                if !(usage.any || usage.server_auth && usage.client_auth) =>
            {
                Some(Flaw::Restricted)
            }
            ParsedExtension::NameConstraints(_) => Some(Flaw::Restricted),
            _ => None,
        })
}
