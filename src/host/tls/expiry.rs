//! Expiry of a file's certificates, with a warning in time to replace them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::certificate::Certificate;

/// Time before its expiry from which a certificate is due for replacement.
const NOTICE: Duration = Duration::from_hours(30 * 24);
const DAY_SECONDS: u64 = 24 * 60 * 60;

/// Certificate of a file that expires first.
#[derive(Debug)]
pub struct Expiry {
    pub file: PathBuf,
    subject: String,
    /// Last valid second, in Unix time.
    pub not_after: i64,
}

impl Expiry {
    pub fn of(file: &Path, certificates: &[Certificate]) -> Option<Expiry> {
        let first = certificates.iter().min_by_key(|one| one.not_after)?;
        Some(Expiry {
            file: file.to_owned(),
            subject: first.subject.clone(),
            not_after: first.not_after,
        })
    }

    /// Returns a warning if the certificate is due for replacement. Its text changes once a day until the expiry.
    pub fn warning(&self, now: Duration) -> Option<String> {
        let left = u64::try_from(self.not_after - now.as_secs().cast_signed());
        let state = match left {
            Ok(left) if left >= NOTICE.as_secs() => return None,
            Ok(left) if left < DAY_SECONDS => "expires within a day".to_owned(),
            Ok(left) => format!("expires within {} days", left / DAY_SECONDS + 1),
            Err(_) => "has expired".to_owned(),
        };
        Some(format!(
            "{}: the certificate {:?} {state}; replace it",
            self.file.display(),
            self.subject
        ))
    }
}
