//! Pinned executors, mail between them, sockets and clocks. Hides whether a core waits in io_uring or in epoll.
//!
//! Start-up order: [`preflight`] (limits of this process), [`backend`], [`placement`] (one executor per core), [`net`] (sockets).
//! [`signals`] begin the shutdown.

pub mod backend;
pub mod background;
pub mod client_stream;
pub mod core_clock;
pub mod cpu_claims;
pub mod cpu_idle;
mod cpu_order;
pub mod dns;
pub mod doorbell;
pub mod executor;
pub mod fatal;
pub mod heap;
#[expect(unsafe_code, reason = "the types of jemalloc's controls")]
mod heap_controls;
pub mod mailbox;
pub mod memory_budget;
pub mod meters;
#[expect(unsafe_code, reason = "copies of a mapping, and the SIGBUS handler")]
pub mod mmap;
pub mod net;
pub mod ordering;
mod pauses;
pub mod placement;
pub mod pool;
pub mod preflight;
pub mod random;
mod reactor;
#[expect(unsafe_code, reason = "socket options that no library knows")]
pub mod retransmission;
mod route;
mod scheduler;
pub mod signals;
pub mod spread;
pub mod stalls;
pub mod stats;
pub mod systemd;
pub mod topology;
pub mod wake_flag;
mod watchdog;
