//! Private keys in PKCS#8, PKCS#1 or SEC 1. As in Go, the structure decides the format, not the label of the PEM block.

use std::fmt;

use ring::rand::SecureRandom;
use ring::signature::{self as sig, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use rustls::SignatureScheme as Scheme;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::{self, PemObject};

use crate::curve::sign_p521;
use crate::der::{self, FIELD, INTEGER, OCTET_STRING, SEQUENCE};
use crate::public::rsa_bits;
use crate::{Curve, KeyError, KeyType, PublicKey};

/// Sizes of the RSA keys with which ring signs.
const RSA_BITS: [usize; 3] = [2048, 3072, 4096];
/// `id-ecPublicKey`, which the curve follows in an `AlgorithmIdentifier`.
const EC_PUBLIC_KEY: &[u8] = &[6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];

pub struct PrivateKey {
    pub public: PublicKey,
    secret: Secret,
}

enum Secret {
    Rsa(RsaKeyPair),
    Ecdsa(EcdsaKeyPair),
    P521(p521::ecdsa::SigningKey),
    Ed25519(Ed25519KeyPair),
}

impl PrivateKey {
    /// Reads the first private key of a file.
    pub fn from_pem(file: &[u8], random: &dyn SecureRandom) -> Result<PrivateKey, KeyError> {
        let key = PrivateKeyDer::from_pem_slice(file).map_err(|error| match error {
            _ if String::from_utf8_lossy(file).contains("ENCRYPTED") => KeyError::Encrypted,
            pem::Error::NoItemsFound => KeyError::NoPrivateKey,
            _ => KeyError::Corrupt,
        })?;
        let whole = key.secret_der();
        let (id, inner) = unwrap(whole).ok_or(KeyError::Corrupt)?;
        let key_type = KeyType::of(&id)?;
        let (bytes, secret) = match key_type {
            KeyType::Rsa => rsa(inner)?,
            KeyType::Ecdsa(curve) => ecdsa(curve, inner, random).ok_or(KeyError::Corrupt)?,
            KeyType::Ed25519 => {
                let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(whole);
                let pair = pair.map_err(|_| KeyError::Corrupt)?;
                (pair.public_key().as_ref().to_vec(), Secret::Ed25519(pair))
            }
        };
        let public = PublicKey { key_type, bytes };
        Ok(PrivateKey { public, secret })
    }

    /// Signs with one of the [schemes](KeyType::schemes) of the key. An ECDSA signature is in DER.
    #[must_use]
    pub fn sign(
        &self,
        scheme: Scheme,
        message: &[u8],
        random: &dyn SecureRandom,
    ) -> Option<Vec<u8>> {
        match &self.secret {
            Secret::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                let signed = pair.sign(padding(scheme)?, random, message, &mut signature);
                signed.ok().map(|()| signature)
            }
            Secret::Ecdsa(pair) => Some(pair.sign(random, message).ok()?.as_ref().to_vec()),
            Secret::P521(key) => sign_p521(key, message),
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
        Some(bits) if !RSA_BITS.contains(&bits) => KeyError::PrivateRsaSize(bits),
        _ => KeyError::RsaParameters,
    })?;
    Ok((pair.public_key().as_ref().to_vec(), Secret::Rsa(pair)))
}

/// Reads a key in SEC 1. Its public part is optional, so it is always computed.
fn ecdsa(curve: Curve, sec1: &[u8], random: &dyn SecureRandom) -> Option<(Vec<u8>, Secret)> {
    let secret = curve.pad(der::content(OCTET_STRING, der::split(sec1)?.get(1)?)?)?;
    let public = curve.public_key(&secret)?;
    let of_ring = |algorithm| {
        let pair =
            EcdsaKeyPair::from_private_key_and_public_key(algorithm, &secret, &public, random);
        pair.ok().map(Secret::Ecdsa)
    };
    let secret = match curve {
        Curve::P256 => of_ring(&sig::ECDSA_P256_SHA256_ASN1_SIGNING)?,
        Curve::P384 => of_ring(&sig::ECDSA_P384_SHA384_ASN1_SIGNING)?,
        Curve::P521 => Secret::P521(p521::ecdsa::SigningKey::from_slice(&secret).ok()?),
    };
    Some((public, secret))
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
