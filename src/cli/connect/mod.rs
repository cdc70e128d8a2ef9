//! From a command line to a cluster: the connection flags, ranges of keys, and watches that outlive a member.

pub(crate) mod cobra;
pub(crate) mod endpoints;
pub(crate) mod flags;
pub(crate) mod keys;
pub(crate) mod stalls;
pub(crate) mod watches;
