//! The per-core runtime: pinned io_uring executors, mail between them, sockets, files and clocks.
//!
//! Owns everything that calls the kernel. No other module may name the io_uring library, because its hazards (lost
//! wake-ups, leaked descriptors, blocking pools that hang) are handled here. Must never interpret a request.
//!
//! Start-up order: [`preflight`] (limits of this machine), [`disk`] (data directory), [`placement`] (one executor per
//! core), [`net`] (sockets). [`signals`] begin the shutdown.

pub mod access;
pub mod active;
mod announce;
pub mod background;
mod checkpoint_reserve;
pub mod clock;
mod commit_notices;
pub mod core;
pub mod demand;
pub mod disk;
pub mod dns;
pub mod executor;
pub mod fatal;
mod fence;
pub mod group;
mod heartbeat;
mod log_reads;
pub mod mailbox;
pub mod meters;
#[expect(unsafe_code, reason = "slices of a mapping, and the SIGBUS handler")]
pub mod mmap;
pub mod net;
pub mod peer_socket;
pub mod placement;
pub mod pool;
#[expect(
    unsafe_code,
    reason = "raw io_uring system calls, before the library may make them"
)]
pub mod preflight;
pub mod recovery;
pub mod router;
pub mod scrub;
pub mod signals;
mod spare_followers;
pub mod stats;
pub mod survey;
pub mod systemd;
mod timing;
pub mod tls;
mod watchdog;
