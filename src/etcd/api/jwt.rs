//! Signed tokens: JSON web tokens (RFC 7519) with etcd's claims.
//!
//! The operator's flag fixes the method. A token never chooses it, and nothing of a token is parsed before its signature
//! holds.

use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use ring::hmac;
use ring::rand::SecureRandom;
use ring::signature::{
    self as sig, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair, UnparsedPublicKey,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use serde::{Deserialize, Serialize};
use x509_parser::asn1_rs::{Any, BitString, Sequence};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};

/// Content of a token. Times are seconds since the Unix epoch.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Claims {
    pub username: String,
    /// Revision of users and roles at the login.
    pub revision: u64,
    /// End of the token.
    pub exp: Option<u64>,
    /// Beginning of the token. Only other issuers set it.
    #[serde(skip_serializing)]
    pub nbf: Option<u64>,
}

impl Claims {
    #[must_use]
    pub fn is_valid_at(&self, wall: Duration) -> bool {
        (self.nbf.unwrap_or(0)..self.exp.unwrap_or(u64::MAX)).contains(&wall.as_secs())
    }
}

/// Error in the keys of `--auth-token`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error(
        "sign-method must be one of HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA"
    )]
    Method,
    #[error(
        "priv-key is not a valid key for this sign-method; it must be unencrypted PEM, and an RSA key must have 2048 to 4096 bits"
    )]
    Private,
    #[error("pub-key is neither a public key nor a certificate in PEM")]
    Public,
    #[error("pub-key does not belong to priv-key")]
    Mismatch,
    #[error("priv-key is missing or empty")]
    Missing,
}

/// Keys that sign and check tokens.
#[derive(Debug)]
pub struct Jwt {
    /// First part of every token.
    header: String,
    keys: Keys,
}

#[derive(Debug)]
enum Keys {
    Secret(hmac::Key),
    /// Without a private key, tokens come from another issuer.
    Pair(UnparsedPublicKey<Vec<u8>>, Option<Box<Private>>),
}

