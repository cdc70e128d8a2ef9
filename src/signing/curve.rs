//! The curves of ECDSA, and the two encodings of their signatures.

use x509_parser::num_bigint::{BigInt, Sign};

use crate::der::{self, INTEGER, SEQUENCE};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    /// Converts a signature from DER to two numbers of fixed size, as tokens have it.
    #[must_use]
    pub fn signature_to_fixed(self, signature: &[u8]) -> Option<Vec<u8>> {
        let [r, s] = der::split(signature)?.try_into().ok()?;
        let fixed = |number| self.pad(der::content(INTEGER, number)?);
        Some([fixed(r)?, fixed(s)?].concat())
    }

    /// Converts a signature of a token to DER.
    #[must_use]
    pub fn signature_to_der(self, fixed: &[u8]) -> Option<Vec<u8>> {
        let (r, s) = fixed.split_at_checked(self.size())?;
        let integer = |digits| {
            let number = BigInt::from_bytes_be(Sign::Plus, digits);
            der::join(INTEGER, &[&number.to_signed_bytes_be()])
        };
        (s.len() == r.len()).then(|| der::join(SEQUENCE, &[&integer(r), &integer(s)]))
    }

    /// Returns the bytes of one number.
    fn size(self) -> usize {
        match self {
            Curve::P256 => 32,
            Curve::P384 => 48,
            Curve::P521 => 66,
        }
    }

    /// Adds or drops leading zeros, so that a positive number has the size of the curve.
    pub(crate) fn pad(self, number: &[u8]) -> Option<Vec<u8>> {
        let digits = &number[number.iter().position(|byte| *byte != 0)?..];
        Some([&vec![0; self.size().checked_sub(digits.len())?], digits].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: DER drops leading zeros and marks a high bit as positive, and the way back restores the size.
    #[test]
    fn signatures_convert_both_ways() {
        for curve in [Curve::P256, Curve::P384, Curve::P521] {
            let zeros = vec![0; curve.size() - 1];
            let fixed = [&zeros[..], &[0x7f], &zeros, &[0x80]].concat();
            let der = curve.signature_to_der(&fixed).unwrap();
            assert_eq!(der, [SEQUENCE, 7, INTEGER, 1, 0x7f, INTEGER, 2, 0, 0x80]);
            assert_eq!(curve.signature_to_fixed(&der), Some(fixed));

            let largest = vec![0xff; 2 * curve.size()];
            let der = curve.signature_to_der(&largest).unwrap();
            assert_eq!(curve.signature_to_fixed(&der), Some(largest));
        }
    }

    /// Goal: a token's signature has exactly one size, so added or dropped zeros make no second valid token.
    #[test]
    fn other_sizes_are_rejected() {
        for size in [0, 32, 63, 65, 96] {
            assert_eq!(Curve::P256.signature_to_der(&vec![1; size]), None);
        }
    }
}
