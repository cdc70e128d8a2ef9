//! The per-core runtime. Internal to Kontiki, without a stable interface.
//!
//! Must never interpret a request, or know the layout of the data directory.
//!
//! ```text
//! status_port   /health and /metrics of the TCP gateway and of a continuous backup   -> origin
//! tls           the certificates of a port, their reload, handshakes
//! io            pinned cores, mailboxes, sockets, signals
//! ```

pub mod io;
pub mod limits;
pub mod origin;
pub mod status_port;
pub mod tls;
