//! Members of one cluster as processes on loopback: their options, their start, and their status.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::client::Client;
use crate::messages::{STATUS, StatusRequest, StatusResponse};
use crate::server::{Server, ServerOptions, Starting};

/// Members, running or not. Dropping them kills them and removes their data, except during a panic.
#[derive(Debug)]
pub struct Members {
    /// Options for the next start of each member.
    pub options: Vec<ServerOptions>,
    /// Process of each running member.
    pub servers: Vec<Option<Server>>,
    /// Must be dropped last, after the processes have ended.
    home: TempDir,
}

impl Members {
    /// Gives `count` members names, free ports and directories in `home`. Starts none of them.
    pub fn prepare(program: &Path, home: TempDir, count: usize) -> io::Result<Members> {
        let member = |index| {
            let name = member_name(index);
            let directory = home.path().join(&name);
            std::fs::create_dir(&directory)?;
            let options = ServerOptions::new(program, &directory)?;
            Ok(ServerOptions { name, ..options })
        };
        let mut members = Members {
            options: (0..count).map(member).collect::<io::Result<_>>()?,
            servers: (0..count).map(|_| None).collect(),
            home,
        };
        members.set_initial_cluster();
        Ok(members)
    }

    /// Lists all members in the options of each. Must be called again after a peer URL has changed.
    pub fn set_initial_cluster(&mut self) {
        let entry = |member: &ServerOptions| format!("{}={}", member.name, member.peer_url());
        let entries: Vec<String> = self.options.iter().map(entry).collect();
        for member in &mut self.options {
            member.initial_cluster = entries.join(",");
        }
    }

    /// Starts all members that do not run, and waits until they are ready. An error contains the end of a log.
    pub fn start_missing(&mut self) -> io::Result<()> {
        // Start all before the first wait, because a member of etcd is not ready without a quorum.
        let mut starting = Vec::new();
        for (options, server) in self.options.iter().zip(&mut self.servers) {
            if server.is_none() {
                starting.push((server, Starting::begin(options)?));
            }
        }
        for (server, starting) in starting {
            *server = Some(starting.wait()?);
        }
        Ok(())
    }

    /// Returns the running members with their indexes.
    pub fn running(&self) -> impl Iterator<Item = (usize, &Server)> {
        let servers = self.servers.iter().enumerate();
        servers.filter_map(|(member, server)| Some((member, server.as_ref()?)))
    }

    /// Returns the client address of each member.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let options = self.options.iter();
        options.map(ServerOptions::client_address).collect()
    }

    /// Returns the parent of the members' directories.
    pub fn home(&self) -> &Path {
        self.home.path()
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.home.disable_cleanup(true);
            // The test runner hides only what goes through `print`.
            let home = self.home.path().display();
            let _ = writeln!(io::stderr(), "kept for inspection: {home}");
        }
    }
}

/// Returns the name of the member with this index.
pub fn member_name(index: usize) -> String {
    format!("m{}", index + 1)
}

/// Requests the status of one member; `None` without a response within `time_max`.
pub async fn status_of(address: SocketAddr, time_max: Duration) -> Option<StatusResponse> {
    let called = Client::call_once(address, STATUS, &StatusRequest {}, time_max);
    called.await.ok()
}

/// Status of one member, as reported by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Id of the member.
    pub member_id: u64,
    /// Leader known to the member; zero for none.
    pub leader_id: u64,
    /// Raft term.
    pub term: u64,
    /// Revision of its store.
    pub revision: i64,
}

impl MemberStatus {
    /// Reads a response; `None` if it has no header.
    pub fn of(status: &StatusResponse) -> Option<MemberStatus> {
        let header = status.header?;
        Some(MemberStatus {
            member_id: header.member_id,
            leader_id: status.leader,
            term: status.raft_term,
            revision: header.revision,
        })
    }
}

/// Status of several members; `None` for a member without a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStatus(pub Vec<Option<MemberStatus>>);

impl ClusterStatus {
    /// Returns the member that claims leadership in the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leading = self.0.iter().enumerate().filter_map(|(index, member)| {
            let member = member.as_ref()?;
            (member.leader_id == member.member_id).then_some((member.term, index))
        });
        leading.max().map(|(_, index)| index)
    }

    /// Returns the highest term; zero without a response.
    pub fn term(&self) -> u64 {
        let terms = self.0.iter().flatten().map(|member| member.term);
        terms.max().unwrap_or(0)
    }

    /// Returns whether all members respond and agree on a leader among them, and on its term.
    pub fn agreed(&self) -> bool {
        self.leader().is_some() && self.all_equal(|member| (member.leader_id, member.term))
    }

    /// Returns whether all members respond and have the same revision.
    pub fn level(&self) -> bool {
        self.all_equal(|member| member.revision)
    }

    fn all_equal<T: PartialEq>(&self, of: fn(MemberStatus) -> T) -> bool {
        let mut values = self.0.iter().map(|member| member.map(of));
        let first = values.next().flatten();
        first.is_some() && values.all(|value| value == first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(member_id: u64, leader_id: u64, term: u64) -> Option<MemberStatus> {
        Some(MemberStatus {
            member_id,
            leader_id,
            term,
            revision: 1,
        })
    }

    /// Goal: the leader is the one of the highest term, and agreement needs everybody.
    #[test]
    fn who_leads() {
        let check = |members: Vec<Option<MemberStatus>>, leader: Option<usize>, agreed: bool| {
            let status = ClusterStatus(members);
            assert_eq!(
                (status.leader(), status.agreed()),
                (leader, agreed),
                "{status:?}"
            );
        };
        check(vec![member(1, 1, 2)], Some(0), true);
        check(
            vec![member(1, 2, 2), member(2, 2, 2), member(3, 2, 2)],
            Some(1),
            true,
        );
        check(
            vec![member(1, 1, 2), member(2, 2, 3), member(3, 2, 3)],
            Some(1),
            false,
        );
        check(vec![member(1, 0, 2), member(2, 2, 2)], Some(1), false);
        check(vec![None, member(2, 2, 2)], Some(1), false);
        check(vec![None, member(2, 1, 2)], None, false);
        check(vec![], None, false);
    }
}
