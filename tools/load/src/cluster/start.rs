//! Start of a cluster: ports, CPUs, flags, and the wait until all members know their leader.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use kontiki_harness::cluster::Members;
use kontiki_harness::server::Server;
use rustix::thread::{CpuSet, sched_getaffinity};
use serde::{Deserialize, Serialize};

use super::program::beside_this_executable;
use super::proxy::Proxies;
use super::{Cluster, Kind, Program, home, system, tls};
use crate::flags::{Failure, duration};
use crate::measure::cpu::bind_to_cpu;
use crate::wire::Access;

/// Number of log lines in the error of a failed start.
const SHOWN_LINES_MAX: usize = 2;
const DATA_DIR_NAME: &str = "kontiki-load-data";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Placement {
    /// Each member on one CPU, in turn. The last CPU is reserved for the generator if there are more CPUs than members.
    Spread,
    /// Any CPU, as the kernel decides.
    Free,
}

/// Heartbeat interval and election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Settings {
    pub heartbeat_ms: u64,
    pub election_ms: u64,
}

impl Settings {
    pub(crate) fn new(heartbeat: Duration, election: Duration) -> Settings {
        Settings {
            heartbeat_ms: heartbeat.as_millis() as u64,
            election_ms: election.as_millis() as u64,
        }
    }

    /// Formats both times with their names.
    pub(crate) fn named(self) -> String {
        let (heartbeat, election) = (self.heartbeat_ms, self.election_ms);
        format!("heartbeat {heartbeat} ms, election timeout {election} ms")
    }
}

impl std::fmt::Display for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ms, {} ms", self.heartbeat_ms, self.election_ms)
    }
}

/// Flags for both times of an election, or for none.
#[derive(Clone, Debug, clap::Args)]
pub struct Timing {
    /// Heartbeat interval [default: that of the servers].
    #[arg(long, value_parser = duration, requires = "election")]
    heartbeat: Option<Duration>,
    /// Election timeout [default: that of the servers].
    #[arg(long, value_parser = duration, requires = "heartbeat")]
    election: Option<Duration>,
}

impl Timing {
    /// Returns both times; `None` for the servers' defaults.
    pub fn settings(&self) -> Option<Settings> {
        Some(Settings::new(self.heartbeat?, self.election?))
    }

    /// Describes both times, for a result.
    pub fn describe(&self) -> String {
        let settings = self.settings();
        settings.map_or("the servers' defaults".to_owned(), |both| both.to_string())
    }
}

/// Flags that choose the servers and their place.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Servers")]
pub struct Servers {
    /// Path of kontiki [default: beside this program, or in PATH].
    #[arg(long, value_name = "PATH")]
    kontiki: Option<PathBuf>,
    /// Path of etcd [default: $ETCD_BIN, the newest of tools/fetch-etcd, or in PATH].
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Directory for the servers' data, on a disk [default: beside this program; if it is installed, in the current
    /// directory].
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Members of each cluster.
    #[arg(long, default_value_t = 1)]
    pub members: usize,
    /// CPUs of the members.
    #[arg(long, value_enum, default_value = "spread")]
    placement: Placement,
}

impl Servers {
    /// Finds the program, and returns the options of its cluster. `flags` are separated by blanks.
    pub fn options(&self, kind: Kind, flags: &str) -> Result<ClusterOptions, Failure> {
        let given = match kind {
            Kind::Kontiki => &self.kontiki,
            Kind::Etcd => &self.etcd,
        };

        Ok(ClusterOptions {
            program: Program::find(kind, given.as_deref())?,
            members: self.members,
            data_dir: self.data_dir.clone().unwrap_or_else(default_data_dir),
            placement: self.placement,
            settings: None,
            proxied: false,
            has_tls: false,
            flags: flags.split_whitespace().map(str::to_owned).collect(),
        })
    }

    /// Binds the generator to the CPU that [`Placement::Spread`] leaves without a member, if there is one.
    pub fn bind_generator(&self) -> std::io::Result<()> {
        match self.placement == Placement::Spread && CPUS.len() > self.members {
            true => bind_to_cpu(CPUS[CPUS.len() - 1]),
            false => Ok(()),
        }
    }
}

#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub program: Program,
    /// Number of members, from one to [`MEMBERS_MAX`](super::MEMBERS_MAX).
    pub members: usize,
    /// Parent of the members' directories, on a disk.
    pub data_dir: PathBuf,
    pub placement: Placement,
    /// `None` for the server's defaults.
    pub settings: Option<Settings>,
    /// Whether members connect through proxies, for [`Cluster::isolate`] and [`Cluster::delay`].
    pub proxied: bool,
    /// Whether the load and the peers use TLS.
    pub has_tls: bool,
    /// Further flags of the server.
    pub flags: Vec<String>,
}

