//! Certificates that sign themselves, for `--auto-tls` and for local clusters.

use std::path::Path;
use std::time::Duration;

use kontiki_host::clock;
use kontiki_host::tls::TlsError;
use kontiki_host::tls::certificate::Certificate;
use kontiki_host::tls::expiry::Expiry;
use kontiki_host::tls::files::{certificates, file_error};
use kontiki_runtime::tls::SelfSigned;
use rcgen::{CertificateParams, DnType, KeyPair};

use crate::directory::replace_file;
use crate::private;

const DAY: Duration = Duration::from_hours(24);

/// Writes certificate and key, unless they exist and stay valid. Both files are in one directory, which only the user reads.
pub fn ensure(content: &SelfSigned, cert_file: &Path, key_file: &Path) -> Result<(), TlsError> {
    let chain = certificates(cert_file).unwrap_or_default();
    let chain: Vec<_> = chain
        .iter()
        .flat_map(|der| Certificate::parse(der))
        .collect();
    let expiry = Expiry::of(cert_file, &chain);
    if key_file.exists() && expiry.is_some_and(|expiry| expiry.warning(clock::wall()).is_none()) {
        return Ok(());
    }
    write(content, cert_file, key_file).map_err(|error| file_error(cert_file, &error))?;
    tracing::info!(path = %cert_file.display(), "created a self-signed certificate");
    Ok(())
}

fn write(
    content: &SelfSigned,
    cert_file: &Path,
    key_file: &Path,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut params = CertificateParams::new(content.hosts.clone())?;
    params
        .distinguished_name
        .push(DnType::CommonName, "kontiki");
    let now = rcgen::date_time_ymd(1970, 1, 1) + clock::wall();
    // The clock of a client may lag.
    params.not_before = now - DAY;
    params.not_after = now + 365 * content.years * DAY;
    let key = KeyPair::generate()?;
    private::create_dir_all(&cert_file.with_file_name(""))?;
    // After a crash no old certificate must stand beside a new key.
    replace_file(cert_file, b"")?;
    replace_file(key_file, key.serialize_pem().as_bytes())?;
    Ok(replace_file(
        cert_file,
        params.self_signed(&key)?.pem().as_bytes(),
    )?)
}
