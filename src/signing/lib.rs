//! Keys and signatures for TLS and for tokens. Internal to Kontiki, without a stable interface.
//!
//! Reads the key files that Go reads, and verifies the signatures that Go verifies. AWS-LC does the arithmetic.

mod algorithms;
mod curve;
pub mod der;
mod private;
mod public;

pub use self::algorithms::{ALGORITHMS, algorithms_of};
pub use self::curve::Curve;
pub use self::private::PrivateKey;
pub use self::public::{KeyType, PublicKey};

/// Reason why a key is unusable, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error(
        "the file contains no private key in PEM; convert a key in DER or PKCS#12 with openssl"
    )]
    NoPrivateKey,
    #[error("the file contains neither a public key nor a certificate in PEM")]
    NoPublicKey,
    #[error("the key is encrypted; decrypt it with `openssl pkey -in FILE -out NEW`")]
    Encrypted,
    #[error("the key is corrupt; restore it or create a new one")]
    Corrupt,
    #[error(
        "the key's type is not supported; use RSA, Ed25519, or ECDSA with the named curve P-256, P-384 or P-521"
    )]
    Type,
    #[error("the RSA key has {0} bits; use a key with 2048 to 8192 bits")]
    RsaSize(usize),
    #[error(
        "the RSA key is corrupt or has unusual parameters; create one with two primes and the exponent 65537"
    )]
    RsaParameters,
}
