//! `kontiki local-cluster`: a cluster on this machine, every member a process of its own.
//!
//! Checks the ports, starts the members and waits until they serve. If a member exits before that, stops all members.
//! If a member exits later, reports it and keeps the other members running. Never restarts a member.

mod plan;
mod processes;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_client::Client;
use kontiki_client::metrics::Metrics;
use kontiki_client::shell::quote_path;
use kontiki_datadir::private;
use kontiki_datadir::self_signed;
use kontiki_host::clock::{Clock, pause};
use kontiki_host::permission;
use kontiki_host::tls::TlsError;
use kontiki_host::tls::access::ClientAccess;
use kontiki_node::config::{ConfigError, Invocation, Url};
use kontiki_runtime::io::net::{self, ListenError, Sharing};
use kontiki_runtime::io::placement::{self, CoreRequest, PlacementError};
use kontiki_runtime::tls::SelfSigned;

pub use self::plan::{LOCAL_MEMBERS_MAX, LocalCluster, LocalMember, LocalShape};
use self::processes::{Process, Processes};
use crate::member;
use crate::terminal::output::say;

/// File beside the members' directories that holds the [`LocalShape`].
const SHAPE_FILE: &str = "cluster.json";
/// Time between two health checks.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one health check. A signal waits that long at most for each member.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);
/// Time after which an unfinished start is reported.
const SLOW_START: Duration = Duration::from_mins(1);

