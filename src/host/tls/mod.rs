//! Certificates from files, and their validation by the rules of etcd. Members use it for their own ports too.

pub mod access;
pub mod certificate;
pub mod expiry;
pub mod files;
pub mod identity;
pub mod names;
mod rejection;
mod revocation;
mod server_name;
pub mod trust;
pub mod verifier;
mod view;

use std::io;
use std::path::PathBuf;

use self::files::CIPHERS;
pub use self::files::ClientFiles;
pub use self::rejection::explain;
pub use self::server_name::{for_host, is_valid_server_name};

/// Version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The files for TLS cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or is not what it must be.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The fault.
        reason: String,
    },
    /// The key is not that of the certificate.
    #[error(
        "the key {} does not belong to the certificate {}; the file must begin with the key's own certificate",
        key.display(),
        cert.display()
    )]
    Pair {
        /// File of the certificate.
        cert: PathBuf,
        /// File of the key.
        key: PathBuf,
    },
    /// No file names CAs, and the system has none.
    #[error(
        "found no CA certificates on this system; name a CA file, or check SSL_CERT_FILE and SSL_CERT_DIR"
    )]
    NoSystemCas,
    /// None of `--cipher-suites` can be used.
    #[error(
        "--cipher-suites names no supported cipher: use {}",
        CIPHERS.map(|(name, _)| name).join(", ")
    )]
    Ciphers,
    /// The thread for changed files cannot be started.
    #[error("cannot start the thread that reloads certificates: {0}")]
    Thread(io::Error),
}
