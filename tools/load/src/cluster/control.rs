//! Observation and faults of a running cluster: status, leader, kill, stop, isolate, heal.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read as _};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kontiki_harness::client::{CallError, Client, block_on};
use kontiki_harness::messages::{
    MOVE_LEADER, MoveLeaderRequest, MoveLeaderResponse, STATUS, StatusRequest, StatusResponse,
};
use kontiki_harness::server::Server;
use rustix::process::Signal;

use super::proxy::Proxies;
use super::start::member_name;
use super::{
    AGREE_TIME_MAX, Cluster, ClusterError, MEMBERS_MAX, Member, Program, STATUS_TIME_MAX,
    STOP_TIME_MAX, TRANSFER_TIME_MAX, system,
};

/// Interval of status requests while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest part of a log line that is searched at once.
const LOG_LINE_BYTES_MAX: u64 = 64 << 10;

/// Status of one member, as reported by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub member_id: u64,
    /// Leader known to the member; zero for none.
    pub leader_id: u64,
    pub term: u64,
    pub revision: i64,
}

/// Status of all members; `None` for one without a response.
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

    pub fn term(&self) -> u64 {
        self.0
            .iter()
            .flatten()
            .map(|member| member.term)
            .max()
            .unwrap_or(0)
    }

    /// Returns whether all members respond and agree on leader and term.
    pub fn agreed(&self) -> bool {
        let Some(leader) = self.leader().and_then(|index| self.0[index].as_ref()) else {
            return false;
        };
        let agrees = |member: &MemberStatus| {
            (member.leader_id, member.term) == (leader.member_id, leader.term)
        };
        self.0
            .iter()
            .all(|member| member.as_ref().is_some_and(agrees))
    }

    /// Returns whether all members respond and have the same revision.
    pub fn level(&self) -> bool {
        let revision =
            |member: &Option<MemberStatus>| member.as_ref().map(|member| member.revision);
        let first = self.0.first().and_then(revision);
        first.is_some() && self.0.iter().all(|member| revision(member) == first)
    }
}

impl Cluster {
    /// Requests the status of all members concurrently.
    pub fn status(&self) -> ClusterStatus {
        let addresses = self.addresses();
        block_on(async {
            let asked: Vec<_> = addresses
                .into_iter()
                .map(|address| tokio::task::spawn_local(ask(address)))
                .collect();
            let mut members = Vec::new();
            for answer in asked {
                members.push(answer.await.expect("asking does not panic"));
            }
            ClusterStatus(members)
        })
    }

