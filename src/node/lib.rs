//! One member, assembled from its flags. Internal to Kontiki, without a stable interface.
//!
//! Start reading at [`server::run`].
//!
//! ```text
//! server              starts and stops everything, in order
//! offline   logging   data of a stopped member | log lines
//! config              flags
//! ```

pub mod server;

pub mod logging;
pub mod offline;

pub mod config;

pub mod commit;
mod limits;
