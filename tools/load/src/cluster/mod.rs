//! Clusters of real servers on free ports of loopback: start, observation, faults and end.
//!
//! Owns child processes and a directory on a real disk, and removes both. Must never signal a process that it did not
//! start. Must never keep data in memory file systems, where a sync costs nothing and every figure would be wrong. All
//! calls block the calling thread; the proxies have a thread of their own.

mod control;
mod home;
mod program;
mod proxy;
mod start;
mod throttle;
mod tls;

pub(crate) use control::wait_agreed;
pub use kontiki_harness::cluster::{ClusterStatus, MemberStatus};
pub(crate) use program::usual_kontiki;
pub use program::{Kind, Program};
pub use start::{ClusterOptions, Placement, Servers, Settings, Timing};
pub use throttle::{SyncThrottle, Throttled};

use std::io;
use std::time::Duration;

use kontiki_harness::cluster::Members;

use proxy::Proxies;

use crate::wire::{Access, Endpoint};

/// Limit of members. etcd itself advises against more than seven.
pub const MEMBERS_MAX: usize = 9;
/// Longest time until members agree on a leader.
pub const AGREE_TIME_MAX: Duration = Duration::from_secs(60);
/// Longest time for one request about a member's state.
pub const STATUS_TIME_MAX: Duration = Duration::from_secs(1);
/// Longest time until a leader confirms that another member leads.
pub const TRANSFER_TIME_MAX: Duration = Duration::from_secs(10);
/// Longest time until a member ends after SIGTERM.
pub const STOP_TIME_MAX: Duration = Duration::from_secs(30);

/// Running cluster. Dropping it kills the members and removes their data.
#[derive(Debug)]
pub struct Cluster {
    pub members: Members,
    /// Credentials for the endpoints of a load.
    pub(crate) access: Access,
    program: Program,
    proxies: Option<Proxies>,
}

impl Cluster {
    pub fn size(&self) -> usize {
        self.members.options.len()
    }

    /// Returns the client address of each member, for a load.
    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        let endpoints = self.members.options.iter().map(|member| {
            let mut address = member.client_address();
            address.set_port(member.tls_port.unwrap_or(member.client_port));
            Endpoint::parse_endpoint(&address.to_string(), member.tls_port.is_some())
                .expect("an address")
        });
        endpoints.collect()
    }

    /// Returns the process ids of the running members, in order.
    pub fn pids(&self) -> Vec<u32> {
        let running = self.members.running();
        running.map(|(_, server)| server.pid()).collect()
    }

    pub fn cpus(&self) -> Vec<Option<usize>> {
        let members = self.members.options.iter();
        members.map(|member| member.cpu).collect()
    }
}

/// Converts an error of the system; `what` is the action that failed.
pub(crate) fn system(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{what}: {error}")
}
