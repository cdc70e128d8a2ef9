//! This side's certificate chain with its key, which signs handshakes.

use std::path::Path;
use std::sync::Arc;

use kontiki_signing::{KeyType, PrivateKey};
use rustls::pki_types::UnixTime;
use rustls::sign::{CertifiedKey, Signer, SigningKey, SingleCertAndKey};
use rustls::{CertificateError, Error, SignatureAlgorithm, SignatureScheme};

use super::TlsError;
use super::certificate::{Certificate, Usage};
use super::expiry::Expiry;
use super::files::{certificates, file_error};
use super::names::Hosts;
use super::rejection::certificate_text;
use super::trust::Trust;

#[derive(Debug)]
pub struct Identity {
    pub pair: Arc<SingleCertAndKey>,
    pub expiry: Option<Expiry>,
}

impl Identity {
    pub fn load(cert: &Path, key: &Path) -> Result<Identity, TlsError> {
        let chain = certificates(cert)?;
        let leaf = Certificate::parse(&chain[0]).map_err(|error| file_error(cert, &error))?;
        let pem = std::fs::read(key).map_err(|error| file_error(key, &error))?;
        let secret = PrivateKey::from_pem(&pem);
        let secret = secret.map_err(|error| file_error(key, &error))?;
        if leaf.key.as_ref() != Ok(&secret.public) {
            let (cert, key) = (cert.to_owned(), key.to_owned());
            return Err(TlsError::Pair { cert, key });
        }
        let parsed: Vec<_> = chain
            .iter()
            .flat_map(|der| Certificate::parse(der))
            .collect();
        let pair = CertifiedKey::new(chain, Arc::new(Key(Arc::new(secret))));
        Ok(Identity {
            pair: Arc::new(pair.into()),
            expiry: Expiry::of(cert, &parsed),
        })
    }
}

/// Checks the files of a server as a client with these CAs would do now. Returns the hosts of its certificate.
pub fn check_server(cert: &Path, key: &Path, ca_file: &Path) -> Result<Hosts, TlsError> {
    Identity::load(cert, key)?;
    let chain = certificates(cert)?;
    let chain: Result<Vec<_>, _> = chain.iter().map(|der| Certificate::parse(der)).collect();
    let mut chain = chain.map_err(|error| file_error(cert, &error))?;
    let now = UnixTime::since_unix_epoch(crate::clock::wall());
    match Trust::load(Some(ca_file), None)?.verify(&chain, Usage::Server, now) {
        Ok(()) => Ok(chain.swap_remove(0).hosts),
        Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            let issuer = &chain.last().expect("a file has a certificate").issuer;
            let reason = format!(
                "the issuer {issuer:?} is not in {}; append the intermediate CAs to the certificate, or name the right CA",
                ca_file.display()
            );
            Err(file_error(cert, &reason))
        }
        Err(Error::InvalidCertificate(error)) => Err(file_error(cert, &certificate_text(&error))),
        Err(error) => Err(file_error(cert, &error)),
    }
}

#[derive(Debug)]
struct Key(Arc<PrivateKey>);

#[derive(Debug)]
struct KeyWithScheme(Arc<PrivateKey>, SignatureScheme);

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let mut own = self.0.public.key_type.schemes().iter();
        let scheme = own.find(|scheme| offered.contains(scheme))?;
        Some(Box::new(KeyWithScheme(Arc::clone(&self.0), *scheme)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.0.public.key_type {
            KeyType::Rsa => SignatureAlgorithm::RSA,
            KeyType::Ecdsa(_) => SignatureAlgorithm::ECDSA,
            KeyType::Ed25519 => SignatureAlgorithm::ED25519,
        }
    }
}

impl Signer for KeyWithScheme {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = self.0.sign(self.1, message);
        signature.ok_or_else(|| Error::General("cannot sign the handshake".into()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.1
    }
}
