//! Certificates as webpki gets to see them.
//!
//! webpki validates chains by the rules of the public web, and rejects forms that private CAs use and etcd accepts. So it
//! gets a *view* of each certificate, which differs from the original in these points only:
//!
//! | original | view |
//! |---|---|
//! | version 1 or 2, unique identifiers | version 3, so an intermediate CA still needs `CA:TRUE` |
//! | a leaf with `CA:TRUE` | no basic constraints |
//! | a path length above 255 | no path length; no chain is that long |
//! | `anyExtendedKeyUsage` | no extended key usage |
//! | policy extensions | none; the caller rejects chains in which they have an effect |
//! | valid since before 1970 | valid since 1970 |
//!
//! No CA has signed a view. In place of a signature it has the index of its original, and [`OfOriginals`] verifies the
//! original's signature over the original's bytes. So webpki must never get a certificate that is not a view.

use kontiki_signing::der::{self, BIT_STRING, FIELD, INTEGER, SEQUENCE};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::prelude::FromDer;

use super::certificate::Certificate;

const VERSION_3: &[u8] = &[FIELD, 3, INTEGER, 1, 2];
const EXTENSIONS: u8 = FIELD + 3;
const EPOCH: &[u8] = b"\x17\x0d700101000000Z";
/// The extension `basicConstraints` with `CA:TRUE` and no path length.
const UNLIMITED_CA: &[u8] = b"\x30\x0c\x06\x03\x55\x1d\x13\x04\x05\x30\x03\x01\x01\xff";

/// Returns the view of the certificate with this index in its chain. The leaf has index 0.
pub(super) fn view(original: &Certificate, index: usize) -> Option<CertificateDer<'static>> {
    let [signed, outer_algorithm, _signature] = der::split(&original.der)?.try_into().ok()?;
    let fields = der::split(signed)?;
    let has_version = fields.first()?[0] == FIELD;
    let [
        serial,
        algorithm,
        issuer,
        validity,
        subject,
        key,
        ref optional @ ..,
    ] = fields[has_version.into()..]
    else {
        return None;
    };
    let validity = match original.not_before {
        ..0 => der::join(SEQUENCE, &[EPOCH, der::split(validity)?.get(1)?]),
        _ => validity.to_vec(),
    };
    let mut extensions = Vec::new();
    if let Some(list) = optional
        .iter()
        .find_map(|field| der::content(EXTENSIONS, field))
    {
        for extension in der::split(list)? {
            extensions.push(extension_view(extension, index == 0)?);
        }
    }
    let extensions = der::join(EXTENSIONS, &[&der::join(SEQUENCE, &extensions)]);
    let fields = [
        VERSION_3,
        serial,
        algorithm,
        issuer,
        &validity,
        subject,
        key,
        &extensions,
    ];
    let signature = der::join(BIT_STRING, &[&[0], &index.to_be_bytes()]);
    Some(
        der::join(
            SEQUENCE,
            &[&der::join(SEQUENCE, &fields), outer_algorithm, &signature],
        )
        .into(),
    )
}

/// Returns the bytes of an extension in the view. They are empty if the view lacks it.
fn extension_view(extension: &[u8], is_leaf: bool) -> Option<&[u8]> {
    let (_, parsed) = X509Extension::from_der(extension).ok()?;
    Some(match parsed.parsed_extension() {
        ParsedExtension::BasicConstraints(_) if is_leaf => &[],
        ParsedExtension::BasicConstraints(basic)
            if basic.ca && basic.path_len_constraint > Some(255) =>
        {
            UNLIMITED_CA
        }
        ParsedExtension::ExtendedKeyUsage(usage) if usage.any => &[],
        ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::InhibitAnyPolicy(_) => &[],
        _ => extension,
    })
}

/// Algorithm that takes the signature of a view, and verifies its original.
#[derive(Debug)]
pub(super) struct OfOriginals<'a> {
    pub(super) algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub(super) originals: &'a [Certificate],
}

impl SignatureVerificationAlgorithm for OfOriginals<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        _view: &[u8],
        index: &[u8],
    ) -> Result<(), InvalidSignature> {
        let index = index.try_into().map(usize::from_be_bytes).ok();
        let original = index.and_then(|index| self.originals.get(index));
        let original = original.ok_or(InvalidSignature)?;
        self.algorithm
            .verify_signature(key, &original.signed, &original.signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
