//! The facts of one certificate, and the rules that it must meet by itself.
//!
//! The rules are those of Go's `crypto/x509`, so that no certificate gets in that etcd rejects. A malformed certificate
//! spoils every chain or file that contains it. An unsupported one only cannot be a link of the chain.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kontiki_signing::{ALGORITHMS, KeyError, PublicKey, der};
use rustls::pki_types::UnixTime;
use x509_parser::asn1_rs::{Any, Oid, Tag, oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::num_bigint::BigUint;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::{X509Name, X509Version};

use super::names::Hosts;
use super::rejection::{Fault, Rejection};

/// Longest object identifier that is shown. The conversion to text takes quadratic time.
const ID_BYTES_MAX: usize = 64;
const ANY_POLICY: Oid<'static> = oid!(2.5.29.32.0);
/// Extensions that are an error if they do not parse, even if they are not critical.
const STRICT_EXTENSIONS: [Oid<'static>; 13] = [
    oid!(2.5.29.14),
    oid!(2.5.29.15),
    oid!(2.5.29.17),
    oid!(2.5.29.19),
    oid!(2.5.29.30),
    oid!(2.5.29.31),
    oid!(2.5.29.32),
    oid!(2.5.29.33),
    oid!(2.5.29.35),
    oid!(2.5.29.36),
    oid!(2.5.29.37),
    oid!(2.5.29.54),
    oid!(1.3.6.1.5.5.7.1.1),
];

/// Role of the side that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    Client,
    Server,
}

#[derive(Debug)]
pub struct Certificate {
    pub(super) der: Vec<u8>,
    /// Subject and issuer as text, which does not depend on their string types.
    pub(super) subject: String,
    pub(super) issuer: String,
    pub subject_der: Vec<u8>,
    pub(super) serial: BigUint,
    /// First and last valid second, in Unix time.
    pub(super) not_before: i64,
    pub(super) not_after: i64,
    pub(super) key: Result<PublicKey, KeyError>,
    pub common_name: Option<String>,
    pub hosts: Hosts,
    /// Bytes that the issuer has signed, and its signature.
    pub(super) signed: Vec<u8>,
    pub(super) signature: Vec<u8>,
    has_known_signature: bool,
    is_version_3: bool,
    pub(super) limits: Limits,
}

/// Restrictions from the extensions.
#[derive(Debug, Default)]
pub(super) struct Limits {
    is_ca: bool,
    lacks_key_cert_sign: bool,
    /// Most intermediate CAs below this one.
    path_length: Option<u32>,
    excludes_clients: bool,
    excludes_servers: bool,
    /// First critical extension that is not understood.
    unknown_extension: Option<String>,
    /// Whether the policies of the chain would have to be evaluated.
    pub(super) needs_policies: bool,
    pub(super) constrains_names: bool,
    /// Whether an alternative name is a URI or mail address without a domain, which no name constraint can permit.
    pub(super) has_name_without_domain: bool,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Certificate, Rejection> {
        let Ok(([], parsed)) = parse_x509_certificate(der) else {
            return Err(Rejection::Encoding);
        };
        let subject = name_text(parsed.subject());
        if let Some(reason) = malformation(&parsed) {
            return Err(Rejection::Of(subject, Fault::Malformed(reason)));
        }
        let [signed, algorithm, signature] = split_signed(der).ok_or(Rejection::Encoding)?;
        // Of several names Go takes the last.
        let common_name = parsed.subject().iter_common_name().last();
        Ok(Certificate {
            der: der.to_vec(),
            subject,
            issuer: name_text(parsed.issuer()),
            subject_der: parsed.subject().as_raw().to_vec(),
            serial: parsed.serial.clone(),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            key: PublicKey::from_info(parsed.public_key().raw),
            common_name: common_name.and_then(|name| text(name.attr_value())),
            hosts: hosts(&parsed),
            signed: signed.to_vec(),
            signature: signature.to_vec(),
            has_known_signature: ALGORITHMS
                .all
                .iter()
                .any(|one| *one.signature_alg_id() == *algorithm),
            is_version_3: parsed.version() == X509Version::V3,
            limits: Limits::of(&parsed),
        })
    }

    /// Checks the rules for every link of a chain, the trusted one too.
    pub(super) fn check(&self, usage: Usage, now: UnixTime) -> Result<(), Fault> {
        let (now, limits) = (now.as_secs().cast_signed(), &self.limits);
        match usage {
            _ if now < self.not_before => Err(Fault::NotYetValid),
            _ if now > self.not_after => Err(Fault::Expired),
            Usage::Client if limits.excludes_clients => Err(Fault::Usage("clientAuth")),
            Usage::Server if limits.excludes_servers => Err(Fault::Usage("serverAuth")),
            _ => match &limits.unknown_extension {
                Some(id) => Err(Fault::Extension(id.clone())),
                None => self.check_key(),
            },
        }
    }

