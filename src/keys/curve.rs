//! ECDSA where ring lacks a curve, a digest or an operation.

use p521::ecdsa::signature::Signer;
use p521::ecdsa::signature::hazmat::PrehashVerifier;

/// First byte of a public key with both coordinates. ring and Go accept no other form.
const UNCOMPRESSED: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Curve {
    P256,
    P384,
    P521,
}

/// Evaluates `$body` with `$module` as the `ecdsa` module of a curve.
macro_rules! with_curve {
    ($curve:expr, $module:ident => $body:expr) => {
        match $curve {
            Curve::P256 => {
                use p256::ecdsa as $module;
                $body
            }
            Curve::P384 => {
                use p384::ecdsa as $module;
                $body
            }
            Curve::P521 => {
                use p521::ecdsa as $module;
                $body
            }
        }
    };
}

impl Curve {
    /// Converts a signature from DER to two numbers of fixed size, as tokens have it.
    #[must_use]
    pub fn signature_to_fixed(self, der: &[u8]) -> Option<Vec<u8>> {
        with_curve!(self, ecdsa => Some(ecdsa::Signature::from_der(der).ok()?.to_bytes().to_vec()))
    }

    /// Converts a signature of a token to DER.
    #[must_use]
    pub fn signature_to_der(self, fixed: &[u8]) -> Option<Vec<u8>> {
        with_curve!(self, ecdsa => Some(ecdsa::Signature::from_slice(fixed).ok()?.to_der().as_bytes().to_vec()))
    }

    /// Returns the bytes of one number.
    fn size(self) -> usize {
        match self {
            Curve::P256 => 32,
            Curve::P384 => 48,
            Curve::P521 => 66,
        }
    }

    /// Returns a private key with the size of the curve. Some tools add or drop leading zeros.
    pub(crate) fn pad(self, secret: &[u8]) -> Option<Vec<u8>> {
        let digits = &secret[secret.iter().position(|byte| *byte != 0)?..];
        Some([&vec![0; self.size().checked_sub(digits.len())?], digits].concat())
    }

    pub(crate) fn public_key(self, secret: &[u8]) -> Option<Vec<u8>> {
        with_curve!(self, ecdsa => {
            let key = ecdsa::SigningKey::from_slice(secret).ok()?;
            Some(ecdsa::VerifyingKey::from(&key).to_encoded_point(false).as_bytes().to_vec())
        })
    }

    pub(crate) fn verify(self, key: &[u8], digest: &[u8], signature: &[u8]) -> Option<()> {
        (key.first() == Some(&UNCOMPRESSED)).then_some(())?;
        // The library rejects a digest below half the size of the curve, such as SHA-256 with P-521.
        let digest = [&vec![0; self.size().saturating_sub(digest.len())], digest].concat();
        with_curve!(self, ecdsa => {
            let key = ecdsa::VerifyingKey::from_sec1_bytes(key).ok()?;
            key.verify_prehash(&digest, &ecdsa::Signature::from_der(signature).ok()?).ok()
        })
    }
}

/// Signs with SHA-512. The nonce comes from the operating system.
pub(crate) fn sign_p521(key: &p521::ecdsa::SigningKey, message: &[u8]) -> Option<Vec<u8>> {
    let signature: p521::ecdsa::Signature = key.try_sign(message).ok()?;
    Some(signature.to_der().as_bytes().to_vec())
}
