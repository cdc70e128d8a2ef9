//! Claims on CPUs, which keep the shards of different members on one host apart.
//!
//! A claim is the name of an abstract Unix socket that never listens, so it ends with its process. Members in different
//! network namespaces, such as pods, do not see each other's claims. They only begin their search at different CPUs.

use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, socket_with};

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
    /// Claims `count` of `cpus`, those with the fewest claims, and moves them to the front. `seed` breaks ties.
    #[must_use]
    pub fn take(cpus: &mut [usize], count: usize, seed: usize) -> CpuClaims {
        CpuClaims::take_in("kontiki", cpus, count, seed)
    }

    fn take_in(scope: &str, cpus: &mut [usize], count: usize, seed: usize) -> CpuClaims {
        // CPU 0 usually has the most interrupts. Of two CPUs, both are needed.
        let avoided = usize::from(cpus.len() > 2 && cpus[0] == 0);
        cpus.rotate_left(avoided);
        let preferred = cpus.len() - avoided;
        cpus[..preferred].rotate_left(seed % preferred);
        let mut claims = CpuClaims {
            scope: scope.to_owned(),
            sockets: Vec::new(),
        };
        for rank in 0..CLAIMS_PER_CPU_MAX {
            for place in claims.sockets.len()..cpus.len() {
                let taken = claims.sockets.len();
                if taken < count && claims.claim(cpus[place], rank).is_ok() {
                    cpus[taken..=place].rotate_right(1);
                }
            }
        }
        claims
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

    /// Goal: members take free CPUs, CPU 0 last, and share a CPU only when none is free. No CPU is lost from the list.
    #[test]
    fn members_take_different_cpus() {
        let scope = format!("kontiki-test-{}", std::process::id());
        let check = |count, seed, expected| {
            let mut cpus = [0, 1, 2, 3];
            let claims = CpuClaims::take_in(&scope, &mut cpus, count, seed);
            assert_eq!(cpus, expected);
            claims
        };
        let _held = [
            check(1, 1, [2, 3, 1, 0]),
            check(2, 0, [1, 3, 2, 0]),
            check(2, 0, [0, 1, 2, 3]),
            check(1, 0, [2, 1, 3, 0]),
            check(9, 0, [3, 0, 1, 2]),
        ];
    }
}
