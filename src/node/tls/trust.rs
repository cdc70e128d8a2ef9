//! Verification of the other side's certificates.
//!
//! rustls validates the chain. It takes a trusted CA as a bare name and key, and it can miss a revocation. The checks here
//! close those gaps: they only ever reject what rustls has accepted.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Version;

use super::TlsError;
use super::expiry::Expiry;
use super::files::{certificates, file_error};
use super::revocation::RevocationList;

/// Trusted CAs and revocation lists. Verifies clients.
#[derive(Debug)]
pub(super) struct Trust {
    cas: Vec<CertificateDer<'static>>,
    lists: Vec<RevocationList>,
    provider: Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
    pub(super) expiry: Option<Expiry>,
    /// Faults of the files that do not prevent their use.
    pub(super) warnings: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the trusted CA of the certificate is expired, not yet valid, revoked, or may not sign certificates"
)]
struct InvalidCa;

impl Trust {
    pub(super) fn load(
        ca_file: &Path,
        crl_file: Option<&Path>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Trust, TlsError> {
        let cas = certificates(ca_file)?;
        let roots = roots(&cas).map_err(|error| file_error(ca_file, &error))?;
        let parsed = parse(&cas).map_err(|error| file_error(ca_file, &error))?;
        let lists = crl_file.map_or(Ok(Vec::new()), RevocationList::read)?;
        let crl_file = crl_file.unwrap_or(ca_file);
        let foreign = lists
            .iter()
            .filter(|list| !parsed.iter().any(|ca| list.is_signed_by(ca)));
        let warnings = foreign.map(|list| {
            format!(
                "{}: the revocation list of {:?} matches no CA in {}; unless an intermediate CA issued it, it revokes nothing",
                crl_file.display(),
                list.issuer,
                ca_file.display()
            )
        });
        let ders = || lists.iter().map(|list| list.der.clone());
        let list_error = |error| {
            let reason = format!("{error}; a list must be of version 2, with a CRL number");
            file_error(crl_file, &reason)
        };
        Ok(Trust {
            clients: WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                .with_crls(ders())
                .only_check_end_entity_revocation()
                .allow_unknown_revocation_status()
                .build()
                .map_err(list_error)?,
            servers: WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
                .with_crls(ders())
                .only_check_end_entity_revocation()
                .allow_unknown_revocation_status()
                .build()
                .map_err(list_error)?,
            provider: Arc::clone(provider),
            expiry: Expiry::of(ca_file, &cas),
            warnings: warnings.collect(),
            cas,
            lists,
        })
    }

    /// Checks a chain that rustls has accepted. If some trusted CAs are invalid, `verify` must accept it without them.
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        verify: impl FnOnce(Arc<RootCertStore>, Arc<CryptoProvider>) -> bool,
    ) -> Result<(), Error> {
        let cas = parse(&self.cas)?;
        let is_revoked = |chain: &[X509Certificate<'_>]| {
            self.lists.iter().any(|list| list.revokes_any(chain, &cas))
        };
        if is_revoked(&parse([leaf].into_iter().chain(intermediates))?) {
            return Err(CertificateError::Revoked.into());
        }
        let revoked = revoked_cas(&cas, |ca| is_revoked(std::slice::from_ref(ca)));
        let is_valid = |(der, ca): &(&CertificateDer<'_>, &X509Certificate<'_>)| {
            let period = ca.validity().not_before.timestamp()..=ca.validity().not_after.timestamp();
            period.contains(&now.as_secs().cast_signed())
                // A pinned certificate vouches for itself only.
                && (may_sign(ca) || der[..] == leaf[..])
                && !revoked.contains(ca)
        };
        let valid = self.cas.iter().zip(&cas).filter(is_valid);
        let valid: Vec<_> = valid.map(|(der, _)| der).collect();
        if valid.len() == cas.len() || verify(roots(valid)?, Arc::clone(&self.provider)) {
            return Ok(());
        }
        Err(Error::Other(OtherError(Arc::new(InvalidCa))))
    }
}

/// Returns the trusted CAs that are listed as revoked, and those below them.
fn revoked_cas<'a, 'b>(
    cas: &'a [X509Certificate<'b>],
    is_listed: impl Fn(&X509Certificate<'_>) -> bool,
) -> Vec<&'a X509Certificate<'b>> {
    let is_root = |ca: &X509Certificate<'_>| ca.subject() == ca.issuer();
    let (mut revoked, mut rest): (Vec<_>, Vec<_>) =
        cas.iter().partition(|ca| !is_root(ca) && is_listed(ca));
    // A CA stays while another trusted certificate has its issuer's name, such as the issuer's replacement.
    let has_issuer = |among: &[&X509Certificate<'_>], ca: &X509Certificate<'_>| {
        among.iter().any(|one| one.subject() == ca.issuer())
    };
    while let Some(below) = rest
        .iter()
        .position(|ca| has_issuer(&revoked, ca) && !has_issuer(&rest, ca))
    {
        revoked.push(rest.remove(below));
    }
    revoked
}

/// Returns whether a certificate may sign others. Version 1 has no extensions to say so.
fn may_sign(ca: &X509Certificate<'_>) -> bool {
    let has_usage = ca
        .key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    has_usage && (ca.is_ca() || ca.version() == X509Version::V1)
}

fn roots<'a>(
    cas: impl IntoIterator<Item = &'a CertificateDer<'static>>,
) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    cas.into_iter().try_for_each(|ca| roots.add(ca.clone()))?;
    Ok(Arc::new(roots))
}

fn parse<'a>(
    certificates: impl IntoIterator<Item = &'a CertificateDer<'a>>,
) -> Result<Vec<X509Certificate<'a>>, Error> {
    let parse = |der: &'a CertificateDer<'a>| match X509Certificate::from_der(der) {
        Ok((_, certificate)) => Ok(certificate),
        Err(_) => Err(CertificateError::BadEncoding.into()),
    };
    certificates.into_iter().map(parse).collect()
}

impl ClientCertVerifier for Trust {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.clients.verify_client_cert(leaf, intermediates, now)?;
        self.check(leaf, intermediates, now, |roots, provider| {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
            verifier.is_ok_and(|one| one.verify_client_cert(leaf, intermediates, now).is_ok())
        })?;
        Ok(verified)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.clients.supported_verify_schemes()
    }
}

/// Verifies servers.
#[derive(Debug)]
pub(super) struct Servers {
    /// `None` accepts every certificate whose key the server has.
    pub(super) trust: Option<Arc<Trust>>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trust) = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };
        let verify =
            |by: &WebPkiServerVerifier| by.verify_server_cert(leaf, intermediates, name, ocsp, now);
        let verified = verify(&trust.servers)?;
        trust.check(leaf, intermediates, now, |roots, provider| {
            let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
            verifier.is_ok_and(|one| verify(&one).is_ok())
        })?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, cert, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, cert, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