#[derive(Debug)]
enum Private {
    Rsa(RsaKeyPair, &'static dyn sig::RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

#[derive(Clone, Copy)]
enum Family {
    Rsa(&'static dyn sig::RsaEncoding),
    Ecdsa(&'static sig::EcdsaSigningAlgorithm),
    Ed25519,
}

impl Jwt {
    /// Parses the contents of the key files.
    pub fn new(
        method: &str,
        private: Option<&[u8]>,
        public: Option<&[u8]>,
        random: &dyn SecureRandom,
    ) -> Result<Jwt, KeyError> {
        let secret = |algorithm| {
            let secret = private.filter(|secret| !secret.is_empty());
            Ok(Keys::Secret(hmac::Key::new(
                algorithm,
                secret.ok_or(KeyError::Missing)?,
            )))
        };
        let pair = |family, check: &'static dyn sig::VerificationAlgorithm| {
            let private = private
                .map(|pem| Private::parse(family, pem, random).ok_or(KeyError::Private))
                .transpose()?;
            let given = public
                .map(|pem| public_key(pem).ok_or(KeyError::Public))
                .transpose()?;
            let public = match (given, private.as_ref().map(Private::public_key)) {
                (Some(given), Some(own)) if given != own => return Err(KeyError::Mismatch),
                (given, own) => given.or(own).ok_or(KeyError::Missing)?,
            };
            Ok(Keys::Pair(
                UnparsedPublicKey::new(check, public),
                private.map(Box::new),
            ))
        };
        let keys = match method {
            "HS256" => secret(hmac::HMAC_SHA256),
            "HS384" => secret(hmac::HMAC_SHA384),
            "HS512" => secret(hmac::HMAC_SHA512),
            "RS256" => pair(
                Family::Rsa(&sig::RSA_PKCS1_SHA256),
                &sig::RSA_PKCS1_2048_8192_SHA256,
            ),
            "RS384" => pair(
                Family::Rsa(&sig::RSA_PKCS1_SHA384),
                &sig::RSA_PKCS1_2048_8192_SHA384,
            ),
            "RS512" => pair(
                Family::Rsa(&sig::RSA_PKCS1_SHA512),
                &sig::RSA_PKCS1_2048_8192_SHA512,
            ),
            "PS256" => pair(
                Family::Rsa(&sig::RSA_PSS_SHA256),
                &sig::RSA_PSS_2048_8192_SHA256,
            ),
            "PS384" => pair(
                Family::Rsa(&sig::RSA_PSS_SHA384),
                &sig::RSA_PSS_2048_8192_SHA384,
            ),
            "PS512" => pair(
                Family::Rsa(&sig::RSA_PSS_SHA512),
                &sig::RSA_PSS_2048_8192_SHA512,
            ),
            "ES256" => pair(
                Family::Ecdsa(&sig::ECDSA_P256_SHA256_FIXED_SIGNING),
                &sig::ECDSA_P256_SHA256_FIXED,
            ),
            "ES384" => pair(
                Family::Ecdsa(&sig::ECDSA_P384_SHA384_FIXED_SIGNING),
                &sig::ECDSA_P384_SHA384_FIXED,
            ),

            "EdDSA" => pair(Family::Ed25519, &sig::ED25519),
            _ => Err(KeyError::Method),
        }?;
        let header = BASE64.encode(format!(r#"{{"alg":"{method}","typ":"JWT"}}"#));
        Ok(Jwt { header, keys })
    }

    /// Returns a token, or `None` without a private key.
    #[must_use]
    pub fn sign(&self, claims: &Claims, random: &dyn SecureRandom) -> Option<String> {
        let signed = format!(
            "{}.{}",
            self.header,
            BASE64.encode(serde_json::to_vec(claims).ok()?)
        );
        let signature = match &self.keys {
            Keys::Secret(key) => hmac::sign(key, signed.as_bytes()).as_ref().to_vec(),
            Keys::Pair(_, private) => private.as_ref()?.sign(signed.as_bytes(), random)?,
        };
        Some(format!("{signed}.{}", BASE64.encode(signature)))
    }

    /// Checks the signature of a token and returns its claims. The caller checks their times.
    #[must_use]
    pub fn verify(&self, token: &[u8]) -> Option<Claims> {
        let (signed, signature) = str::from_utf8(token).ok()?.rsplit_once('.')?;
        let signature = BASE64.decode(signature).ok()?;
        match &self.keys {
            Keys::Secret(key) => hmac::verify(key, signed.as_bytes(), &signature).ok()?,
            Keys::Pair(public, _) => public.verify(signed.as_bytes(), &signature).ok()?,
        }
        let (_, claims) = signed.split_once('.')?;
        serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()
    }
}

impl Private {
    fn parse(family: Family, pem: &[u8], random: &dyn SecureRandom) -> Option<Private> {
        let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
        let der = key.secret_der();
        Some(match (family, &key) {
            (Family::Rsa(padding), PrivateKeyDer::Pkcs1(_)) => {
                Private::Rsa(RsaKeyPair::from_der(der).ok()?, padding)
            }
            (Family::Rsa(padding), _) => Private::Rsa(RsaKeyPair::from_pkcs8(der).ok()?, padding),
            (Family::Ecdsa(curve), PrivateKeyDer::Sec1(_)) => {
                Private::Ecdsa(sec1_key(curve, der, random)?)
            }
            (Family::Ecdsa(curve), _) => {
                Private::Ecdsa(EcdsaKeyPair::from_pkcs8(curve, der, random).ok()?)
            }
            (Family::Ed25519, _) => {
                Private::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?)
            }
        })
    }

    fn public_key(&self) -> Vec<u8> {
        match self {
            Private::Rsa(pair, _) => pair.public_key().as_ref().to_vec(),
            Private::Ecdsa(pair) => pair.public_key().as_ref().to_vec(),
            Private::Ed25519(pair) => pair.public_key().as_ref().to_vec(),
        }
    }

    fn sign(&self, message: &[u8], random: &dyn SecureRandom) -> Option<Vec<u8>> {
        Some(match self {
            Private::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, random, message, &mut signature).ok()?;
                signature
            }
            Private::Ecdsa(pair) => pair.sign(random, message).ok()?.as_ref().to_vec(),
            Private::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

/// Parses an `EC PRIVATE KEY` (RFC 5915): version, private key, curve, public key.
fn sec1_key(
    curve: &'static sig::EcdsaSigningAlgorithm,
    der: &[u8],
    random: &dyn SecureRandom,
) -> Option<EcdsaKeyPair> {
    let (_, key) = Sequence::from_der(der).ok()?;
    let fields: Vec<Any<'_>> = key
        .der_sequence_of::<_, x509_parser::asn1_rs::Error>()
        .ok()?;
    let (_, public) = BitString::from_der(fields.last()?.data).ok()?;
    EcdsaKeyPair::from_private_key_and_public_key(curve, fields.get(1)?.data, &public.data, random)
        .ok()
}

fn public_key(pem: &[u8]) -> Option<Vec<u8>> {
    let bits = |info: &SubjectPublicKeyInfo<'_>| info.subject_public_key.data.to_vec();
    if let Ok(der) = SubjectPublicKeyInfoDer::from_pem_slice(pem) {
        return Some(bits(&SubjectPublicKeyInfo::from_der(&der).ok()?.1));
    }
    let der = CertificateDer::from_pem_slice(pem).ok()?;
    Some(bits(X509Certificate::from_der(&der).ok()?.1.public_key()))
}
