//! Certificate revocation lists.
//!
//! rustls consults only the first list whose issuer has the same bytes as the certificate's, and accepts the certificate if
//! there is none. But tools encode, order and drop the parts of a name differently. So every list is checked here as well,
//! and its signature identifies its CA where the names differ.

use std::collections::BTreeSet;
use std::path::Path;

use rustls::crypto::ring;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::{self, PemObject};
use x509_parser::certificate::X509Certificate;
use x509_parser::num_bigint::BigUint;

use super::TlsError;
use super::files::file_error;

#[derive(Debug)]
pub(super) struct RevocationList {
    pub(super) der: CertificateRevocationListDer<'static>,
    /// Name of the issuer as text, which does not depend on its string types.
    pub(super) issuer: String,
    serials: BTreeSet<BigUint>,
    signed: Vec<u8>,
    signature: Vec<u8>,
}

impl RevocationList {
    /// Returns the lists in a file, in PEM or DER.
    pub(super) fn read(path: &Path) -> Result<Vec<RevocationList>, TlsError> {
        let bytes = std::fs::read(path).map_err(|error| file_error(path, &error))?;
        let mut lists = CertificateRevocationListDer::pem_slice_iter(&bytes)
            .collect::<Result<Vec<_>, pem::Error>>()
            .map_err(|error| file_error(path, &error))?;
        if lists.is_empty() {
            lists.push(bytes.into());
        }
        let parsed: Option<_> = lists.into_iter().map(RevocationList::parse).collect();
        parsed.ok_or_else(|| file_error(path, &"not a certificate revocation list in PEM or DER"))
    }

    fn parse(der: CertificateRevocationListDer<'static>) -> Option<RevocationList> {
        let (_, list) = x509_parser::parse_x509_crl(&der).ok()?;
        let revoked = list.iter_revoked_certificates();
        Some(RevocationList {
            issuer: list.issuer().to_string(),
            serials: revoked.map(|one| one.serial().clone()).collect(),
            signed: list.tbs_cert_list.as_ref().to_vec(),
            signature: list.signature_value.data.to_vec(),
            der: der.clone(),
        })
    }

    pub(super) fn is_signed_by(&self, ca: &X509Certificate<'_>) -> bool {
        let key = &ca.public_key().subject_public_key.data;
        let algorithms = ring::default_provider().signature_verification_algorithms;
        let mut all = algorithms.all.iter();
        all.any(|one| {
            one.verify_signature(key, &self.signed, &self.signature)
                .is_ok()
        })
    }

    /// Returns whether the list revokes one of `certificates`. Their issuers are among them or among `cas`.
    pub(super) fn revokes_any(
        &self,
        certificates: &[X509Certificate<'_>],
        cas: &[X509Certificate<'_>],
    ) -> bool {
        let listed = certificates
            .iter()
            .filter(|one| self.serials.contains(&one.serial));
        let issuers: BTreeSet<_> = listed.map(|one| one.issuer().to_string()).collect();
        let has_signed = |ca: &X509Certificate<'_>| {
            issuers.contains(&ca.subject().to_string()) && self.is_signed_by(ca)
        };
        !issuers.is_empty()
            && (issuers.contains(&self.issuer) || certificates.iter().chain(cas).any(has_signed))
    }
}
