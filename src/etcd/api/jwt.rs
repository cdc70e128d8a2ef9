//! Signed tokens: JSON web tokens (RFC 7519) with etcd's claims.
//!
//! The operator's flag fixes the method. A token never chooses it, and nothing of a token is parsed before its signature
//! is verified.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use kontiki_signing::{KeyType, PrivateKey, PublicKey, algorithms_of};
use rustls::SignatureScheme as Scheme;
use serde::Serialize;
use serde_json::Value;

/// Content of a token. Times are seconds since the Unix epoch.
#[derive(Debug, PartialEq, Serialize)]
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

    /// Reads the claims of any issuer. As in etcd, numbers may have fractions, which are dropped.
    fn parse(claims: &Value) -> Option<Claims> {
        let time = |name| match claims.get(name) {
            Some(time) => Some(Some(time.as_f64()? as u64)),
            None => Some(None),
        };
        let revision = claims["revision"].as_f64().filter(|number| *number >= 0.0);
        Some(Claims {
            username: claims["username"].as_str()?.to_owned(),
            revision: revision? as u64,
            exp: time("exp")?,
            nbf: time("nbf")?,
        })
    }
}

/// Error in the keys of `--auth-token`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error(
        "sign-method must be one of HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512, EdDSA"
    )]
    Method,
    #[error("priv-key: {0}")]
    Private(kontiki_signing::KeyError),
    #[error("pub-key: {0}")]
    Public(kontiki_signing::KeyError),
    #[error(
        "the key does not fit sign-method: RS and PS need RSA, ES256 P-256, ES384 P-384, ES512 P-521, and EdDSA Ed25519"
    )]
    Type,
    #[error("pub-key does not belong to priv-key")]
    Mismatch,
    #[error("priv-key is missing or empty: name a file with the key")]
    Missing,
}

/// Keys that sign and check tokens.
#[derive(Debug)]
pub struct Jwt {
    method: String,
    keys: Keys,
}

#[derive(Debug)]
enum Keys {
    Secret(Box<hmac::Key>),
    Pair(Pair),
}

#[derive(Debug)]
struct Pair {
    scheme: Scheme,
    public: PublicKey,
    /// `None` if tokens come from another issuer.
    private: Option<Box<PrivateKey>>,
}

impl Jwt {
    /// Parses the contents of the key files.
    pub fn new(
        method: &str,
        private: Option<&[u8]>,
        public: Option<&[u8]>,
    ) -> Result<Jwt, KeyError> {
        let secret = |algorithm| {
            // `echo $UNSET` writes a line break, with which any client could sign a token.
            let secret = private.filter(|secret| !secret.trim_ascii().is_empty());
            let key = hmac::Key::new(algorithm, secret.ok_or(KeyError::Missing)?);
            Ok(Keys::Secret(Box::new(key)))
        };
        let pair = |scheme| Pair::new(scheme, private, public).map(Keys::Pair);
        let keys = match method {
            "HS256" => secret(hmac::HMAC_SHA256),
            "HS384" => secret(hmac::HMAC_SHA384),
            "HS512" => secret(hmac::HMAC_SHA512),
            "RS256" => pair(Scheme::RSA_PKCS1_SHA256),
            "RS384" => pair(Scheme::RSA_PKCS1_SHA384),
            "RS512" => pair(Scheme::RSA_PKCS1_SHA512),
            "PS256" => pair(Scheme::RSA_PSS_SHA256),
            "PS384" => pair(Scheme::RSA_PSS_SHA384),
            "PS512" => pair(Scheme::RSA_PSS_SHA512),
            "ES256" => pair(Scheme::ECDSA_NISTP256_SHA256),
            "ES384" => pair(Scheme::ECDSA_NISTP384_SHA384),
            "ES512" => pair(Scheme::ECDSA_NISTP521_SHA512),
            "EdDSA" => pair(Scheme::ED25519),
            _ => Err(KeyError::Method),
        }?;
        let method = method.to_owned();
        Ok(Jwt { method, keys })
    }

    /// Returns a token, or `None` without a private key.
    #[must_use]
    pub fn sign(&self, claims: &Claims) -> Option<String> {
        let signed = format!(
            "{}.{}",
            BASE64.encode(format!(r#"{{"alg":"{}","typ":"JWT"}}"#, self.method)),
            BASE64.encode(serde_json::to_vec(claims).ok()?)
        );
        let signature = match &self.keys {
            Keys::Secret(key) => hmac::sign(key, signed.as_bytes()).as_ref().to_vec(),
            Keys::Pair(pair) => pair.sign(signed.as_bytes())?,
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
            Keys::Pair(pair) => pair.verify(signed.as_bytes(), signature)?,
        }
        let parse = |part| serde_json::from_slice::<Value>(&BASE64.decode(part).ok()?).ok();
        let (header, claims) = signed.split_once('.')?;
        (parse(header)?["alg"] == self.method).then_some(())?;
        Claims::parse(&parse(claims)?)
    }
}

impl Pair {
    fn new(
        scheme: Scheme,
        private: Option<&[u8]>,
        public: Option<&[u8]>,
    ) -> Result<Pair, KeyError> {
        let private = private.map(|pem| PrivateKey::from_pem(pem).map(Box::new));
        let private = private.transpose().map_err(KeyError::Private)?;
        let given = public.map(PublicKey::from_pem);
        let given = given.transpose().map_err(KeyError::Public)?;
        let public = match (given, private.as_ref().map(|key| key.public.clone())) {
            (Some(given), Some(own)) if given != own => return Err(KeyError::Mismatch),
            (given, own) => given.or(own).ok_or(KeyError::Missing)?,
        };
        if !public.key_type.schemes().contains(&scheme) {
            return Err(KeyError::Type);
        }
        Ok(Pair {
            scheme,
            public,
            private,
        })
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let signature = self.private.as_ref()?.sign(self.scheme, message)?;
        match self.public.key_type {
            KeyType::Ecdsa(curve) => curve.signature_to_fixed(&signature),
            _ => Some(signature),
        }
    }

    fn verify(&self, message: &[u8], mut signature: Vec<u8>) -> Option<()> {
        if let KeyType::Ecdsa(curve) = self.public.key_type {
            signature = curve.signature_to_der(&signature)?;
        }
        let algorithms = algorithms_of(self.scheme);
        let is_valid = self.public.has_signed(algorithms, message, &signature);
        is_valid.then_some(())
    }
}
