//! Public keys of the supported types.

use std::ops::RangeInclusive;

use rustls::SignatureScheme as Scheme;
use rustls::pki_types::{AlgorithmIdentifier, SignatureVerificationAlgorithm, alg_id};
use x509_parser::num_bigint::BigUint;
use x509_parser::parse_x509_certificate;
use x509_parser::pem::Pem;

use crate::der::{self, BIT_STRING, INTEGER, SEQUENCE};
use crate::{Curve, KeyError};

/// Sizes of the RSA keys with which AWS-LC signs and verifies.
pub(crate) const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Rsa,
    Ecdsa(Curve),
    Ed25519,
}

impl KeyType {
    /// Returns the schemes with which a key of this type signs, the preferred one first.
    #[must_use]
    pub fn schemes(self) -> &'static [Scheme] {
        match self {
            KeyType::Rsa => &[
                Scheme::RSA_PSS_SHA512,
                Scheme::RSA_PSS_SHA384,
                Scheme::RSA_PSS_SHA256,
                Scheme::RSA_PKCS1_SHA512,
                Scheme::RSA_PKCS1_SHA384,
                Scheme::RSA_PKCS1_SHA256,
            ],
            KeyType::Ecdsa(Curve::P256) => &[Scheme::ECDSA_NISTP256_SHA256],
            KeyType::Ecdsa(Curve::P384) => &[Scheme::ECDSA_NISTP384_SHA384],
            KeyType::Ecdsa(Curve::P521) => &[Scheme::ECDSA_NISTP521_SHA512],
            KeyType::Ed25519 => &[Scheme::ED25519],
        }
    }

    /// Returns the type with this content of an `AlgorithmIdentifier`.
    pub(crate) fn of(id: &[u8]) -> Result<KeyType, KeyError> {
        let curves = [Curve::P256, Curve::P384, Curve::P521].map(KeyType::Ecdsa);
        let mut all = curves.into_iter().chain([KeyType::Rsa, KeyType::Ed25519]);
        all.find(|one| *one.id() == *id).ok_or(KeyError::Type)
    }

    pub(crate) fn id(self) -> AlgorithmIdentifier {
        match self {
            KeyType::Rsa => alg_id::RSA_ENCRYPTION,
            KeyType::Ecdsa(Curve::P256) => alg_id::ECDSA_P256,
            KeyType::Ecdsa(Curve::P384) => alg_id::ECDSA_P384,
            KeyType::Ecdsa(Curve::P521) => alg_id::ECDSA_P521,
            KeyType::Ed25519 => alg_id::ED25519,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    pub key_type: KeyType,
    /// Content of `subjectPublicKey`.
    pub(crate) bytes: Vec<u8>,
}

impl PublicKey {
    /// Reads the first public key, RSA key in PKCS#1, or certificate of a file.
    pub fn from_pem(file: &[u8]) -> Result<PublicKey, KeyError> {
        let is_public =
            |block: &Pem| block.label.ends_with("PUBLIC KEY") || block.label == "CERTIFICATE";
        let mut blocks = Pem::iter_from_buffer(file).map_while(Result::ok);
        let der = blocks
            .find(is_public)
            .ok_or(KeyError::NoPublicKey)?
            .contents;
        match parse_x509_certificate(&der) {
            Ok((_, certificate)) => PublicKey::from_info(certificate.public_key().raw),
            Err(_) if rsa_bits(&der, 0).is_some() => PublicKey::new(KeyType::Rsa, &der),
            Err(_) => PublicKey::from_info(&der),
        }
    }

    /// Reads a `SubjectPublicKeyInfo`.
    pub fn from_info(info: &[u8]) -> Result<PublicKey, KeyError> {
        let fields = || {
            let [id, bits] = der::split(info)?.try_into().ok()?;
            let bytes = der::content(BIT_STRING, bits)?.strip_prefix(&[0])?;
            Some((der::content(SEQUENCE, id)?, bytes))
        };
        let (id, bytes) = fields().ok_or(KeyError::Corrupt)?;
        PublicKey::new(KeyType::of(id)?, bytes)
    }

    fn new(key_type: KeyType, bytes: &[u8]) -> Result<PublicKey, KeyError> {
        if key_type == KeyType::Rsa {
            let bits = rsa_bits(bytes, 0).ok_or(KeyError::Corrupt)?;
            if !RSA_BITS.contains(&bits) {
                return Err(KeyError::RsaSize(bits));
            }
        }
        let bytes = bytes.to_vec();
        Ok(PublicKey { key_type, bytes })
    }

    /// Returns whether this key has signed a message with one of `algorithms`.
    #[must_use]
    pub fn has_signed(
        &self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        algorithms.iter().any(|one| {
            one.public_key_alg_id() == self.key_type.id()
                && one
                    .verify_signature(&self.bytes, message, signature)
                    .is_ok()
        })
    }
}

/// Returns the size of an RSA key in PKCS#1, whose modulus is the field with this index.
pub(crate) fn rsa_bits(key: &[u8], index: usize) -> Option<usize> {
    let modulus = der::content(INTEGER, der::split(key)?.get(index)?)?;
    BigUint::from_bytes_be(modulus).bits().try_into().ok()
}