    /// Waits until all members agree on a leader, and returns their status.
    pub fn wait_agreed(&self, time_max: Duration) -> Result<ClusterStatus, ClusterError> {
        let start = Instant::now();
        loop {
            let status = self.status();
            if status.agreed() {
                return Ok(status);
            }
            if start.elapsed() > time_max {
                return Err(ClusterError::NoLeader {
                    seen: format!("{:?}", status.0),
                });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Moves leadership to the member that shares its CPU with the fewest others, and waits until all members know it.
    /// Otherwise the result of an election would decide about the figures: a leader is faster alone on its CPU. The new
    /// leader may hand leadership back, so the request is repeated until `stop` or `time_max`.
    pub fn seat_leader(&self, time_max: Duration, stop: &AtomicBool) -> Result<(), ClusterError> {
        let seat = quietest(&self.cpus());
        let start = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let status = self.wait_agreed(time_max.saturating_sub(start.elapsed()))?;
            let leader = status.leader().expect("they agree on one");
            if leader == seat {
                return Ok(());
            }
            let target = status.0[seat].as_ref().expect("all answer").member_id;
            let address = self.addresses()[leader];
            // An error means that another member leads, or will soon.
            let asked = block_on(move_leader(address, target));
            let waited = start.elapsed();
            if waited >= time_max {
                return Err(ClusterError::NotSeated {
                    member: seat,
                    waited,
                    seen: match asked {
                        Ok(()) => "it was made leader, and others led again".to_owned(),
                        Err(error) => error.to_string(),
                    },
                });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Sends SIGKILL to a member, and returns the time right after it. Must be followed by [`Cluster::kill`], which
    /// waits for the end, before [`Cluster::heal`].
    pub fn signal_kill(&self, member: usize) -> Result<Instant, ClusterError> {
        self.running(member)?.signal(Signal::KILL);
        Ok(Instant::now())
    }

    /// Kills a member with SIGKILL, waits for its end, and returns the time right after the signal.
    pub fn kill(&mut self, member: usize) -> Result<Instant, ClusterError> {
        let server = self.take_running(member)?;
        server.signal(Signal::KILL);
        let at = Instant::now();
        server.kill().map_err(system(format!("member {member}")))?;
        Ok(at)
    }

    /// Sends SIGTERM to a member, and returns the time right after it. Must be followed by [`Cluster::wait_ended`]
    /// before [`Cluster::heal`].
    pub fn terminate(&mut self, member: usize) -> Result<Instant, ClusterError> {
        self.running(member)?.signal(Signal::TERM);
        Ok(Instant::now())
    }

    /// Stops a member with SIGSTOP: it keeps its connections and does not respond.
    pub fn stop(&mut self, member: usize) -> Result<Instant, ClusterError> {
        self.running(member)?.signal(Signal::STOP);
        let at = Instant::now();
        self.members[member].stopped = true;
        Ok(at)
    }

    /// Drops all traffic between a member and the others. Clients still reach it. Needs `ClusterOptions::proxied`.
    pub fn isolate(&mut self, member: usize) -> Result<Instant, ClusterError> {
        self.proxies_of(member)?.cut(member, true);
        Ok(Instant::now())
    }

    /// Delays all traffic between a member and the others, in each direction. Traffic of clients is not delayed. Needs
    /// `ClusterOptions::proxied`.
    pub fn delay(&mut self, member: usize, delay: Duration) -> Result<(), ClusterError> {
        self.proxies_of(member)?.delay(member, delay);
        Ok(())
    }

    pub fn pid(&self, member: usize) -> Result<u32, ClusterError> {
        self.running(member).map(Server::pid)
    }

    /// Waits until all members have the same revision. Only without load.
    pub fn wait_level(&self, time_max: Duration) -> Result<ClusterStatus, ClusterError> {
        let start = Instant::now();
        loop {
            let status = self.wait_agreed(AGREE_TIME_MAX)?;
            if status.level() {
                return Ok(status);
            }
            if start.elapsed() > time_max {
                return Err(ClusterError::Behind {
                    seen: format!("{:?}", status.0),
                });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sets the program of a member from its next start on: another build of the one that the others run.
    pub fn set_program(&mut self, member: usize, program: &Program) {
        self.members[member]
            .options
            .program
            .clone_from(&program.path);
    }

    /// Returns the members that have another program.
    pub fn members_without(&self, program: &Program) -> Vec<usize> {
        let members = self.members.iter().enumerate();
        let others = members.filter(|(_, member)| member.options.program != program.path);
        others.map(|(index, _)| index).collect()
    }

    /// Ends all faults of a member, and restarts it with its data if it has ended.
    pub fn heal(&mut self, member: usize) -> Result<(), ClusterError> {
        if let Some(proxies) = &self.proxies {
            proxies.cut(member, false);
            proxies.delay(member, Duration::ZERO);
        }
        if std::mem::take(&mut self.members[member].stopped) {
            self.running(member)?.signal(Signal::CONT);
        }
        self.start_missing()
    }

    /// Waits for the end of a member after [`Cluster::terminate`].
    pub fn wait_ended(&mut self, member: usize) -> Result<(), ClusterError> {
        let server = self.take_running(member)?;
        server
            .wait(STOP_TIME_MAX)
            .map(drop)
            .map_err(system(format!("member {member}")))
    }

    /// Copies the log of each member to `directory`.
    pub fn copy_logs(&self, directory: &Path) -> Result<(), ClusterError> {
        for member in &self.members {
            let to = directory.join(format!("{}.log", member.options.name));
            std::fs::copy(&member.options.log, &to).map_err(system(to.display().to_string()))?;
        }
        Ok(())
    }

    /// Returns the number of lines with one of `texts` in each member's log.
    pub fn lines_in_logs(&self, texts: &[&str]) -> Result<Vec<u64>, ClusterError> {
        let count = |member: &Member| {
            let log = &member.options.log;
            let shown = || log.display().to_string();
            let file = File::open(log).map_err(|error| system(shown())(error))?;
            lines_with(BufReader::new(file), texts).map_err(|error| system(shown())(error))
        };
        self.members.iter().map(count).collect()
    }

    /// Removes the copied logs of an earlier run, of any number of members.
    pub fn remove_logs(directory: &Path) -> Result<(), ClusterError> {
        for member in 0..MEMBERS_MAX {
            let log = directory.join(format!("{}.log", member_name(member)));
            match std::fs::remove_file(&log) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(system(log.display().to_string())(error));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Returns the proxies, if the member runs behind one.
    fn proxies_of(&self, member: usize) -> Result<&Proxies, ClusterError> {
        self.running(member)?;
        let proxies = self.proxies.as_ref();
        proxies.ok_or(ClusterError::State {
            member,
            state: "not behind a proxy",
        })
    }

    fn running(&self, member: usize) -> Result<&Server, ClusterError> {
        let running = self
            .members
            .get(member)
            .and_then(|member| member.server.as_ref());
        running.ok_or(ClusterError::State {
            member,
            state: "not running",
        })
    }

    fn take_running(&mut self, member: usize) -> Result<Server, ClusterError> {
        let running = self
            .members
            .get_mut(member)
            .and_then(|member: &mut Member| member.server.take());
        running.ok_or(ClusterError::State {
            member,
            state: "not running",
        })
    }
}

/// Counts lines with one of `texts`. The rest of a line above [`LOG_LINE_BYTES_MAX`] counts as another line.
fn lines_with(mut log: impl BufRead, texts: &[&str]) -> io::Result<u64> {
    let mut count = 0;
    let mut line = Vec::new();
    loop {
        line.clear();
        if (&mut log)
            .take(LOG_LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?
            == 0
        {
            return Ok(count);
        }
        let line = String::from_utf8_lossy(&line);
        count += u64::from(texts.iter().any(|text| line.contains(text)));
    }
}

/// Returns the first member with the fewest other members on its CPU.
fn quietest(cpus: &[Option<usize>]) -> usize {
    let company = |member: &usize| {
        cpus.iter()
            .filter(|other| **other == cpus[*member] && other.is_some())
            .count()
    };
    (0..cpus.len()).min_by_key(company).unwrap_or(0)
}

async fn move_leader(address: SocketAddr, target_id: u64) -> Result<(), CallError> {
    let request = MoveLeaderRequest { target_id };
    let called =
        Client::call_once::<MoveLeaderResponse>(address, MOVE_LEADER, &request, TRANSFER_TIME_MAX);
    called.await.map(drop)
}

async fn ask(address: SocketAddr) -> Option<MemberStatus> {
    let called = Client::call_once(address, STATUS, &StatusRequest {}, STATUS_TIME_MAX);
    let status: StatusResponse = called.await.ok()?;
    let header = status.header?;
    Some(MemberStatus {
        member_id: header.member_id,
        leader_id: status.leader,
        term: status.raft_term,
        revision: header.revision,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: only members' logs are removed, and a directory that is not there has none.
    #[test]
    fn logs_of_earlier_runs() {
        let home = tempfile::tempdir().expect("a directory");
        let names = ["m1.log", "m9.log", "load.record"];
        for name in names {
            std::fs::write(home.path().join(name), "x").expect("written");
        }
        Cluster::remove_logs(home.path()).expect("removed");
        let left = names.map(|name| home.path().join(name).exists());
        assert_eq!(left, [false, false, true]);
        Cluster::remove_logs(&home.path().join("nowhere")).expect("none");
    }

    /// Goal: a line counts once, wherever the text is in it, and what is no text is no end.
    #[test]
    fn lines_of_logs() {
        let log = b"slow\na slow and late one\n\xff\xfe late\nnothing\nslow" as &[u8];
        let check = |texts: &[&str], expected| {
            assert_eq!(
                lines_with(log, texts).expect("bytes"),
                expected,
                "{texts:?}"
            );
        };
        check(&["slow"], 3);
        check(&["slow", "late"], 4);
        check(&["fast"], 0);
    }

    /// Goal: a leader gets the CPU that the fewest members use, and the first one where all are alike.
    #[test]
    fn seats() {
        let check = |cpus: &[usize], expected: usize| {
            let cpus: Vec<_> = cpus.iter().copied().map(Some).collect();
            assert_eq!(quietest(&cpus), expected, "{cpus:?}");
        };
        check(&[0], 0);
        check(&[0, 1, 0], 1);
        check(&[0, 1, 2], 0);
        check(&[0, 0, 1, 1, 0], 2);
        assert_eq!(quietest(&[None, None]), 0);
    }
}
