//! Reasons for a failed handshake, each with its remedy.

use std::io;
use std::sync::Arc;

use kontiki_signing::KeyError;
use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerMisbehaved};

use super::server_name::host_of;

/// Reason why a certificate is rejected.
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    #[error("a certificate is not valid X.509; reissue it")]
    Encoding,
    /// The subject comes from the other side, so it is shown quoted and shortened.
    #[error("the certificate {shown:?} {1}", shown = format!("{:.200}", .0))]
    Of(String, Fault),
}

/// Fault of one certificate, as the predicate of a sentence.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("is malformed: {0}; reissue it")]
    Malformed(&'static str),
    #[error("has expired; renew it")]
    Expired,
    #[error("is not yet valid; check the clocks")]
    NotYetValid,
    #[error("is revoked, or is below a revoked CA; replace it")]
    Revoked,
    #[error("lacks {0} in its extended key usage; reissue it with {0}")]
    Usage(&'static str),
    #[error(
        "has the unsupported critical extension {0}; reissue it with that extension not critical"
    )]
    Extension(String),
    #[error("has an unusable key: {0}")]
    Key(KeyError),
    #[error(
        "has an unsupported signature, such as one with SHA-1; reissue it with SHA-256, SHA-384 or SHA-512"
    )]
    SignatureAlgorithm,
    #[error(
        "does not match the key of the CA with its issuer's name; trust the CA that has signed it"
    )]
    Signature,
    #[error("may not sign certificates; reissue it with CA:TRUE and keyCertSign")]
    NoCa,
    #[error("has the subject and key of its CA; trust the certificate itself")]
    SameAsCa,
    #[error("is in a chain that exceeds the path length of a CA; issue from a higher CA")]
    PathLength,
    #[error(
        "is in a chain with more than 6 intermediate CAs, 10 certificates, or too many alternatives; trust a lower CA"
    )]
    ChainSize,
    #[error(
        "requires or remaps certificate policies, which is not supported; reissue it without, or trust it directly"
    )]
    Policies,
    #[error(
        "violates the name constraints of a CA, or they are not supported; use names that the CA permits, and constrain \
         only DNS names and IP addresses"
    )]
    NameConstraints,
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        CertificateError::Other(OtherError(Arc::new(rejection))).into()
    }
}

/// Returns an error of a TLS connection with a text for operators. rustls prints most errors as Rust values.
#[must_use]
pub fn explain(error: Error) -> io::Error {
    io::Error::other(match error {
        Error::InvalidCertificate(error) => {
            format!("invalid peer certificate: {}", certificate_text(&error))
        }
        Error::NoCertificatesPresented => {
            "the other side sent no certificate, or has none from a trusted CA".to_owned()
        }
        Error::AlertReceived(alert) => format!(
            "the other side ended the TLS connection: {}",
            alert_text(alert)
        ),
        Error::PeerIncompatible(_) => INCOMPATIBLE.to_owned(),
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "the client sent an invalid server name (SNI); set it to a host name without a port"
                .to_owned()
        }
        Error::InvalidMessage(_) => {
            "the other side sent invalid TLS; check that both sides use https".to_owned()
        }
        error => return io::Error::other(error),
    })
}

const INCOMPATIBLE: &str = "the two sides have no TLS version, cipher, curve or signature algorithm in common; check \
                            --tls-min-version, --tls-max-version and --cipher-suites";

/// The frequent faults are variants of rustls, because it derives the alert for the other side from the variant.
pub(super) fn certificate_text(error: &CertificateError) -> String {
    let text = match error {
        CertificateError::Other(OtherError(rejection)) => return rejection.to_string(),
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            let host = host_of(expected);
            return format!(
                "the certificate is for {presented:?}, not for {host:?}; connect to one of its hosts, or add this host to \
                 its subjectAltName"
            );
        }
        CertificateError::Expired => "the certificate has expired; renew it",
        CertificateError::NotValidYet => "the certificate is not yet valid; check the clocks",
        CertificateError::Revoked => "the certificate or an intermediate CA is revoked; replace it",
        CertificateError::UnknownIssuer => {
            "the certificate is not signed by a trusted CA; add its CA to the CA file, or send the intermediate CAs with it"
        }
        CertificateError::BadSignature => {
            "the other side does not have the key of its certificate; check its key file"
        }
        error => return error.to_string(),
    };
    text.to_owned()
}

fn alert_text(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::CertificateRequired => "it requires a client certificate",
        AlertDescription::UnknownCA => "it does not trust the CA of our certificate",
        AlertDescription::CertificateExpired => "our certificate has expired or is not yet valid",
        AlertDescription::CertificateRevoked => "our certificate is revoked",
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::DecryptError => "it rejects our certificate; its log has the reason",
        AlertDescription::HandshakeFailure => "the handshake failed; its log has the reason",
        AlertDescription::ProtocolVersion | AlertDescription::InsufficientSecurity => INCOMPATIBLE,
        alert => return format!("alert {}; its log has the reason", u8::from(alert)),
    };
    text.to_owned()
}
