//! Three members as processes, and what the tests ask them.

use std::fmt::Display;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use kontiki_harness::client::{CallError, Client};
use kontiki_harness::cluster::{ClusterStatus, MemberStatus, Members, status_of};
use kontiki_harness::messages::{
    PUT, PutRequest, PutResponse, RANGE, RangeRequest, RangeResponse, StatusResponse,
};
use kontiki_harness::server::ServerOptions;

/// For every wait on something that must happen. Slow machines run many tests at once.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(60);
/// Between two looks at something that is waited for.
const LOOK: Duration = Duration::from_millis(20);
/// For one question about a member's state.
const ASK_TIME_MAX: Duration = Duration::from_secs(2);

/// Members whose errors fail the test. Their directory is kept when the test fails.
pub(crate) struct Group(Members);

impl Deref for Group {
    type Target = Members;

    fn deref(&self) -> &Members {
        &self.0
    }
}

impl DerefMut for Group {
    fn deref_mut(&mut self) -> &mut Members {
        &mut self.0
    }
}

impl Group {
    /// Options of as many members with free ports; nothing runs yet.
    pub(crate) fn prepare(name: &str, count: usize, flags: &[&str]) -> Group {
        Group::prepare_in(scratch_directory(), name, count, flags)
    }

    /// Like [`Self::prepare`], for tests that need a long log. On tmpfs, each full segment brings a checkpoint.
    pub(crate) fn prepare_on_disk(name: &str, count: usize, flags: &[&str]) -> Group {
        Group::prepare_in(env!("CARGO_TARGET_TMPDIR"), name, count, flags)
    }

    fn prepare_in(directory: &str, name: &str, count: usize, flags: &[&str]) -> Group {
        let home = tempfile::Builder::new()
            .prefix(name)
            .tempdir_in(directory)
            .expect("a directory");
        let mut members = Members::prepare(&program(), home, count).expect("free ports");
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        for (index, member) in members.options.iter_mut().enumerate() {
            member.cpu = Some(index % cpus);
            let flags = ["--cores=1"].iter().chain(flags);
            member.extra = flags.map(|flag| (*flag).to_owned()).collect();
        }
        Group(members)
    }

    /// Three members that agree on a leader.
    pub(crate) fn start(name: &str, flags: &[&str]) -> Group {
        let mut group = Group::prepare(name, 3, flags);
        group.start_missing();
        group
    }

    /// Starts every member that does not run.
    pub(crate) fn start_missing(&mut self) {
        self.0.start_missing().expect("a start");
    }

    /// Kills a member as `kill -9` does.
    pub(crate) fn kill(&mut self, member: usize) {
        let server = self.servers[member].take().expect("it runs");
        server.kill().expect("it is gone");
    }

    /// A connection to a member.
    pub(crate) async fn client(&self, member: usize) -> Client {
        let address = self.options[member].client_address();
        Client::connect(address).await.expect("a connection")
    }

    /// Waits until all members that run agree on a leader among them; which it is, and its term.
    pub(crate) async fn leader(&self) -> (usize, u64) {
        self.wait(|status| {
            let of =
                |(_, answer): &(usize, Option<StatusResponse>)| MemberStatus::of(answer.as_ref()?);
            let running = ClusterStatus(status.iter().map(of).collect());
            let leader = running.leader().filter(|_| running.agreed())?;
            Some((status[leader].0, running.term()))
        })
        .await
    }

