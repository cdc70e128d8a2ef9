//! Algorithms that verify signatures. The list of rustls also has ML-DSA, whose keys this crate does not read.

use rustls::SignatureScheme as Scheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::SignatureVerificationAlgorithm;
use webpki::aws_lc_rs as aws;

/// All algorithms, and those of each scheme of TLS.
///
/// In TLS 1.3 a scheme means its first algorithm. In TLS 1.2 it fixes only the digest.
pub static ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[
        aws::ECDSA_P256_SHA256,
        aws::ECDSA_P256_SHA384,
        aws::ECDSA_P256_SHA512,
        aws::ECDSA_P384_SHA256,
        aws::ECDSA_P384_SHA384,
        aws::ECDSA_P384_SHA512,
        aws::ECDSA_P521_SHA256,
        aws::ECDSA_P521_SHA384,
        aws::ECDSA_P521_SHA512,
        aws::ED25519,
        aws::RSA_PSS_2048_8192_SHA256_LEGACY_KEY,
        aws::RSA_PSS_2048_8192_SHA384_LEGACY_KEY,
        aws::RSA_PSS_2048_8192_SHA512_LEGACY_KEY,
        aws::RSA_PKCS1_2048_8192_SHA256,
        aws::RSA_PKCS1_2048_8192_SHA384,
        aws::RSA_PKCS1_2048_8192_SHA512,
        aws::RSA_PKCS1_2048_8192_SHA256_ABSENT_PARAMS,
        aws::RSA_PKCS1_2048_8192_SHA384_ABSENT_PARAMS,
        aws::RSA_PKCS1_2048_8192_SHA512_ABSENT_PARAMS,
    ],
    mapping: &[
        (
            Scheme::ECDSA_NISTP384_SHA384,
            &[
                aws::ECDSA_P384_SHA384,
                aws::ECDSA_P256_SHA384,
                aws::ECDSA_P521_SHA384,
            ],
        ),
        (
            Scheme::ECDSA_NISTP256_SHA256,
            &[
                aws::ECDSA_P256_SHA256,
                aws::ECDSA_P384_SHA256,
                aws::ECDSA_P521_SHA256,
            ],
        ),
        (
            Scheme::ECDSA_NISTP521_SHA512,
            &[
                aws::ECDSA_P521_SHA512,
                aws::ECDSA_P256_SHA512,
                aws::ECDSA_P384_SHA512,
            ],
        ),
        (Scheme::ED25519, &[aws::ED25519]),
        (
            Scheme::RSA_PSS_SHA512,
            &[aws::RSA_PSS_2048_8192_SHA512_LEGACY_KEY],
        ),
        (
            Scheme::RSA_PSS_SHA384,
            &[aws::RSA_PSS_2048_8192_SHA384_LEGACY_KEY],
        ),
        (
            Scheme::RSA_PSS_SHA256,
            &[aws::RSA_PSS_2048_8192_SHA256_LEGACY_KEY],
        ),
        (Scheme::RSA_PKCS1_SHA512, &[aws::RSA_PKCS1_2048_8192_SHA512]),
        (Scheme::RSA_PKCS1_SHA384, &[aws::RSA_PKCS1_2048_8192_SHA384]),
        (Scheme::RSA_PKCS1_SHA256, &[aws::RSA_PKCS1_2048_8192_SHA256]),
    ],
};

/// Returns the algorithms of a scheme. An unsupported scheme has none.
#[must_use]
pub fn algorithms_of(scheme: Scheme) -> &'static [&'static dyn SignatureVerificationAlgorithm] {
    let found = ALGORITHMS.mapping.iter().find(|(one, _)| *one == scheme);
    found.map_or(&[], |(_, algorithms)| algorithms)
}
