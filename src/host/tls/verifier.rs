//! Answers to the questions that rustls asks during a handshake: is the chain valid, and does the other side have its key?

use std::sync::Arc;

use kontiki_signing::{ALGORITHMS, algorithms_of};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    SignatureScheme,
};

use super::TlsVersion;
use super::certificate::{Certificate, Usage};
use super::rejection::{Fault, Rejection};
use super::server_name::host_of;
use super::trust::Trust;

/// Verifies clients.
#[derive(Debug)]
pub struct Clients {
    pub trust: Arc<Trust>,
    /// Subjects of CAs, by which a client chooses its certificate.
    pub hints: Vec<DistinguishedName>,
    /// Whether a client may send no certificate.
    pub is_optional: bool,
}

/// Verifies servers. Without CAs it accepts every certificate whose key the server has.
#[derive(Debug)]
pub(super) struct Servers(pub(super) Option<Arc<Trust>>);

impl ClientCertVerifier for Clients {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust
            .verify(&parse(leaf, intermediates)?, Usage::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(TlsVersion::Tls12, message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(TlsVersion::Tls13, message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.0 {
            let chain = parse(leaf, intermediates)?;
            trust.verify(&chain, Usage::Server, now)?;
            let (host, hosts) = (host_of(name), &chain[0].hosts);
            // A certificate may have the final dot that rustls has dropped from the host.
            let is_name = matches!(name, ServerName::DnsName(_));
            if !(hosts.contains(&host) || is_name && hosts.contains(&format!("{host}."))) {
                let (expected, presented) = (name.to_owned(), hosts.shown());
                return Err(CertificateError::NotValidForNameContext {
                    expected,
                    presented,
                }
                .into());
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(TlsVersion::Tls12, message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(TlsVersion::Tls13, message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

fn parse(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<Vec<Certificate>, Rejection> {
    let all = [leaf].into_iter().chain(intermediates);
    all.map(|der| Certificate::parse(der)).collect()
}

fn verify_signature(
    version: TlsVersion,
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    use SignatureScheme::{RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512};
    let leaf = Certificate::parse(leaf)?;
    let key = leaf
        .key
        .as_ref()
        .map_err(|error| leaf.reject(Fault::Key(error.clone())))?;
    // TLS 1.3 ties the digest to the curve, and has only PSS for RSA.
    let is_allowed = key.key_type.schemes().contains(&signed.scheme)
        && !matches!(
            signed.scheme,
            RSA_PKCS1_SHA256 | RSA_PKCS1_SHA384 | RSA_PKCS1_SHA512
        );
    if version == TlsVersion::Tls13 && !is_allowed {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    }
    if !key.has_signed(algorithms_of(signed.scheme), message, signed.signature()) {
        return Err(CertificateError::BadSignature.into());
    }
    Ok(HandshakeSignatureValid::assertion())
}
