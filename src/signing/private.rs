//! Private keys in PKCS#8, PKCS#1 or SEC 1. As in Go, the structure decides the format, not the label of the PEM block.

use std::fmt;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self as sig, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use rustls::SignatureScheme as Scheme;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::{self, PemObject};

use crate::der::{self, FIELD, INTEGER, OCTET_STRING, SEQUENCE};
use crate::public::{RSA_BITS, rsa_bits};
use crate::{Curve, KeyError, KeyType, PublicKey};

/// `id-ecPublicKey`, which the curve follows in an `AlgorithmIdentifier`.
const EC_PUBLIC_KEY: &[u8] = &[6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];

pub struct PrivateKey {
    pub public: PublicKey,
    secret: Secret,
}

enum Secret {
    Rsa(RsaKeyPair),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl PrivateKey {
    /// Reads the first private key of a file.
    pub fn from_pem(file: &[u8]) -> Result<PrivateKey, KeyError> {
        let key = PrivateKeyDer::from_pem_slice(file).map_err(|error| match error {
            _ if String::from_utf8_lossy(file).contains("ENCRYPTED") => KeyError::Encrypted,
            pem::Error::NoItemsFound => KeyError::NoPrivateKey,
            _ => KeyError::Corrupt,
        })?;
        let (id, inner) = unwrap(key.secret_der()).ok_or(KeyError::Corrupt)?;
        let key_type = KeyType::of(&id)?;
        let (bytes, secret) = match key_type {
            KeyType::Rsa => rsa(inner)?,
            KeyType::Ecdsa(curve) => ecdsa(curve, inner).ok_or(KeyError::Corrupt)?,
            KeyType::Ed25519 => ed25519(inner).ok_or(KeyError::Corrupt)?,
        };
        let public = PublicKey { key_type, bytes };
        Ok(PrivateKey { public, secret })
    }

    /// Signs with one of the [schemes](KeyType::schemes) of the key. An ECDSA signature is in DER.
    #[must_use]
    pub fn sign(&self, scheme: Scheme, message: &[u8]) -> Option<Vec<u8>> {
        let random = &SystemRandom::new();
        match &self.secret {
            Secret::Rsa(pair) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                let signed = pair.sign(padding(scheme)?, random, message, &mut signature);
                signed.ok().map(|()| signature)
            }
            Secret::Ecdsa(pair) => Some(pair.sign(random, message).ok()?.as_ref().to_vec()),
            Secret::Ed25519(pair) => Some(pair.sign(message).as_ref().to_vec()),
        }
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "private key of {:?}", self.public)
    }
}

/// Returns the content of a key's `AlgorithmIdentifier`, and the key without the envelope of PKCS#8.
fn unwrap(key: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let [_version, second, third, ..] = der::split(key)?[..] else {
        return None;
    };
    Some(match second[0] {
        SEQUENCE => (
            der::content(SEQUENCE, second)?.to_vec(),
            der::content(OCTET_STRING, third)?,
        ),
        INTEGER => (KeyType::Rsa.id().to_vec(), key),
        _ => ([EC_PUBLIC_KEY, der::content(FIELD, third)?].concat(), key),
    })
}

fn rsa(pkcs1: &[u8]) -> Result<(Vec<u8>, Secret), KeyError> {
    let pair = RsaKeyPair::from_der(pkcs1).map_err(|_| match rsa_bits(pkcs1, 1) {
        Some(bits) if !RSA_BITS.contains(&bits) => KeyError::RsaSize(bits),
        _ => KeyError::RsaParameters,
    })?;
    Ok((pair.public_key().as_ref().to_vec(), Secret::Rsa(pair)))
}

/// Reads a key in SEC 1. As in Go, only the secret counts: the public part is optional, so it is always computed.
fn ecdsa(curve: Curve, sec1: &[u8]) -> Option<(Vec<u8>, Secret)> {
    let secret = curve.pad(der::content(OCTET_STRING, der::split(sec1)?.get(1)?)?)?;
    let version = [INTEGER, 1, 1];
    let bare = der::join(SEQUENCE, &[&version, &der::join(OCTET_STRING, &[&secret])]);
    let algorithm = match curve {
        Curve::P256 => &sig::ECDSA_P256_SHA256_ASN1_SIGNING,
        Curve::P384 => &sig::ECDSA_P384_SHA384_ASN1_SIGNING,
        Curve::P521 => &sig::ECDSA_P521_SHA512_ASN1_SIGNING,
    };
    let pair = EcdsaKeyPair::from_private_key_der(algorithm, &bare).ok()?;
    Some((pair.public_key().as_ref().to_vec(), Secret::Ecdsa(pair)))
}

/// Reads the seed alone, because tools disagree on the encoding of the optional public part.
fn ed25519(seed: &[u8]) -> Option<(Vec<u8>, Secret)> {
    let seed: &[u8; 32] = der::content(OCTET_STRING, seed)?.try_into().ok()?;
    let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
    Some((pair.public_key().as_ref().to_vec(), Secret::Ed25519(pair)))
}

fn padding(scheme: Scheme) -> Option<&'static dyn sig::RsaEncoding> {
    Some(match scheme {
        Scheme::RSA_PSS_SHA256 => &sig::RSA_PSS_SHA256,
        Scheme::RSA_PSS_SHA384 => &sig::RSA_PSS_SHA384,
        Scheme::RSA_PSS_SHA512 => &sig::RSA_PSS_SHA512,
        Scheme::RSA_PKCS1_SHA256 => &sig::RSA_PKCS1_SHA256,
        Scheme::RSA_PKCS1_SHA384 => &sig::RSA_PKCS1_SHA384,
        Scheme::RSA_PKCS1_SHA512 => &sig::RSA_PKCS1_SHA512,
        _ => return None,
    })
}
