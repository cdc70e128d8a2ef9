//! Limits of this process, before the first executor starts. Runs once, on the main thread.

use std::fmt;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors below which a member with clients cannot run: rings, segments, sockets.
const DESCRIPTORS_MIN: u64 = 256;

/// Limits in force after they were raised.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes that may be locked in memory; `None`: no limit.
    pub memlock_bytes: Option<u64>,
    /// Descriptors that may be open; `None`: no limit.
    pub descriptors: Option<u64>,
}

/// The hard limit on descriptors is too low.
#[derive(Debug, thiserror::Error)]
#[error(
    "too few file descriptors: RLIMIT_NOFILE is {0}, at least {DESCRIPTORS_MIN} are needed; set LimitNOFILE=65536 \
     (systemd) or --ulimit nofile=65536 (Docker)"
)]
pub struct PreflightError(u64);

/// Raises the soft limits to the hard ones.
///
/// # Errors
/// [`PreflightError`]: print it and exit.
pub fn check() -> Result<Limits, PreflightError> {
    let limits = Limits {
        memlock_bytes: raise(Resource::Memlock),
        descriptors: raise(Resource::Nofile),
    };
    match limits.descriptors {
        Some(limit) if limit < DESCRIPTORS_MIN => Err(PreflightError(limit)),
        _ => Ok(limits),
    }
}

/// Locks each page of this process from its first use on. Locking unused pages would make all reserved memory resident.
///
/// # Errors
/// The text names the remedy. Under a limit, later requests for memory would fail, so nothing is locked.
pub fn lock_memory(limits: &Limits) -> Result<(), String> {
    let refused = |reason: &dyn fmt::Display| {
        format!(
            "{reason}; LimitMEMLOCK=infinity (systemd) or --ulimit memlock=-1 (containers) allows it"
        )
    };
    let unlimited = Rlimit {
        current: None,
        maximum: None,
    };
    if let Some(bytes) = limits.memlock_bytes
        // Root may raise it.
        && setrlimit(Resource::Memlock, unlimited).is_err()
    {
        return Err(refused(&format_args!(
            "this process may lock only {} KiB of memory",
            bytes >> 10
        )));
    }
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
        .map_err(|error| refused(&error))
}

/// Raises the soft limit to the hard one. Returns the limit in force.
fn raise(resource: Resource) -> Option<u64> {
    let limit = getrlimit(resource);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    match setrlimit(resource, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a machine that runs the other tests passes, and its soft limits are then the hard ones.
    #[test]
    fn this_machine_passes() {
        check().expect("enough descriptors");
        let descriptors = getrlimit(Resource::Nofile);
        assert_eq!(descriptors.current, descriptors.maximum);
    }
}
