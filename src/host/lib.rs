//! What clients and members both take from their host: its clock, mounts, names, text files and certificates.
//! Internal to Kontiki, without a stable interface. Lookups and reads of files block, so no core may make them.

pub mod absence;
pub mod clock;
pub mod dial;
pub mod mounts;
pub mod permission;
pub mod text;
pub mod tls;