    /// Waits until `enough` finds what it looks for in what all running members say about themselves.
    pub(crate) async fn wait<T>(
        &self,
        mut enough: impl FnMut(&[(usize, Option<StatusResponse>)]) -> Option<T>,
    ) -> T {
        let start = Instant::now();
        loop {
            let mut status = Vec::new();
            for (member, _) in self.running() {
                status.push((member, ask(&self.options[member]).await));
            }
            if let Some(found) = enough(&status) {
                return found;
            }
            assert!(start.elapsed() < TIME_MAX, "in vain, last seen: {status:?}");
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Runs the program in the directory of the group. Returns all its output, also after an error.
    pub(crate) fn run(&self, words: &str) -> Result<String, String> {
        let mut command = client_command();
        let command = command.current_dir(self.home()).args(words.split(' '));
        let output = command.output().expect("the program runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    /// Runs `kontiki ctl` at a member. Returns the output, or all that it said after an error.
    pub(crate) fn ctl(&self, member: usize, words: &str) -> Result<String, String> {
        let address = self.options[member].client_address();
        let output = client_command()
            .arg("ctl")
            .arg(format!("--endpoints={address}"))
            .args(words.split(' '))
            .output()
            .expect("the program runs");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stdout) + &text(&output.stderr))
        }
    }

    /// Makes a member write a checkpoint of its root shard.
    pub(crate) fn checkpoint(&self, member: usize) {
        self.ctl(member, "defrag --checkpoint --command-timeout=10m")
            .expect("a checkpoint");
    }

    /// Saves a snapshot of a member. Returns the file.
    pub(crate) fn snapshot(&self, member: usize) -> PathBuf {
        let file = self.home().join("snapshot");
        self.ctl(member, &format!("snapshot save {}", file.display()))
            .expect("a snapshot");
        file
    }

    /// Restores a snapshot or a backup for a member, into a new directory.
    pub(crate) fn restore(&self, member: usize, snapshot: &Path, directory: &Path) {
        let member = &self.options[member];
        let restored = Command::new(program())
            .arg("restore")
            .arg(snapshot)
            .arg("--data-dir")
            .arg(directory)
            .args(["--name", &member.name])
            .args(["--initial-cluster", &member.initial_cluster])
            .args(["--initial-advertise-peer-urls", &member.peer_url()])
            .output()
            .expect("the program runs");
        assert!(restored.status.success(), "{restored:?}");
    }

    /// Returns the response to a GET, with its status line.
    pub(crate) fn page(&self, member: usize, path: &str) -> String {
        self.exchange(member, &format!("GET {path} HTTP/1.0\r\n\r\n"))
    }

    /// Returns the response to a request of HTTP/1.0.
    pub(crate) fn exchange(&self, member: usize, request: &str) -> String {
        let address = self.options[member].client_address();
        let mut stream = std::net::TcpStream::connect(address).expect("a connection");
        std::io::Write::write_all(&mut stream, request.as_bytes()).expect("sent");
        std::io::read_to_string(stream).expect("a page")
    }

    /// Returns the value of a series, by its name and its labels.
    pub(crate) fn metric(&self, member: usize, series: &str) -> f64 {
        let page = self.page(member, "/metrics");
        let value = page
            .lines()
            .find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
        value.unwrap_or_else(|| panic!("{series} is not in {page}"))
    }

    /// Returns the sum of all series of a metric, or zero if it has none yet.
    pub(crate) fn metric_sum(&self, member: usize, name: &str) -> f64 {
        let page = self.page(member, "/metrics");
        page.lines()
            .filter(|line| line.starts_with(name))
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }

    /// Everything a member has logged.
    pub(crate) fn log(&self, member: usize) -> String {
        read_text(&self.options[member].log)
    }
}

/// What one member says about itself; none when it does not answer.
pub(crate) async fn ask(options: &ServerOptions) -> Option<StatusResponse> {
    status_of(options.client_address(), ASK_TIME_MAX).await
}

/// Repeats `look` until it succeeds. After [`TIME_MAX`], fails with its last error.
#[track_caller]
pub(crate) fn wait_for<T, E: Display>(mut look: impl FnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match look() {
            Ok(found) => return found,
            Err(error) => assert!(start.elapsed() < TIME_MAX, "{error}"),
        }
        std::thread::sleep(LOOK);
    }
}

#[track_caller]
pub(crate) fn eventually(mut holds: impl FnMut() -> bool) {
    wait_for(|| holds().then_some(()).ok_or("the condition never held"));
}

/// Waits for a text in a log.
pub(crate) fn wait_for_text(log: &Path, text: &str) {
    wait_for(|| match read_text(log).contains(text) {
        true => Ok(()),
        false => Err(format!("`{text}` is not in {}", log.display())),
    });
}

/// Returns a memory file system if it has room. Each member fills 128 MiB of segments at its start, so on a disk these
/// tests mostly wait for each other. The tests of `crash` always use the disk.
pub(crate) fn scratch_directory() -> &'static str {
    const FREE_BYTES_MIN: u64 = 8 << 30;
    match rustix::fs::statvfs("/dev/shm") {
        Ok(space) if space.f_bavail * space.f_frsize >= FREE_BYTES_MIN => "/dev/shm",
        _ => env!("CARGO_TARGET_TMPDIR"),
    }
}

fn read_text(log: &Path) -> String {
    let bytes = std::fs::read(log).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The binary under test.
pub(crate) fn program() -> PathBuf {
    std::env::var_os("KONTIKI_BIN")
        .unwrap_or_else(|| env!("CARGO_BIN_EXE_kontiki").into())
        .into()
}

/// Returns a command of the binary under test. Its calls time out after [`TIME_MAX`] unless a flag overrides it. On a
/// busy machine, one login of a debug build can take longer than the default timeout.
pub(crate) fn client_command() -> Command {
    let timeout = format!("{}s", TIME_MAX.as_secs());
    let mut command = Command::new(program());
    command
        .env("ETCDCTL_COMMAND_TIMEOUT", &timeout)
        .env("ETCDCTL_DIAL_TIMEOUT", &timeout);
    command
}

/// Puts one value and gives its revision.
pub(crate) async fn put(client: &Client, key: &str, value: &str) -> Result<i64, CallError> {
    let request = PutRequest {
        key: key.as_bytes().to_vec().into(),
        value: value.as_bytes().to_vec().into(),
        ..PutRequest::default()
    };
    let answer: PutResponse = client.call(PUT, &request).await?;
    Ok(answer.header.expect("every answer has a header").revision)
}

/// A linearizable read of one key: its value and revision.
pub(crate) async fn get(client: &Client, key: &str) -> Result<Option<(String, i64)>, CallError> {
    let request = RangeRequest {
        key: key.as_bytes().to_vec().into(),
        ..RangeRequest::default()
    };
    let answer: RangeResponse = client.call(RANGE, &request).await?;
    Ok(answer.kvs.first().map(|found| {
        let value = String::from_utf8_lossy(&found.value).into_owned();
        (value, found.mod_revision)
    }))
}
