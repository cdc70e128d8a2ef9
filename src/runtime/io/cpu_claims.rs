//! Claims on physical cores, which keep the shards of different members on one host apart.
//!
//! A claim is the name of an abstract Unix socket that never listens, so it ends with its process. Members in different
//! network namespaces, such as pods, do not see each other's claims. They only begin their search at different CPUs.

use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, socket_with};

use super::topology::Cpu;

/// Claims on one CPU that count. Further members share CPUs by chance.
const CLAIMS_PER_CPU_MAX: usize = 16;

/// Claims of this process. Dropping it gives them up.
#[derive(Debug)]
pub struct CpuClaims {
    /// First part of the sockets' names.
    scope: String,
    sockets: Vec<OwnedFd>,
}

impl CpuClaims {
    pub(super) fn new(scope: &str) -> CpuClaims {
        CpuClaims {
            scope: scope.to_owned(),
            sockets: Vec::new(),
        }
    }

    /// Claims the first of the CPUs whose physical cores have the fewest claims. Returns its index, or 0 if all claims fail.
    pub(super) fn take(&mut self, cpus: &[Cpu]) -> usize {
        let with_rank = |rank| {
            cpus.iter()
                .position(|cpu| self.claim(cpu.physical, rank).is_ok())
        };
        (0..CLAIMS_PER_CPU_MAX).find_map(with_rank).unwrap_or(0)
    }

    fn claim(&mut self, cpu: usize, rank: usize) -> rustix::io::Result<()> {
        let socket = socket_with(
            AddressFamily::UNIX,
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )?;
        let name = format!("{}/cpu-{cpu}/{rank}", self.scope);
        bind(
            &socket,
            &SocketAddrUnix::new_abstract_name(name.as_bytes())?,
        )?;
        self.sockets.push(socket);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: members share a physical core only when none is free, even through different hardware threads.
    #[test]
    fn members_take_different_cores() {
        let scope = format!("kontiki-test-{}", std::process::id());
        let check = |numbers: [usize; 2], expected| {
            let cpus = numbers.map(|number| Cpu {
                number,
                physical: number % 4,
                ..Cpu::default()
            });
            let mut claims = CpuClaims::new(&scope);
            assert_eq!(numbers[claims.take(&cpus)], expected);
            claims
        };
        let _held = [
            check([1, 2], 1),
            check([5, 6], 6),
            check([1, 2], 1),
            check([1, 2], 2),
            check([1, 3], 3),
        ];
    }
}
