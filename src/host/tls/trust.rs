//! Validation of the other side's chain of certificates.
//!
//! webpki finds a path to a trusted CA, and checks its signatures, dates, usages and constraints. It takes a trusted CA as a
//! bare name and key, and it ignores `keyCertSign`. The checks here close those gaps for each path that it proposes.

use std::cell::Cell;
use std::path::Path;

use kontiki_signing::ALGORITHMS;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::{CertificateError, Error};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::TlsError;
use super::certificate::{Certificate, Usage};
use super::expiry::Expiry;
use super::files::{certificates, file_error};
use super::rejection::{Fault, Rejection};
use super::revocation::Revocations;
use super::view::{OfOriginals, view};

/// Certificates that one side may present. Each may cost a signature check for each other one.
const CHAIN_CERTIFICATES_MAX: usize = 10;

/// Trusted CAs and revocation lists.
#[derive(Debug)]
pub struct Trust {
    pub cas: Vec<Certificate>,
    /// One for each of `cas`, in the same order.
    anchors: Vec<TrustAnchor<'static>>,
    revocations: Revocations,
    /// `None` for the system's CAs.
    pub expiry: Option<Expiry>,
    /// Faults of the files that do not prevent their use.
    pub warnings: Vec<String>,
}

impl Trust {
    /// Reads the CAs of a file, or else those of the system.
    pub(super) fn load(ca_file: Option<&Path>, crl_file: Option<&Path>) -> Result<Trust, TlsError> {
        let with_anchor = |der: &CertificateDer<'_>| {
            let ca = Certificate::parse(der)?;
            let anchor = anchor(&ca).ok_or(Rejection::Encoding)?;
            Ok::<_, Rejection>((ca, anchor))
        };
        let (cas, anchors): (Vec<_>, Vec<_>) = match ca_file {
            Some(file) => {
                let cas: Result<_, _> = certificates(file)?.iter().map(with_anchor).collect();
                cas.map_err(|error| file_error(file, &error))?
            }
            None => rustls_native_certs::load_native_certs()
                .certs
                .iter()
                .flat_map(with_anchor)
                .collect(),
        };
        if cas.is_empty() {
            return Err(TlsError::NoSystemCas);
        }
        let revocations = Revocations::read(crl_file, &cas)?;
        let mut warnings = revocations.warnings.clone();
        if let Some(file) = ca_file {
            let unusable = cas
                .iter()
                .filter_map(|ca| Some(ca.reject(ca.check_key().err()?)));
            warnings.extend(unusable.map(|rejection| file_error(file, &rejection).to_string()));
        }
        Ok(Trust {
            expiry: ca_file.and_then(|file| Expiry::of(file, &cas)),
            cas,
            anchors,
            revocations,
            warnings,
        })
    }

    /// Checks the certificates that the other side presents, the leaf first.
    pub(super) fn verify(
        &self,
        chain: &[Certificate],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = &chain[0];
        leaf.check(usage, now).map_err(|fault| match fault {
            Fault::Expired => CertificateError::Expired.into(),
            Fault::NotYetValid => CertificateError::NotValidYet.into(),
            fault => Error::from(leaf.reject(fault)),
        })?;
        // A trusted certificate vouches for itself, whoever has signed it.
        if !self.cas.iter().any(|ca| ca.der == leaf.der) {
            self.find_path(chain, usage, now)?;
        }
        if self.revocations.has_any(chain, &self.cas) || self.revocations.has_trusted(leaf) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(())
    }

    fn find_path(&self, chain: &[Certificate], usage: Usage, now: UnixTime) -> Result<(), Error> {
        if chain.len() > CHAIN_CERTIFICATES_MAX {
            return Err(chain[0].reject(Fault::ChainSize).into());
        }
        let views = chain
            .iter()
            .enumerate()
            .map(|(index, one)| view(one, index));
        let views: Vec<_> = views.collect::<Option<_>>().ok_or(Rejection::Encoding)?;
        let algorithms = ALGORITHMS.all.iter().map(|&algorithm| OfOriginals {
            algorithm,
            originals: chain,
        });
        let algorithms: Vec<_> = algorithms.collect();
        let algorithms = algorithms
            .iter()
            .map(|one| one as &dyn SignatureVerificationAlgorithm);
        let rejection = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            let links = self.links(path, chain, &views);
            self.check_path(&links, usage, now).map_err(|found| {
                rejection.set(Some(found));
                // webpki then looks for another path.
                webpki::Error::UnknownIssuer
            })
        };
        let found = EndEntityCert::try_from(&views[0]).and_then(|leaf| {
            let usage = match usage {
                Usage::Client => KeyUsage::client_auth(),
                Usage::Server => KeyUsage::server_auth(),
            };
            let algorithms: Vec<_> = algorithms.collect();
            leaf.verify_for_usage(
                &algorithms,
                &self.anchors,
                &views[1..],
                now,
                usage,
                None,
                Some(&check),
            )
            .map(drop)
        });
        found.map_err(|error| {
            match rejection
                .take()
                .or_else(|| self.find_fault(chain, usage, now))
            {
                Some(rejection) => rejection.into(),
                None => translate(&error, &chain[0]),
            }
        })
    }

    /// Returns the originals of a path, from the leaf to the trusted CA.
    fn links<'a>(
        &'a self,
        path: &VerifiedPath<'_>,
        chain: &'a [Certificate],
        views: &[CertificateDer<'_>],
    ) -> Vec<&'a Certificate> {
        let mut links = vec![&chain[0]];
        for intermediate in path.intermediate_certificates() {
            let index = views.iter().position(|view| **view == *intermediate.der());
            links.push(&chain[index.expect("a path consists of the views")]);
        }
        // Two CAs may have the same name and key, and different dates.
        let index = self
            .anchors
            .iter()
            .position(|anchor| std::ptr::eq(anchor, path.anchor()));
        links.push(&self.cas[index.expect("a path ends at one of the anchors")]);
        links
    }

    fn check_path(
        &self,
        links: &[&Certificate],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        for (below_count, ca) in links[1..].iter().enumerate() {
            let is_trusted = below_count + 2 == links.len();
            let checked = ca
                .check(usage, now)
                .and(ca.check_as_issuer(below_count, is_trusted));
            checked.map_err(|fault| ca.reject(fault))?;
        }
        let (root, below) = links.split_last().expect("a path has a trusted CA");
        if self.revocations.has_trusted(root) {
            return Err(root.reject(Fault::Revoked));
        }
        for (index, one) in below.iter().enumerate() {
            let is_constrained = links[index + 1..]
                .iter()
                .any(|ca| ca.limits.constrains_names);
            if one.limits.needs_policies {
                return Err(one.reject(Fault::Policies));
            } else if is_constrained && one.limits.has_name_without_domain {
                return Err(one.reject(Fault::NameConstraints));
            } else if (&one.subject_der, &one.key, &one.hosts)
                == (&root.subject_der, &root.key, &root.hosts)
            {
                return Err(one.reject(Fault::SameAsCa));
            }
        }
        Ok(())
    }

    /// Returns the likely reason why there is no path. The errors of webpki name no certificate.
    fn find_fault(&self, chain: &[Certificate], usage: Usage, now: UnixTime) -> Option<Rejection> {
        let mut below = &chain[0];
        for below_count in 0..chain.len() {
            if below.subject == below.issuer {
                break;
            }
            let is_issuer = |ca: &&Certificate| ca.subject == below.issuer;
            let trusted = self.cas.iter().find(is_issuer);
            let ca = trusted.or_else(|| chain.iter().find(is_issuer))?;
            let checked = match trusted {
                Some(_) => ca.check_key(),
                None => ca
                    .check(usage, now)
                    .and(ca.check_as_issuer(below_count, false)),
            };
            let checked = checked.map_err(|fault| ca.reject(fault));
            let signature = below
                .check_signature_algorithm()
                .map_err(|fault| below.reject(fault));
            if checked.is_err() || signature.is_err() || trusted.is_some() {
                return checked.and(signature).err();
            }
            below = ca;
        }
        None
    }
}