    /// Checks the rules for a CA with this many intermediate CAs below it.
    pub(super) fn check_as_issuer(
        &self,
        below_count: usize,
        is_trusted: bool,
    ) -> Result<(), Fault> {
        // Versions 1 and 2 have no extension that says so.
        let is_ca = self.limits.is_ca || is_trusted && !self.is_version_3;
        if !is_ca || self.limits.lacks_key_cert_sign {
            return Err(Fault::NoCa);
        }
        match self.limits.path_length {
            Some(length) if below_count > length as usize => Err(Fault::PathLength),
            _ => Ok(()),
        }
    }

    pub(super) fn check_key(&self) -> Result<(), Fault> {
        self.key
            .as_ref()
            .map(drop)
            .map_err(|error| Fault::Key(error.clone()))
    }

    pub(super) fn check_signature_algorithm(&self) -> Result<(), Fault> {
        self.has_known_signature
            .then_some(())
            .ok_or(Fault::SignatureAlgorithm)
    }

    pub(super) fn reject(&self, fault: Fault) -> Rejection {
        Rejection::Of(self.subject.clone(), fault)
    }
}

impl Limits {
    fn of(certificate: &X509Certificate<'_>) -> Limits {
        let mut limits = Limits::default();
        for extension in certificate.extensions() {
            if !limits.add(extension.parsed_extension()) && extension.critical {
                limits
                    .unknown_extension
                    .get_or_insert(id_text(&extension.oid));
            }
        }
        limits
    }

    /// Returns whether the extension is understood.
    fn add(&mut self, extension: &ParsedExtension<'_>) -> bool {
        match extension {
            ParsedExtension::BasicConstraints(basic) => {
                (self.is_ca, self.path_length) = (basic.ca, basic.path_len_constraint);
            }
            ParsedExtension::KeyUsage(usage) => self.lacks_key_cert_sign = !usage.key_cert_sign(),
            ParsedExtension::ExtendedKeyUsage(usage) => {
                self.excludes_clients = !usage.any && !usage.client_auth;
                self.excludes_servers = !usage.any && !usage.server_auth;
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                let names = &names.general_names;
                self.has_name_without_domain = names.iter().any(lacks_domain);
                return names.iter().any(is_understood);
            }
            ParsedExtension::NameConstraints(constraints) => {
                self.constrains_names = true;
                let lists = [
                    &constraints.permitted_subtrees,
                    &constraints.excluded_subtrees,
                ];
                return lists
                    .into_iter()
                    .flatten()
                    .flatten()
                    .all(|one| is_understood(&one.base));
            }
            // Every policy is acceptable, so policies matter only if a certificate requires one, or maps them wrongly.
            ParsedExtension::PolicyConstraints(constraints) => {
                self.needs_policies |= constraints.require_explicit_policy.is_some();
            }
            ParsedExtension::PolicyMappings(all) => {
                self.needs_policies |= all.mappings.iter().any(|one| {
                    one.issuer_domain_policy == ANY_POLICY
                        || one.subject_domain_policy == ANY_POLICY
                });
            }
            ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::InhibitAnyPolicy(_)
            | ParsedExtension::CRLDistributionPoints(_) => {}
            _ => return false,
        }
        true
    }
}

/// Returns the signed bytes of a certificate, the content of its signature algorithm, and its signature.
fn split_signed(certificate: &[u8]) -> Option<[&[u8]; 3]> {
    let [signed, algorithm, signature] = der::split(certificate)?.try_into().ok()?;
    let signature = der::content(der::BIT_STRING, signature)?.strip_prefix(&[0])?;
    Some([signed, der::content(der::SEQUENCE, algorithm)?, signature])
}

/// Returns why Go does not parse a certificate.
fn malformation(certificate: &X509Certificate<'_>) -> Option<&'static str> {
    let (version, extensions) = (certificate.version(), certificate.extensions());
    let ids: BTreeSet<_> = extensions.iter().map(|one| one.oid.as_bytes()).collect();
    let is_text = |name: &X509Name<'_>| {
        name.iter_attributes()
            .all(|one| text(one.attr_value()).is_some())
    };
    if version.0 > X509Version::V3.0 || version != X509Version::V3 && !extensions.is_empty() {
        Some("its version is unknown, or allows no extensions")
    } else if certificate
        .raw_serial()
        .first()
        .is_none_or(|byte| *byte >= 0x80)
    {
        Some("its serial number is negative")
    } else if !is_text(certificate.subject()) || !is_text(certificate.issuer()) {
        Some("its subject or issuer has an invalid string type or character")
    } else if ids.len() < extensions.len() {
        Some("it has an extension twice")
    } else {
        extensions.iter().find_map(extension_malformation)
    }
}

