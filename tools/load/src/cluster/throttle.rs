//! Slow syncs for one process, by a control group that limits its writes per second.
//!
//! Needs version 1 of the block I/O controller, and the right to create a group (root, on most machines). The number of
//! writes in a sync depends on the file system. So a thread in the group measures a sync first, and the limit is set
//! accordingly. The group lies below that of this process, so that limits from outside stay in force. Must never leave
//! a process in the group when it is dropped, or the group itself after the end of this process, however that ends.
//! Blocks the calling thread.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use kontiki_host::mounts;

use super::system;

/// Mount point of the block I/O controller.
const MOUNTED: &str = "/sys/fs/cgroup/blkio";
/// Prefix of a group's name, followed by the id of the process that created it.
const NAME: &str = "kontiki-load-";
/// File of a group with its processes.
const PROCESSES: &str = "cgroup.procs";
/// File of a group with its limit.
const LIMIT: &str = "blkio.throttle.write_iops_device";
/// Limit in force while a sync is measured.
const MEASURED_WRITES_PER_SECOND: u64 = 20;
/// Syncs of one measurement, without the first one, which finds an empty queue.
const MEASURED_SYNCS: usize = 5;
/// Size of one write in the measurement.
const PAGE_BYTES: usize = 4096;
/// Action that fails if the kernel does not move a process.
const HOLDING: &str = "slowing the syncs of a member";
const MEASURING: &str = "measuring a sync";
/// Shell script that waits for the end of its standard input, and then removes the group.
const JANITOR: &str = "read -r nothing; for attempt in $(seq 600); do [ -d \"$1\" ] || exit 0; \
                       rmdir \"$1\" 2>/dev/null || sleep 0.1; done";

/// Control group with slow syncs. Dropping it releases its processes and removes the group.
#[derive(Debug)]
pub struct SyncThrottle {
    group: PathBuf,
    sync_time: Duration,
    /// Removes the group in the end, even if this process is killed.
    janitor: Child,
}

/// Process in a [`SyncThrottle`].
#[derive(Debug)]
#[must_use = "it stays slow until it is released"]
pub struct Throttled {
    pid: u32,
    /// Original group of the process.
    home: PathBuf,
}

impl Throttled {
    /// Returns the process to its original group.
    pub fn release(self) -> Result<(), String> {
        fs::write(self.home.join(PROCESSES), self.pid.to_string()).map_err(system(HOLDING))
    }
}

impl SyncThrottle {
    /// Creates a group in which a sync on the disk of `data_dir` takes about `sync_time`.
    pub fn new(data_dir: &Path, sync_time: Duration) -> Result<SyncThrottle, String> {
        let device = device_of(data_dir)?;
        let home = group_of(std::process::id()).map_err(no_group(Path::new(MOUNTED)))?;
        remove_left(&home);
        let group = home.join(format!("{NAME}{}", std::process::id()));
        let janitor = janitor(&group).map_err(no_group(&group))?;
        let mut throttle = SyncThrottle {
            group,
            sync_time: Duration::ZERO,
            janitor,
        };
        fs::create_dir(&throttle.group).map_err(no_group(&throttle.group))?;
        throttle.limit(&device, MEASURED_WRITES_PER_SECOND)?;
        let took = throttle.measure(data_dir).map_err(system(MEASURING))?;
        let per_second = writes_per_second(took, sync_time);
        throttle.limit(&device, per_second)?;
        let took = throttle.measure(data_dir).map_err(system(MEASURING))?;
        if took < sync_time / 2 {
            return Err(format!(
                "throttling has no effect: a sync takes {took:?} instead of {sync_time:?}"
            ));
        }
        throttle.sync_time = took;
        Ok(throttle)
    }

    /// Returns the duration of a sync in this group, measured without other load.
    pub fn sync_time(&self) -> Duration {
        self.sync_time
    }

    /// Moves a process with all its threads into the group.
    pub fn hold(&self, pid: u32) -> Result<Throttled, String> {
        let home = group_of(pid).map_err(system(HOLDING))?;
        fs::write(self.group.join(PROCESSES), pid.to_string()).map_err(system(HOLDING))?;
        Ok(Throttled { pid, home })
    }

