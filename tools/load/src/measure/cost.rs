//! CPU time and memory of the servers and of the generator.

use std::fs;
use std::io;
use std::path::Path;

use kontiki_harness::cpu::CpuTime;

use crate::result::machine::{field, kibibytes};
use crate::result::{CpuCost, RunResult, ServerCost};

/// Watched servers and this process. An ended server keeps its last values.
#[derive(Debug)]
pub(crate) struct Watched {
    servers: Vec<Process>,
    generator: Process,
}

#[derive(Debug, Default)]
struct Process {
    pid: u32,
    name: String,
    begin: CpuTime,
    last: CpuTime,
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
        Ok(Watched { servers, generator })
    }

    /// Begins the measured part.
    pub(crate) fn begin(&mut self) {
        for process in self.servers.iter_mut().chain([&mut self.generator]) {
            process.begin();
        }
    }

    /// Reads the current values. Called about once a second, to find the highest memory.
    pub(crate) fn look(&mut self) {
        self.servers.iter_mut().for_each(Process::look);
        self.generator.look();
    }

    /// Adds the costs of the measured part to a result, which is partial if a server has exited.
    pub(crate) fn finish(self, result: &mut RunResult) {
        result.generator = self.generator.used();
        for server in self.servers {
            if server.gone {
                result.end_early(format!(
                    "the server with process id {} has exited",
                    server.pid
                ));
            }
            result.servers.push(ServerCost {
                pid: server.pid,
                cpu: server.used(),
                rss_bytes: server.rss_bytes,
                name: server.name,
            });
        }
    }
}

impl Process {
    fn new(pid: u32) -> Process {
        let mut process = Process {
            pid,
            name: name_of(pid),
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
        match CpuTime::of_process(self.pid) {
            Ok(cpu) => self.last = cpu,
            Err(_) => self.gone = true,
        }
        self.rss_bytes = self.rss_bytes.max(rss_bytes(self.pid));
    }

    fn used(&self) -> CpuCost {
        CpuCost {
            user: self.last.user.saturating_sub(self.begin.user),
            system: self.last.system.saturating_sub(self.begin.system),
        }
    }
}

/// Returns the file name of the program.
fn name_of(pid: u32) -> String {
    let program = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let program = program.split(|byte| *byte == 0).next().unwrap_or_default();
    let program = String::from_utf8_lossy(program).into_owned();
    let name = Path::new(&program)
        .file_name()
        .map(|name| name.to_string_lossy().into_owned());
    name.unwrap_or_else(|| "server".into())
}

/// Returns the resident memory of a process; zero if it has ended.
pub(crate) fn rss_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    kibibytes(&field(&status, "VmRSS"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a living process has a name, memory and rising time; one that is not there is refused at once.
    #[test]
    fn watches() {
        let mut watched = Watched::new(&[std::process::id()]).expect("this process");
        watched.begin();
        watched.look();
        let mut result = RunResult::begin("");
        watched.finish(&mut result);
        let costs = &result.servers;
        assert!(costs[0].rss_bytes > 1024 && costs[0].name.starts_with("kontiki_load"));
        assert!(result.partial.is_none());
        assert!(Watched::new(&[u32::MAX / 2]).is_err());
    }
}
