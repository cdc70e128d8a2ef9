//! The per-core runtime: pinned io_uring executors, mail between them, sockets and clocks.
//!
//! Wraps the io_uring library, because its hazards (lost wake-ups, leaked descriptors, blocking pools that hang) are handled
//! here. Must never interpret a request, or know the layout of the data directory.
//!
//! Start-up order: [`preflight`] (limits of this machine), [`placement`] (one executor per core), [`net`] (sockets).
//! [`signals`] begin the shutdown.

pub mod background;
pub mod clock;
pub mod dns;
pub mod doorbell;
pub mod executor;
pub mod fatal;
pub(crate) mod heartbeat;
pub mod mailbox;
pub mod meters;
#[expect(unsafe_code, reason = "slices of a mapping, and the SIGBUS handler")]
pub mod mmap;
pub mod net;
pub mod placement;
pub mod pool;
#[expect(
    unsafe_code,
    reason = "raw io_uring system calls, before the library may make them"
)]
pub mod preflight;
pub mod random;
pub mod signals;
pub mod stats;
pub mod systemd;
mod watchdog;