fn anchor(ca: &Certificate) -> Option<TrustAnchor<'static>> {
    let view = view(ca, 0)?;
    Some(webpki::anchor_from_trusted_cert(&view).ok()?.to_owned())
}

fn translate(error: &webpki::Error, leaf: &Certificate) -> Error {
    use webpki::Error as Found;
    let fault = match error {
        Found::InvalidSignatureForPublicKey
        | Found::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => Fault::Signature,
        Found::NameConstraintViolation
        | Found::MalformedNameConstraint
        | Found::MalformedDnsIdentifier
        | Found::InvalidNetworkMaskConstraint => Fault::NameConstraints,
        Found::MaximumPathDepthExceeded
        | Found::MaximumPathBuildCallsExceeded
        | Found::MaximumSignatureChecksExceeded
        | Found::MaximumNameConstraintComparisonsExceeded => Fault::ChainSize,
        Found::BadDer
        | Found::BadDerTime
        | Found::TrailingData(_)
        | Found::ExtensionValueInvalid
        | Found::SignatureAlgorithmMismatch => return Rejection::Encoding.into(),
        _ => return CertificateError::UnknownIssuer.into(),
    };
    leaf.reject(fault).into()
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
        IsCa, KeyPair,
    };

    use super::*;
    use crate::clock;

    /// Goal: a chain with any changed byte is rejected without a panic, also where the views omit that byte.
    /// So is one that is padded with repetitions.
    #[test]
    fn every_byte_of_a_chain_counts() {
        let params = |name: &str| {
            let mut params = CertificateParams::new([name.to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_before = rcgen::date_time_ymd(1960, 1, 1);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
            params
        };
        let key = || KeyPair::generate().unwrap();
        let root = CertifiedIssuer::self_signed(params("root"), key()).unwrap();
        let middle = CertifiedIssuer::signed_by(params("middle"), key(), &root).unwrap();
        let leaf = params("leaf").signed_by(&key(), &middle).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, root.pem()).unwrap();
        let trust = Trust::load(Some(file.path()), None).unwrap();
        let now = UnixTime::since_unix_epoch(clock::wall());
        let is_accepted = |chain: &[Vec<u8>]| {
            let chain: Result<Vec<_>, _> =
                chain.iter().map(|der| Certificate::parse(der)).collect();
            chain.is_ok_and(|chain| trust.verify(&chain, Usage::Client, now).is_ok())
        };
        let chain = [leaf.der().to_vec(), middle.der().to_vec()];
        assert!(is_accepted(&chain));
        let padded = |count| [&chain[..1], &vec![chain[1].clone(); count]].concat();
        assert!(is_accepted(&padded(CHAIN_CERTIFICATES_MAX - 1)));
        assert!(!is_accepted(&padded(CHAIN_CERTIFICATES_MAX)));
        for (link, der) in chain.iter().enumerate() {
            for (at, bits) in (0..der.len()).flat_map(|at| [(at, 0x01), (at, 0x20), (at, 0x80)]) {
                let mut changed = chain.clone();
                changed[link][at] ^= bits;
                assert!(
                    !is_accepted(&changed),
                    "certificate {link}, byte {at} ^ {bits:#x}"
                );
            }
        }
    }
}
