//! Observation and faults of a running cluster: status, leader, kill, stop, isolate, heal.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kontiki_client::Retry;
use kontiki_harness::client::{Client, block_on};
use kontiki_harness::cluster::{member_name, status_of};
use kontiki_harness::messages::{MOVE_LEADER, MoveLeaderRequest, MoveLeaderResponse};
use kontiki_harness::server::{Server, ServerOptions};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use super::proxy::Proxies;
use super::{
    AGREE_TIME_MAX, Cluster, ClusterStatus, MEMBERS_MAX, MemberStatus, STATUS_TIME_MAX,
    STOP_TIME_MAX, TRANSFER_TIME_MAX, system,
};
use crate::flags::Failure;

/// Interval of status requests while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest part of a log line that is searched at once.
const LOG_LINE_BYTES_MAX: u64 = 64 << 10;

impl Cluster {
    /// Requests the status of all members concurrently.
    pub fn status(&self) -> ClusterStatus {
        block_on(async {
            let ask = |address| tokio::task::spawn_local(status_of(address, STATUS_TIME_MAX));
            let asked: Vec<_> = self.members.addresses().into_iter().map(ask).collect();
            let mut members = Vec::new();
            for response in asked {
                let response = response.await.expect("a request does not panic");
                members.push(response.as_ref().and_then(MemberStatus::of));
            }
            ClusterStatus(members)
        })
    }

    /// Waits until all members agree on a leader, and returns their status.
    pub fn wait_agreed(&self) -> Result<ClusterStatus, Failure> {
        wait_agreed(|| self.status())
    }

    /// Waits until all members have the same leader and revision. Only without load.
    pub fn wait_level(&self, time_max: Duration) -> Result<ClusterStatus, Failure> {
        let level = |status: &ClusterStatus| status.agreed() && status.level();
        wait(
            || self.status(),
            "all members to reach the same revision",
            time_max,
            level,
        )
    }

    /// Moves leadership to the member that shares its CPU with the fewest others, and waits until all members know it.
    /// Otherwise the result of an election would decide about the figures: a leader is faster alone on its CPU. The new
    /// leader may hand leadership back, so the request is repeated until `stop` or [`AGREE_TIME_MAX`].
    pub fn seat_leader(&self, stop: &AtomicBool) -> Result<(), Failure> {
        let member = quietest(&self.cpus());
        let start = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let status = self.wait_agreed()?;
            let leader = status.leader().expect("they agree on one");
            if leader == member {
                break;
            }
            let target_id = status.0[member].expect("all respond").member_id;
            let (address, request) = (
                self.members.addresses()[leader],
                MoveLeaderRequest { target_id },
            );
            // An error means that another member leads, or will soon.
            let moved = block_on(Client::call_once(
                address,
                MOVE_LEADER,
                &request,
                TRANSFER_TIME_MAX,
            ));
            if start.elapsed() >= AGREE_TIME_MAX {
                let cause = match moved {
                    Ok(MoveLeaderResponse { .. }) => "it lost leadership again".to_owned(),
                    Err(error) => error.to_string(),
                };
                let number = member + 1;
                return Err(format!("cannot move leadership to member {number}: {cause}").into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns the process of a member. After a signal that ends it, call [`Cluster::wait_ended`] before
    /// [`Cluster::heal`].
    pub fn server(&self, member: usize) -> Result<&Server, Failure> {
        let server = self.members.servers[member].as_ref();
        server.ok_or_else(|| format!("member {} is not running", member + 1).into())
    }

    /// Waits for the end of a member after a signal.
    pub fn wait_ended(&mut self, member: usize) -> Result<(), Failure> {
        if let Some(server) = self.members.servers[member].take() {
            let ended = server.wait(STOP_TIME_MAX);
            ended.map_err(system(format!("member {}", member + 1)))?;
        }
        Ok(())
    }

    /// Waits until all threads of a member have stopped after SIGSTOP, or until it has exited.
    pub fn wait_stopped(&self, member: usize) -> Result<(), Failure> {
        let pid =
            Pid::from_raw(self.server(member)?.pid().cast_signed()).expect("a child has an id");
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let stopped = waitid(WaitId::Pid(pid), options).map_err(io::Error::from);
        stopped.map_err(system(format!("member {}", member + 1)))?;
        Ok(())
    }

    /// Drops all traffic between a member and the others. Clients still reach it. Needs `ClusterOptions::proxied`.
    pub fn isolate(&self, member: usize) -> Result<(), Failure> {
        self.proxies_of(member)?.cut(member, true);
        Ok(())
    }

    /// Delays all traffic between a member and the others, in each direction. Traffic of clients is not delayed. Needs
    /// `ClusterOptions::proxied`.
    pub fn delay(&self, member: usize, delay: Duration) -> Result<(), Failure> {
        self.proxies_of(member)?.delay(member, delay);
        Ok(())
    }

    /// Ends all faults of a member, and restarts it with its data if it has ended.
    pub fn heal(&mut self, member: usize) -> Result<(), Failure> {
        if let Some(proxies) = &self.proxies {
            proxies.cut(member, false);
            proxies.delay(member, Duration::ZERO);
        }
        if let Ok(server) = self.server(member) {
            server.signal(Signal::CONT);
        }
        self.start_missing()
    }

    /// Copies the log of each member to `directory`.
    pub fn copy_logs(&self, directory: &Path) -> Result<(), Failure> {
        for member in &self.members.options {
            let to = directory.join(format!("{}.log", member.name));
            std::fs::copy(&member.log, &to).map_err(system(to.display()))?;
        }
        Ok(())
    }

    /// Returns the number of lines with one of `texts` in each member's log.
    pub fn lines_in_logs(&self, texts: &[&str]) -> Result<Vec<u64>, Failure> {
        let count = |member: &ServerOptions| {
            let counted =
                File::open(&member.log).and_then(|log| lines_with(BufReader::new(log), texts));
            Ok(counted.map_err(system(member.log.display()))?)
        };
        self.members.options.iter().map(count).collect()
    }

    /// Returns the names that the copied logs of any number of members may have.
    pub(crate) fn log_names() -> Vec<String> {
        Vec::from_iter((0..MEMBERS_MAX).map(|member| format!("{}.log", member_name(member))))
    }

    /// Removes the copied logs of an earlier run, of any number of members.
    pub fn remove_logs(directory: &Path) -> Result<(), Failure> {
        for name in Cluster::log_names() {
            let log = directory.join(name);
            match std::fs::remove_file(&log) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.map_err(system(log.display()))?,
            }
        }
        Ok(())
    }

    fn proxies_of(&self, member: usize) -> Result<&Proxies, Failure> {
        let proxies = self.proxies.as_ref();
        proxies.ok_or_else(|| format!("member {} is not behind a proxy", member + 1).into())
    }
}

/// Requests the status until all members agree on a leader.
pub(crate) fn wait_agreed(request: impl Fn() -> ClusterStatus) -> Result<ClusterStatus, Failure> {
    wait(
        request,
        "all members to agree on a leader",
        AGREE_TIME_MAX,
        ClusterStatus::agreed,
    )
}

fn wait(
    request: impl Fn() -> ClusterStatus,
    what: &'static str,
    time_max: Duration,
    done: fn(&ClusterStatus) -> bool,
) -> Result<ClusterStatus, Failure> {
    let start = Instant::now();
    let attempt = || match request() {
        status if done(&status) => Ok(status),
        status => Err(format!("timed out waiting for {what}; last status: {status:?}").into()),
    };
    Retry::every(POLL_INTERVAL).run(|_| start.elapsed() <= time_max, attempt)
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
