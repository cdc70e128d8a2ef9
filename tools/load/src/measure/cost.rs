//! CPU time and memory of the servers and of the generator, and the CPU time of their machine.

use std::io;
use std::path::Path;
use std::time::Duration;

use procfs::{CurrentSI as _, KernelStats};

use crate::measure::cpu::MachineTime;
use crate::result::{CpuCost, RunResult, ServerCost};

/// Shortest run with times of the machine, which the kernel counts in steps of 10 ms.
const MACHINE_TIME_MIN: Duration = Duration::from_secs(1);

/// Watched servers and this process. An ended server keeps its last values.
#[derive(Debug)]
pub(crate) struct Watched {
    servers: Vec<Process>,
    generator: Process,
    /// First and last reading.
    machine: [Option<MachineTime>; 2],
}

#[derive(Debug, Default)]
struct Process {
    pid: u32,
    name: String,
    begin: CpuCost,
    last: CpuCost,
    rss_bytes: u64,
    gone: bool,
}

impl Watched {
    /// Reads each process for the first time. A missing one is an error.
    pub(crate) fn new(pids: &[u32]) -> io::Result<Watched> {
        let servers: Vec<Process> = pids.iter().copied().map(Process::new).collect();
        if let Some(Process { pid, .. }) = servers.iter().find(|server| server.gone) {
            return Err(io::Error::other(format!("no server with process id {pid}")));
        }
        let generator = Process::new(std::process::id());
        Ok(Watched {
            servers,
            generator,
            machine: [None; 2],
        })
    }

    /// Begins the measured part.
    pub(crate) fn begin(&mut self) {
        self.machine = [MachineTime::read().ok(); 2];
        for process in self.servers.iter_mut().chain([&mut self.generator]) {
            process.begin();
        }
    }

    /// Reads the current values. Called about once a second, to find the highest memory.
    pub(crate) fn look(&mut self) {
        self.servers.iter_mut().for_each(Process::look);
        self.generator.look();
        self.machine[1] = MachineTime::read().ok();
    }

    /// Adds the costs of the measured part to a result, which is partial if a server has exited.
    /// `local_members` is the CPU time of the members on this machine, if it is known.
    pub(crate) fn finish(self, result: &mut RunResult, local_members: Option<Duration>) {
        result.generator = self.generator.last.since(self.generator.begin);
        for server in self.servers {
            if server.gone {
                result.end_early(format!(
                    "the server with process id {} has exited",
                    server.pid
                ));
            }
            result.servers.push(ServerCost {
                pid: server.pid,
                cpu: server.last.since(server.begin),
                rss_bytes: server.rss_bytes,
                name: server.name,
            });
        }
        let are_all_watched = result.servers.len() >= result.target.members as usize;
        let watched = result
            .server_cpu()
            .filter(|_| are_all_watched)
            .map(|cpu| cpu.total());
        if let (Some(host), [Some(first), Some(last)]) = (&mut result.host, self.machine)
            && result.duration >= MACHINE_TIME_MIN
        {
            let per_cpu = |time: Duration| time.as_nanos() as u64 / machine_cpus() as u64;
            let beside_generator = last
                .busy
                .saturating_sub(first.busy + result.generator.total());
            host.stolen_ns = Some(per_cpu(last.stolen.saturating_sub(first.stolen)));
            host.others_ns = watched
                .or(local_members)
                .map(|members| per_cpu(beside_generator.saturating_sub(members)));
        }
    }
}

impl Process {
    fn new(pid: u32) -> Process {
        let mut process = Process {
            pid,
            name: name_of(pid).unwrap_or_else(|| "server".into()),
            ..Process::default()
        };
        process.begin();
        process
    }

    fn begin(&mut self) {
        self.rss_bytes = 0;
        self.look();
        self.begin = self.last;
    }

    fn look(&mut self) {
        match CpuCost::of_process(self.pid) {
            Ok(cpu) => self.last = cpu,
            Err(_) => self.gone = true,
        }
        self.rss_bytes = self.rss_bytes.max(rss_bytes(self.pid));
    }
}

/// Returns the file name of the program.
fn name_of(pid: u32) -> Option<String> {
    let words = procfs::process::Process::new(pid.cast_signed())
        .ok()?
        .cmdline()
        .ok()?;
    Some(Path::new(words.first()?).file_name()?.display().to_string())
}

/// Returns the resident memory of a process; zero if it has ended.
pub(crate) fn rss_bytes(pid: u32) -> u64 {
    let status = procfs::process::Process::new(pid.cast_signed()).and_then(|it| it.status());
    status.ok().and_then(|it| it.vmrss).unwrap_or(0) * 1024
}

/// Returns the number of CPUs of the machine, including those that this process may not use.
pub(crate) fn machine_cpus() -> usize {
    KernelStats::current().map_or(1, |stats| stats.cpu_time.len().max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: neither generator, members nor stolen time count as other processes. Unknown members give no figure.
    #[test]
    fn time_of_others() {
        let each = |ns: u64| Duration::from_nanos(ns * machine_cpus() as u64);
        for (members, others_ns) in [(Some(each(5)), Some(3)), (None, None)] {
            let mut watched = Watched::new(&[]).expect("no process");
            watched.generator.last.user += each(1);
            watched.machine = [(1, 1), (10, 3)].map(|(busy, stolen)| {
                Some(MachineTime {
                    busy: each(busy),
                    stolen: each(stolen),
                })
            });
            let mut result = RunResult::begin("");
            (result.duration, result.host) = (MACHINE_TIME_MIN, Some(Default::default()));
            watched.finish(&mut result, members);
            assert_eq!(
                result.host.map(|host| (host.stolen_ns, host.others_ns)),
                Some((Some(2), others_ns))
            );
        }
    }

    /// Goal: a living process has a name, memory and rising time; one that is not there is refused at once.
    #[test]
    fn watches() {
        let mut watched = Watched::new(&[std::process::id()]).expect("this process");
        watched.begin();
        watched.look();
        let mut result = RunResult::begin("");
        watched.finish(&mut result, None);
        let costs = &result.servers;
        assert!(costs[0].rss_bytes > 1024 && costs[0].name.starts_with("kontiki_load"));
        assert!(result.partial.is_none());
        assert!(Watched::new(&[u32::MAX / 2]).is_err());
    }
}
