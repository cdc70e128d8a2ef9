//! Choice between io_uring and epoll, once for the process.
//!
//! Containers, sandboxes and some distributions refuse io_uring, in whole or in part. The probe here makes every kind
//! of call that the executor will make, because its library would panic or exit without a reason.

use std::fmt;
use std::io;
use std::sync::OnceLock;

use io_uring::{Probe, opcode};
use rustix::process::{Resource, getrlimit};

use super::reactor::Ring;
use super::scheduler::probe_glommio;

/// Locked memory below which the executor's library refuses to start, although newer kernels need none.
const MEMLOCK_BYTES_MIN: u64 = 512 << 10;

static CHOSEN: OnceLock<Backend> = OnceLock::new();

/// Kernel interface in which the cores wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    IoUring,
    Epoll,
}

impl Backend {
    /// Returns the name in flags, log lines and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Backend::IoUring => "io_uring",
            Backend::Epoll => "epoll",
        }
    }

    /// Returns the back ends that work on this machine, the preferred one first.
    #[must_use]
    pub fn available() -> &'static [Backend] {
        match probe() {
            Ok(()) => &[Backend::IoUring, Backend::Epoll],
            Err(_) => &[Backend::Epoll],
        }
    }

    /// Returns the back end of this process: that of [`choose`], or else the preferred one.
    #[must_use]
    pub fn current() -> Backend {
        *CHOSEN.get_or_init(|| Backend::available()[0])
    }
}

/// Sets the back end of this process, before its first executor. Without a request, a refused ring selects epoll.
///
/// # Errors
/// io_uring is requested and refused.
pub fn choose(requested: Option<Backend>) -> Result<(), RingRefused> {
    let backend = match requested {
        Some(Backend::Epoll) => Backend::Epoll,
        Some(Backend::IoUring) => probe().map(|()| Backend::IoUring)?,
        None => match probe() {
            Ok(()) => Backend::IoUring,
            Err(refused) => {
                tracing::info!("using epoll instead of io_uring: {refused}");
                Backend::Epoll
            }
        },
    };
    CHOSEN.get_or_init(|| backend);
    Ok(())
}

/// Reason why this process cannot use io_uring, with the remedy. One line.
#[derive(Debug)]
pub enum RingRefused {
    /// A system call failed.
    Call {
        /// Name of the call.
        name: &'static str,
        /// The kernel's error.
        source: io::Error,
        /// `kernel.io_uring_disabled`, where the kernel has it.
        disabled: Option<u8>,
    },
    /// The limit on locked memory is too low.
    LockedMemory {
        /// Bytes allowed.
        limit_bytes: u64,
    },
}

const MORE_LOCKED_MEMORY: &str =
    "To allow io_uring, set LimitMEMLOCK=infinity (systemd) or --ulimit memlock=-1 (Docker)";

impl fmt::Display for RingRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, source, disabled) = match self {
            RingRefused::Call {
                name,
                source,
                disabled,
            } => (name, source, disabled),
            RingRefused::LockedMemory { limit_bytes } => {
                let (limit, needed) = (limit_bytes >> 10, MEMLOCK_BYTES_MIN >> 10);
                return write!(
                    f,
                    "RLIMIT_MEMLOCK is {limit} KiB, and {needed} KiB are needed. {MORE_LOCKED_MEMORY}"
                );
            }
        };
        write!(f, "{name} failed: {source}. ")?;
        match (source.raw_os_error(), disabled) {
            (Some(libc::EPERM), Some(level @ 1..)) => write!(
                f,
                "kernel.io_uring_disabled is {level}. To allow io_uring, run sysctl -w kernel.io_uring_disabled=0"
            ),
            (Some(libc::EPERM | libc::EACCES | libc::ENOSYS), _) => f.write_str(
                "A security policy or the kernel's build excludes io_uring, as container runtimes do by default. To \
                 allow it, use a seccomp profile with io_uring_setup, io_uring_enter and io_uring_register",
            ),
            (Some(libc::ENOMEM), _) => {
                write!(f, "This user's locked memory is used up. {MORE_LOCKED_MEMORY}")
            }
            (Some(libc::EMFILE | libc::ENFILE), _) => {
                f.write_str("To allow io_uring, raise LimitNOFILE (systemd) or --ulimit nofile (Docker)")
            }
            _ => f.write_str("io_uring needs Linux 6.1 or newer"),
        }
    }
}

impl std::error::Error for RingRefused {}

/// Checks that this process can use io_uring.
///
/// # Errors
/// [`RingRefused`].
pub fn probe() -> Result<(), RingRefused> {
    let failed = |name| {
        move |source| RingRefused::Call {
            name,
            source,
            disabled: std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled")
                .ok()
                .and_then(|text| text.trim().parse().ok()),
        }
    };
    let ring = Ring::open().map_err(failed("io_uring_setup"))?;
    let mut operations = Probe::new();
    let probed = ring.submitter().register_probe(&mut operations);
    probed.map_err(failed("io_uring_register"))?;
    // A sandbox may offer a ring with a few operations only. The executor's library insists on most of these.
    if !(opcode::Nop::CODE..=opcode::Recv::CODE).all(|code| operations.is_supported(code)) {
        let source = io::ErrorKind::Unsupported.into();
        return Err(failed("io_uring_register")(source));
    }
    ring.submit().map_err(failed("io_uring_enter"))?;
    match getrlimit(Resource::Memlock).current {
        Some(limit_bytes) if limit_bytes < MEMLOCK_BYTES_MIN => {
            Err(RingRefused::LockedMemory { limit_bytes })
        }
        _ => probe_glommio()
            .map_err(io::Error::from_raw_os_error)
            .map_err(failed("io_uring_setup")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: each refusal is one line with its cause and its remedy.
    #[test]
    fn messages() {
        let check = |error: RingRefused, expected: &[&str]| {
            let text = error.to_string();
            assert!(!text.contains('\n'), "{text}");
            for part in expected {
                assert!(text.contains(part), "{text:?} lacks {part:?}");
            }
        };
        let refused = |code, disabled| RingRefused::Call {
            name: "io_uring_setup",
            source: io::Error::from_raw_os_error(code),
            disabled,
        };
        check(refused(libc::EPERM, Some(2)), &["is 2", "sysctl -w"]);
        check(refused(libc::EPERM, Some(0)), &["seccomp"]);
        check(refused(libc::ENOSYS, None), &["seccomp"]);
        check(refused(libc::EINVAL, None), &["6.1"]);
        check(refused(libc::ENOMEM, None), &["LimitMEMLOCK"]);
        let limit_bytes = 65_536;
        check(
            RingRefused::LockedMemory { limit_bytes },
            &["64 KiB", "512 KiB", "LimitMEMLOCK"],
        );
    }
}