fn extension_malformation(extension: &X509Extension<'_>) -> Option<&'static str> {
    let (is_malformed, reason) = match extension.parsed_extension() {
        ParsedExtension::ParseError { .. } => (
            STRICT_EXTENSIONS.contains(&extension.oid),
            "an extension is corrupt",
        ),
        ParsedExtension::AuthorityKeyIdentifier(_)
        | ParsedExtension::SubjectKeyIdentifier(_)
        | ParsedExtension::AuthorityInfoAccess(_) => (
            extension.critical,
            "a key identifier or authorityInfoAccess is marked critical",
        ),
        ParsedExtension::SubjectAlternativeName(names) => (
            !names.general_names.iter().all(is_well_formed),
            "an alternative name is invalid",
        ),
        ParsedExtension::NameConstraints(names) => {
            let lists = [&names.permitted_subtrees, &names.excluded_subtrees];
            (
                lists.into_iter().flatten().all(Vec::is_empty),
                "its name constraints are empty",
            )
        }
        ParsedExtension::CertificatePolicies(policies) => {
            let ids: BTreeSet<_> = policies
                .iter()
                .map(|one| one.policy_id.as_bytes())
                .collect();
            (ids.len() < policies.len(), "it has a policy twice")
        }
        _ => return None,
    };
    is_malformed.then_some(reason)
}

/// Returns a subject or issuer as text, such as `O=etcd, CN=ann`.
pub(super) fn name_text(name: &X509Name<'_>) -> String {
    let parts = name.iter_attributes().map(|part| {
        let (id, value) = (part.attr_type(), part.attr_value());
        let key = oid2abbrev(id, oid_registry()).map_or_else(|_| id_text(id), str::to_owned);
        let value = text(value).unwrap_or_else(|| value.data.escape_ascii().to_string());
        format!("{key}={value}")
    });
    parts.collect::<Vec<_>>().join(", ")
}

fn id_text(id: &Oid<'_>) -> String {
    match id.as_bytes().len() {
        ..=ID_BYTES_MAX => id.to_id_string(),
        _ => "(too long)".to_owned(),
    }
}

/// Decodes a part of a subject or issuer.
fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let ascii = |is_allowed: fn(&u8) -> bool| {
        bytes
            .iter()
            .all(is_allowed)
            .then(|| String::from_utf8_lossy(bytes).into_owned())
    };
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::Ia5String => ascii(u8::is_ascii),
        Tag::NumericString => ascii(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::PrintableString => {
            ascii(|byte| byte.is_ascii_alphanumeric() || b" &'()*+,-./:=?".contains(byte))
        }
        // Latin-1, in practice.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
                return None;
            };
            units
                .iter()
                .map(|unit| char::from_u32(u16::from_be_bytes(*unit).into()))
                .collect()
        }
        _ => None,
    }
}

fn hosts(certificate: &X509Certificate<'_>) -> Hosts {
    let mut hosts = Hosts::default();
    let names = certificate.subject_alternative_name().ok().flatten();
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        match *name {
            GeneralName::DNSName(name) => hosts.names.push(name.to_owned()),
            GeneralName::IPAddress(bytes) => hosts.addresses.extend(address(bytes)),
            _ => {}
        }
    }
    hosts
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = short.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    Some(address.ok()?.to_canonical())
}

fn is_understood(name: &GeneralName<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_))
}

fn is_well_formed(name: &GeneralName<'_>) -> bool {
    match *name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) => name.is_ascii(),
        GeneralName::URI(uri) => {
            let is_text = uri.bytes().all(|byte| (b' '..=b'~').contains(&byte));
            is_text && uri_host(uri).is_none_or(is_domain)
        }
        GeneralName::IPAddress(bytes) => address(bytes).is_some(),
        // The tags of a mail address, a host name and a URI.
        GeneralName::Invalid(Tag(1 | 2 | 6), _) => false,
        _ => true,
    }
}

fn lacks_domain(name: &GeneralName<'_>) -> bool {
    match *name {
        GeneralName::URI(uri) => uri_host(uri).is_none_or(|host| {
            let host = host.split(':').next().unwrap_or(host);
            host.starts_with('[') || host.parse::<IpAddr>().is_ok()
        }),
        GeneralName::RFC822Name(mail) => !mail
            .split_once('@')
            .is_some_and(|(_, domain)| is_domain(domain)),
        _ => false,
    }
}

/// Returns the host of a URI with its port, if it has a host.
fn uri_host(uri: &str) -> Option<&str> {
    let authority = uri
        .split_once(':')?
        .1
        .strip_prefix("//")?
        .split(['/', '?', '#'])
        .next()?;
    authority.rsplit('@').next().filter(|host| !host.is_empty())
}

fn is_domain(text: &str) -> bool {
    !text.contains(' ') && !text.split('.').any(str::is_empty)
}