    fn limit(&self, device: &str, per_second: u64) -> Result<(), String> {
        let file = self.group.join(LIMIT);
        fs::write(&file, format!("{device} {per_second}")).map_err(no_group(&file))
    }

    /// Measures a sync on a new thread, which leaves the group at its end.
    fn measure(&self, data_dir: &Path) -> io::Result<Duration> {
        let tasks = self.group.join("tasks");
        // btrfs and ZFS do not sync a file without a name.
        let named = tempfile::NamedTempFile::new_in(data_dir)?;
        let file = named.as_file();
        file.write_all_at(&[1; PAGE_BYTES * (MEASURED_SYNCS + 1)], 0)?;
        file.sync_all()?;
        std::thread::scope(|scope| {
            let measured = scope.spawn(|| {
                let own = rustix::thread::gettid().as_raw_nonzero();
                fs::write(&tasks, own.to_string())?;
                measure_syncs(file)
            });
            measured.join().expect("measuring does not panic")
        })
    }
}

impl Drop for SyncThrottle {
    fn drop(&mut self) {
        let home = self.group.parent().unwrap_or(Path::new(MOUNTED));
        let held = fs::read_to_string(self.group.join(PROCESSES)).unwrap_or_default();
        for pid in held.lines() {
            // Ignore errors: the process may have ended.
            let _ = fs::write(home.join(PROCESSES), pid);
        }
        // The script then removes the group.
        drop(self.janitor.stdin.take());
        let _ = self.janitor.wait();
    }
}

/// Starts the process that removes a group after the end of this one, even after SIGKILL. It has its own process group,
/// so that Ctrl-C does not end it.
fn janitor(group: &Path) -> io::Result<Child> {
    Command::new("sh")
        .args(["-c", JANITOR, "janitor"])
        .arg(group)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
}

/// Removes groups of ended processes, and one of an earlier process with the same id.
fn remove_left(home: &Path) {
    let names = fs::read_dir(home).into_iter().flatten().flatten();
    for entry in names {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.strip_prefix(NAME));
        let Some(pid) = pid.and_then(|pid| pid.parse::<u32>().ok()) else {
            continue;
        };
        let lives = Path::new("/proc").join(pid.to_string()).exists();
        if !lives || pid == std::process::id() {
            // Ignore errors: the group is not empty.
            let _ = fs::remove_dir(entry.path());
        }
    }
}

/// Returns the control group of a process.
fn group_of(pid: u32) -> io::Result<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    place(&groups, &mounts::read()?)
        .ok_or_else(|| io::Error::other("the blkio controller is not mounted"))
}

/// Returns the directory of a process's group, from its `cgroup` file and the mounts. In a container the mount may show
/// only a part of all groups.
fn place(groups: &str, table: &str) -> Option<PathBuf> {
    let path = groups.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next()?, parts.next()?);
        controllers
            .split(',')
            .any(|name| name == "blkio")
            .then_some(path)
    })?;
    let mount = mounts::parse(table).rfind(|mount| mount.point == Path::new(MOUNTED))?;
    let below = Path::new(path).strip_prefix(mount.root).ok()?;
    Some(Path::new(MOUNTED).join(below))
}

fn no_group(path: &Path) -> impl FnOnce(io::Error) -> String {
    let what = format!("cannot use the blkio control group {}", path.display());
    move |error| format!("{what}: {error}; this needs root and cgroup v1")
}