impl Cluster {
    /// Starts all members on new directories, and waits until they agree on a leader. After an error no member runs.
    /// All members end with the calling thread at the latest, even if this program is killed.
    pub fn start(options: &ClusterOptions) -> Result<Cluster, Failure> {
        let mut members = prepare(options)?;
        let access = match options.has_tls {
            true => tls::prepare(&mut members).map_err(system("preparing TLS"))?,
            false => Access::default(),
        };
        let proxies = options
            .proxied
            .then(|| Proxies::start(&mut members.options));
        let proxies = proxies
            .transpose()
            .map_err(system("starting the proxies"))?;
        members.set_initial_cluster();
        let mut cluster = Cluster {
            members,
            access,
            program: options.program.clone(),
            proxies,
        };
        cluster.start_missing()?;
        cluster.wait_agreed()?;
        Ok(cluster)
    }

    /// Starts all members that do not run, with their data.
    pub(super) fn start_missing(&mut self) -> Result<(), Failure> {
        let started = self.members.start_missing();
        if let Some(proxies) = &self.proxies {
            for (member, server) in self.members.servers.iter().enumerate() {
                proxies.set_pid(member, server.as_ref().map(Server::pid));
            }
        }
        started.map_err(|error| {
            let (program, members) = (&self.program, self.size());
            let cause = last_lines(&error.to_string());
            format!("{program} does not start as one of {members} members: {cause}").into()
        })
    }
}

/// Returns a directory beside this program, but none among installed programs.
fn default_data_dir() -> PathBuf {
    let beside = beside_this_executable(DATA_DIR_NAME);
    match beside
        .parent()
        .is_some_and(|parent| parent.ends_with("bin"))
    {
        true => std::env::current_dir()
            .unwrap_or_default()
            .join(DATA_DIR_NAME),
        false => beside,
    }
}

/// Chooses directories, ports, CPUs and flags of all members.
fn prepare(options: &ClusterOptions) -> Result<Members, Failure> {
    let home = home::prepare(&options.data_dir)?;
    let members = Members::prepare(&options.program.path, home, options.members);
    let mut members = members.map_err(system("preparing the members"))?;
    let spread = options.placement == Placement::Spread;
    for (index, member) in members.options.iter_mut().enumerate() {
        member.cpu = spread.then(|| CPUS[index % CPUS.len()]);
        member.ends_with_starter = true;
        let flags = &mut member.extra;
        if spread && options.program.kind == Kind::Kontiki {
            flags.push("--cores=1".to_owned());
        }
        if let Some(settings) = options.settings {
            flags.push(format!("--heartbeat-interval={}", settings.heartbeat_ms));
            flags.push(format!("--election-timeout={}", settings.election_ms));
        }
        flags.extend_from_slice(&options.flags);
    }
    Ok(members)
}

/// Joins the last lines of a log.
fn last_lines(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let lines: Vec<&str> = lines.collect();
    lines[lines.len().saturating_sub(SHOWN_LINES_MAX)..].join("; ")
}

/// CPUs that this process could use at first; never empty. Later the generator binds itself to one of them, which must
/// not change the members' CPUs.
static CPUS: LazyLock<Vec<usize>> = LazyLock::new(|| match sched_getaffinity(None) {
    Ok(set) => (0..CpuSet::MAX_CPU)
        .filter(|cpu| set.is_set(*cpu))
        .collect(),
    Err(_) => vec![0],
});

#[cfg(test)]
mod tests {

    use super::*;

    /// Goal: a member does not outlive the thread that started it, so that it does not outlive this program either.
    #[test]
    fn members_end_with_their_starter() {
        let home = tempfile::tempdir_in(".").expect("a directory");
        let program = home.path().join("server");
        // Another process writes the script: a child of a parallel test may inherit a descriptor that this process has
        // open for writing, and a file open for writing cannot be executed.
        let script = "printf '#!/bin/sh\necho ready to serve client requests >&2\nexec sleep 600\n' > \"$1\" && chmod +x \"$1\"";
        let written = std::process::Command::new("sh")
            .args(["-c", script, "sh"])
            .arg(&program)
            .status();
        assert!(written.is_ok_and(|status| status.success()));
        let options = ClusterOptions {
            program: Program {
                kind: Kind::Etcd,
                path: program,
                version: String::new(),
            },
            members: 1,
            data_dir: home.path().to_owned(),
            placement: Placement::Spread,
            settings: None,
            proxied: false,
            has_tls: false,
            flags: Vec::new(),
        };
        let members = prepare(&options).expect("a member");
        let member = members.options[0].clone();
        let starter = std::thread::spawn(move || Server::start(&member).expect("it starts"));
        let server = starter.join().expect("no panic");
        let ended = server.wait(Duration::from_secs(10)).expect("it ends");
        assert!(!ended.success(), "{ended}");
    }
}