/// Reason why a cluster does not start, or why it stopped.
#[derive(Debug, thiserror::Error)]
pub enum LocalClusterError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    Flags(#[from] ConfigError),
    #[error("{0}\nNo member was started. Free the port, or create a cluster with another --port")]
    Port(#[from] ListenError),
    #[error("cannot {action} {}: {source}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("cannot supervise the members: {0}")]
    System(#[from] io::Error),
    #[error("the cluster did not start, and all members were stopped: {0}")]
    NotStarted(String),
    #[error("{ended} of {members} members exited unexpectedly; see their logs")]
    Ended { ended: usize, members: usize },
}

/// Runs a cluster until a signal stops it, or until all members have exited.
pub fn run(cluster: &LocalCluster) -> Result<(), LocalClusterError> {
    let shape_file = cluster.path(SHAPE_FILE);
    let stored = load_shape(&shape_file).map_err(file_error("read", &shape_file))?;
    let shape = cluster.shape(stored)?;
    let plans = cluster.plan(shape, &placement::choose(&CoreRequest::All)?);
    // Before the shape is stored, so that the user can still choose other ports.
    plans.iter().try_for_each(check_ports)?;
    if stored.is_none() {
        let directory = cluster.path("");
        private::create_dir_all(&directory).map_err(file_error("create", &directory))?;
        let text = serde_json::to_string(&shape).expect("a shape is valid JSON");
        std::fs::write(&shape_file, text + "\n").map_err(file_error("write", &shape_file))?;
    }
    let mut access = ClientAccess {
        call_time: PROBE_TIME_MAX,
        ..ClientAccess::default()
    };
    if shape.has_tls {
        let (cert, key) = cluster.key_pair();
        let hosts = vec!["127.0.0.1".into(), "localhost".into()];
        self_signed::ensure(&SelfSigned { hosts, years: 10 }, &cert, &key)?;
        access.files.ca_file = Some(cert.clone());
        access.files.own = Some((cert, key));
    }
    let mut members = Processes::new(std::env::current_exe()?)?;
    plans.into_iter().try_for_each(|plan| members.start(plan))?;
    if await_start(&mut members, &access)? {
        print_endpoints(&members.running, &access);
    }
    supervise(&mut members, shape.members)
}

fn load_shape(path: &Path) -> io::Result<Option<LocalShape>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

/// Checks that a member can listen on its ports, which the flags after `--` may have changed.
fn check_ports(plan: &LocalMember) -> Result<(), ListenError> {
    // The member reports invalid flags itself.
    let Ok(Invocation::Run(config, _)) = member::read_configuration(&plan.words) else {
        return Ok(());
    };
    let urls = config.urls.listen_client.iter();
    urls.chain(&config.urls.listen_peer)
        .filter(|url| url.socket_file().is_none() && !config.flags.is_on("socket-reuse-port"))
        .try_for_each(|url| net::open(url.socket_address(), Sharing::Exclusive).map(drop))
}

/// Waits until all members serve. Returns false if a signal stops the cluster first.
fn await_start(members: &mut Processes, access: &ClientAccess) -> Result<bool, LocalClusterError> {
    let clock = Clock::new();
    let mut report_at = Some(clock.now() + SLOW_START);
    loop {
        pause(PROBE_INTERVAL);
        if members.forward_signals(false) {
            return Ok(false);
        }
        if let Some((member, status)) = members.reap()? {
            let report = format!("{member} exited: {status}{}", member.last_log_lines());
            return Err(LocalClusterError::NotStarted(report));
        }
        if members.running.iter().all(|one| is_healthy(one, access)) {
            return Ok(true);
        }
        if report_at.take_if(|at| *at <= clock.now()).is_some() {
            say!("the cluster does not serve yet; see the members' logs for the reason");
        }
    }
}

/// Returns whether a member has a leader and can serve a read.
fn is_healthy(member: &Process, access: &ClientAccess) -> bool {
    page(member, access, "/health").is_some()
}

/// Returns the body of a member's page, if the request succeeds.
fn page(member: &Process, access: &ClientAccess, path: &str) -> Option<String> {
    let url = Url::parse_endpoint(&member.plan.endpoint, access.files.ca_file.is_some());
    let (status, body) = Client::without_retries(&url.expect("a loopback address"), access)
        .ok()?
        .page(path)
        .ok()?;
    status.is_success().then_some(body)
}

/// Returns the address of a console, unless flags have turned it off. Prefers the leader, which knows the lags.
fn console_url(members: &[Process], access: &ClientAccess) -> Option<String> {
    let is_leader = |member: &&Process| {
        page(member, access, "/metrics")
            .is_some_and(|text| Metrics(text).sum("etcd_server_is_leader") > Some(0.0))
    };
    let member = members.iter().find(is_leader).or(members.first())?;
    let scheme = match access.files.ca_file {
        Some(_) => "https",
        None => "http",
    };
    page(member, access, "/ui").map(|_| format!("{scheme}://{}/ui", member.plan.endpoint))
}

/// Prints the members, and commands that use the cluster.
fn print_endpoints(members: &[Process], access: &ClientAccess) {
    for member in members {
        let LocalMember { endpoint, log, .. } = &member.plan;
        say!("{member} serves at {endpoint}; log: {}", log.display());
    }
    if let Some(url) = console_url(members, access) {
        say!("console: {url}");
    }
    let ca_file = access.files.ca_file.as_deref();
    let endpoints: Vec<&str> = members.iter().map(|one| &*one.plan.endpoint).collect();
    let mut flags = format!("--endpoints {}", endpoints.join(","));
    flags.extend(ca_file.map(|path| format!(" --cacert {}", quote_path(path))));
    say!("kontiki ctl {flags} put greeting hello");
    say!("etcdctl {flags} endpoint status -w table");
}

/// Forwards signals and reports exits, until no member runs.
fn supervise(members: &mut Processes, count: usize) -> Result<(), LocalClusterError> {
    let mut ended = 0;
    while !members.running.is_empty() {
        match members.reap()? {
            None => _ = members.forward_signals(true),
            Some((member, status)) if members.is_stopping() => say!("{member} exited: {status}"),
            Some((member, status)) => {
                ended += 1;
                let words = Vec::from_iter(member.plan.words.iter().map(quote_path));
                say!(
                    "{member} exited unexpectedly: {status}; the other members keep running{}\n\
                     to start it again: {} {}",
                    member.last_log_lines(),
                    quote_path(&members.program),
                    words.join(" ")
                );
            }
        }
    }
    match ended {
        0 => Ok(()),
        _ => Err(LocalClusterError::Ended {
            ended,
            members: count,
        }),
    }
}

fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LocalClusterError {
    move |source| LocalClusterError::File {
        action,
        path: path.to_owned(),
        source: permission::explain(path, source),
    }
}