fn measure_syncs(file: &File) -> io::Result<Duration> {
    let mut times = Vec::new();
    for page in 0..=MEASURED_SYNCS {
        let start = Instant::now();
        file.write_all_at(&[2; PAGE_BYTES], (page * PAGE_BYTES) as u64)?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    times.remove(0);
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

/// Returns the limit at which a sync takes `wanted`, if it took `took` at the limit of the measurement.
fn writes_per_second(took: Duration, wanted: Duration) -> u64 {
    let writes = (took.as_secs_f64() * MEASURED_WRITES_PER_SECOND as f64).max(1.0);
    let per_second = writes / wanted.as_secs_f64().max(1e-3);
    (per_second.round() as u64).max(1)
}

/// Returns the disk of a directory as `MAJOR:MINOR`. Only whole disks have limits.
fn device_of(path: &Path) -> Result<String, String> {
    let shown = path.display();
    let none = || format!("{shown} is not on a block device that the kernel can throttle");
    let device = fs::metadata(path).map_err(system(MEASURING))?.dev();
    let number = format!(
        "{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );
    let known = Path::new("/sys/dev/block").join(&number);
    let place = known.canonicalize().map_err(|_| none())?;
    if !place.join("partition").exists() {
        return Ok(number);
    }
    let disk = place.parent().ok_or_else(none)?.join("dev");
    let disk = fs::read_to_string(disk).map_err(|_| none())?;
    Ok(disk.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: however many writes a sync consists of, the limit makes it take what was asked for.
    #[test]
    fn limits() {
        let check = |took_ms: u64, wanted_ms: u64, expected: u64| {
            let (took, wanted) = (
                Duration::from_millis(took_ms),
                Duration::from_millis(wanted_ms),
            );
            assert_eq!(writes_per_second(took, wanted), expected);
        };
        // One, two and three writes at 20 per second.
        check(50, 100, 10);
        check(100, 100, 20);
        check(150, 100, 30);
        // A sync that was not slowed at all counts as one write.
        check(1, 100, 10);
        check(50, 5_000, 1);
    }

    /// Goal: a group is found where the kernel says, also in a container that sees a part of all groups only.
    #[test]
    fn places() {
        let check = |path: &str, root: &str, expected: Option<&str>| {
            let groups = format!("9:name=systemd:/x\n7:blkio,other:{path}\n0::/y\n");
            let mounts = format!(
                "30 1 0:2 / /sys rw - sysfs sysfs rw\n\
                 38 31 0:35 {root} {MOUNTED} rw,relatime - cgroup cgroup rw,blkio\n"
            );
            let found = place(&groups, &mounts);
            assert_eq!(
                found.as_deref(),
                expected.map(Path::new),
                "{path} of {root}"
            );
        };
        check("/", "/", Some(MOUNTED));
        check(
            "/a.slice/b:c",
            "/",
            Some("/sys/fs/cgroup/blkio/a.slice/b:c"),
        );
        check("/docker/1", "/docker/1", Some(MOUNTED));
        check("/docker/1/m", "/docker/1", Some("/sys/fs/cgroup/blkio/m"));
        check("/docker/2", "/docker/1", None);
        assert_eq!(place("", ""), None);
    }

    /// Goal: where there is a throttle it works, what it held goes back to where it came from, and nothing is left
    /// afterwards, of a process that was killed neither; elsewhere it says why there is none.
    #[test]
    fn slows_or_says_why() {
        let home = tempfile::tempdir_in(".").expect("the build is on a disk");
        let wanted = Duration::from_millis(60);
        match SyncThrottle::new(home.path(), wanted) {
            Ok(throttle) => {
                assert!(throttle.sync_time() >= wanted / 2, "{throttle:?}");
                let group = throttle.group.clone();
                assert!(group.exists());
                let home = group.with_file_name(format!("home-of-{}", std::process::id()));
                fs::create_dir(&home).expect("another group");
                let mut process = Command::new("sleep").arg("600").spawn().expect("it starts");
                let pid = process.id();
                fs::write(home.join(PROCESSES), pid.to_string()).expect("moved");
                let held = throttle.hold(pid).expect("moved");
                assert_eq!(group_of(pid).expect("it runs"), group);
                held.release().expect("moved");
                assert_eq!(group_of(pid).expect("it runs"), home);
                process.kill().expect("it runs");
                process.wait().expect("it ends");
                fs::remove_dir(&home).expect("it is empty");
                drop(throttle);
                assert!(!group.exists(), "{group:?} is left");
                // What a killed process leaves: no process has this id.
                let left = group.with_file_name(format!("{NAME}{}", u32::MAX));
                for by_janitor in [true, false] {
                    fs::create_dir(&left).expect("a group");
                    if by_janitor {
                        let mut janitor = janitor(&left).expect("it starts");
                        drop(janitor.stdin.take());
                        janitor.wait().expect("it ends");
                    } else {
                        remove_left(left.parent().expect("below another"));
                    }
                    assert!(!left.exists(), "{left:?} is left");
                }
            }
            Err(why) => assert!(!why.to_string().is_empty()),
        }
    }
}
