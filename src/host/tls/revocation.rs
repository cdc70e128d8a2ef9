//! Certificate revocation lists. The operator's file is trusted as it is: signatures and dates do not limit a list.
//!
//! etcd reads one list, and rejects its serial numbers whoever has issued the certificate. A single list does the same
//! here. Of several lists, each applies to its own CA. Tools encode, order and drop the parts of a name differently, so
//! either the name or the signature identifies that CA.

use std::collections::BTreeSet;
use std::path::Path;

use kontiki_signing::ALGORITHMS;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER;

use super::TlsError;
use super::certificate::{Certificate, name_text};
use super::files::file_error;

#[derive(Debug, Default)]
pub(super) struct Revocations {
    lists: Vec<List>,
    /// Trusted certificates that are revoked, or are below one that is.
    trusted: BTreeSet<Vec<u8>>,
    pub(super) warnings: Vec<String>,
}

#[derive(Debug)]
struct List {
    /// Name of the issuer as text.
    issuer: String,
    /// Whether some entries are for certificates of other CAs.
    is_indirect: bool,
    serials: BTreeSet<BigUint>,
    signed: Vec<u8>,
    signature: Vec<u8>,
}

impl Revocations {
    /// Reads a file with lists in PEM, or with one in DER.
    pub(super) fn read(path: Option<&Path>, cas: &[Certificate]) -> Result<Revocations, TlsError> {
        let Some(path) = path else {
            return Ok(Revocations::default());
        };
        let bytes = std::fs::read(path).map_err(|error| file_error(path, &error))?;
        let blocks = CertificateRevocationListDer::pem_slice_iter(&bytes);
        let lists: Option<Vec<_>> = blocks.map(|block| List::parse(&block.ok()?)).collect();
        let lists = match lists.as_deref() {
            Some([]) => List::parse(&bytes).map(|list| vec![list]),
            _ => lists,
        };
        let lists = lists
            .ok_or_else(|| file_error(path, &"not a certificate revocation list in PEM or DER"))?;
        let foreign = lists
            .iter()
            .filter(|list| !cas.iter().any(|ca| list.is_signed_by(ca)));
        let warnings = foreign.map(|list| {
            format!(
                "{}: the revocation list of {:?} matches no CA that is trusted; unless an intermediate CA issued it, \
                 replace it",
                path.display(),
                list.issuer,
            )
        });
        let is_listed = |ca: &Certificate| {
            lists
                .iter()
                .any(|list| list.revokes_own(std::slice::from_ref(ca), cas))
        };
        Ok(Revocations {
            trusted: revoked_cas(cas, is_listed),
            warnings: warnings.collect(),
            lists,
        })
    }

    /// Returns whether one of the certificates that the other side presents is revoked.
    pub(super) fn has_any(&self, chain: &[Certificate], cas: &[Certificate]) -> bool {
        self.lists
            .iter()
            .any(|list| match self.lists.len() == 1 || list.is_indirect {
                true => chain.iter().any(|one| list.serials.contains(&one.serial)),
                false => list.revokes_own(chain, cas),
            })
    }

    /// Returns whether a certificate is both trusted and revoked.
    pub(super) fn has_trusted(&self, certificate: &Certificate) -> bool {
        self.trusted.contains(&certificate.der)
    }
}

impl List {
    fn parse(der: &[u8]) -> Option<List> {
        let (_, list) = x509_parser::parse_x509_crl(der).ok()?;
        let entries = || list.iter_revoked_certificates();
        let mut extensions = entries().flat_map(|entry| entry.extensions());
        Some(List {
            issuer: name_text(list.issuer()),
            is_indirect: extensions.any(|extension| extension.oid == OID_X509_EXT_ISSUER),
            serials: entries().map(|entry| entry.serial().clone()).collect(),
            signed: list.tbs_cert_list.as_ref().to_vec(),
            signature: list.signature_value.data.to_vec(),
        })
    }

    fn is_signed_by(&self, ca: &Certificate) -> bool {
        let key = ca.key.as_ref();
        key.is_ok_and(|key| key.has_signed(ALGORITHMS.all, &self.signed, &self.signature))
    }

    /// Returns whether the list's CA has issued and revoked one of `certificates`. It is among them or among `cas`.
    fn revokes_own(&self, certificates: &[Certificate], cas: &[Certificate]) -> bool {
        let listed = certificates
            .iter()
            .filter(|one| self.serials.contains(&one.serial));
        let issuers: BTreeSet<_> = listed.map(|one| &one.issuer).collect();
        let has_signed = |ca: &Certificate| issuers.contains(&ca.subject) && self.is_signed_by(ca);
        issuers.contains(&self.issuer) || certificates.iter().chain(cas).any(has_signed)
    }
}

/// Returns the trusted CAs that are listed as revoked, and those below them.
fn revoked_cas(cas: &[Certificate], is_listed: impl Fn(&Certificate) -> bool) -> BTreeSet<Vec<u8>> {
    let (mut revoked, mut rest): (Vec<_>, Vec<_>) = cas
        .iter()
        .partition(|ca| ca.subject != ca.issuer && is_listed(ca));
    // A CA stays while another trusted certificate has its issuer's name, such as the issuer's replacement.
    let has_issuer =
        |among: &[&Certificate], ca: &Certificate| among.iter().any(|one| one.subject == ca.issuer);
    while let Some(below) = rest
        .iter()
        .position(|ca| has_issuer(&revoked, ca) && !has_issuer(&rest, ca))
    {
        revoked.push(rest.remove(below));
    }
    revoked.into_iter().map(|ca| ca.der.clone()).collect()
}
