//! Limits of this process, before the first executor starts. Runs once, on the main thread.

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors below which a member with clients cannot run: rings, segments, sockets.
const DESCRIPTORS_MIN: u64 = 256;

/// Limits in force after they were raised.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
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
    raise(Resource::Memlock);
    let limits = Limits {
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
pub fn lock_memory() -> Result<(), String> {
    let lock = || mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    let limit = getrlimit(Resource::Memlock);
    let set_limit = |current, maximum| setrlimit(Resource::Memlock, Rlimit { current, maximum });
    let outcome = match limit.current {
        // `CAP_SYS_RESOURCE` may remove the limit.
        Some(bytes) if set_limit(None, None).is_err() => {
            // Under a limit of zero, the kernel locks only if `CAP_IPC_LOCK` lifts the limit. In a user namespace, a
            // process may have that capability without this effect.
            let locked = set_limit(Some(0), limit.maximum).and_then(|()| lock());
            let _ = set_limit(limit.current, limit.maximum);
            locked.map_err(|_| format!("this process may lock only {} KiB of memory", bytes >> 10))
        }
        _ => lock().map_err(|error| error.to_string()),
    };
    outcome.map_err(|reason| {
        format!(
            "{reason}; LimitMEMLOCK=infinity (systemd), --ulimit memlock=-1 (containers) or, outside user namespaces, \
             the capability IPC_LOCK allows it"
        )
    })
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
