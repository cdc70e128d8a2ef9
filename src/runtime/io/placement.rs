//! Choice of the CPUs, and one pinned executor on each.
//!
//! Owns the start of the cores and of the watchdog. CPUs are chosen from the affinity mask (containers, taskset).

use std::error::Error;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use kontiki_engine::base::CoreId;
use kontiki_engine::base::checksum::crc32c;

use super::backend::Backend;
use super::background::cpu_count;
use super::cpu_claims::CpuClaims;
use super::cpu_order::{self, Demand};
use super::executor::{Queue, spawn_local};
use super::fatal::fatal;
use super::scheduler::{Executor, Settings};
use super::stats::CoreStats;
use super::topology::{self, Cpu};
use super::watchdog::Watchdog;

/// CPUs that the operator requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoreRequest {
    /// One hardware thread of every physical core that this process may use.
    All,
    /// Number of CPUs: physical cores first, then their second threads.
    Count(usize),
    /// CPUs by the kernel's numbers.
    List(Vec<usize>),
}

/// Error in the requested CPUs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// The CPU is not in the affinity mask of this process, or not in this machine.
    #[error(
        "CPU {cpu} cannot be used: this process is allowed CPUs {}",
        list(allowed)
    )]
    NotAllowed {
        /// The requested CPU.
        cpu: usize,
        /// Allowed CPUs.
        allowed: Vec<usize>,
    },
    /// The CPU is named twice.
    #[error("CPU {cpu} is listed twice")]
    Twice {
        /// The CPU.
        cpu: usize,
    },
    /// The request is larger than the number of allowed CPUs.
    #[error(
        "{asked} cores are requested, but this process is allowed CPUs {}",
        list(allowed)
    )]
    TooMany {
        /// Requested number.
        asked: usize,
        /// Allowed CPUs.
        allowed: Vec<usize>,
    },
    /// The request is zero or an empty list.
    #[error("at least one core is needed")]
    NoCore,
    /// The affinity mask cannot be read.
    #[error("cannot read this process's CPU affinity mask")]
    Unreadable,
}

fn list(cpus: &[usize]) -> String {
    let cpus: Vec<String> = cpus.iter().map(usize::to_string).collect();
    cpus.join(",")
}

/// CPUs of a member.
#[derive(Debug)]
pub struct MemberCpus {
    /// CPUs of the cores, by core id. Those of the shards come first.
    pub cores: Vec<usize>,
    /// CPUs of the background threads.
    pub background: Vec<usize>,
    /// Keeps the shards of other members away until it is dropped.
    pub claims: CpuClaims,
}

/// Chooses CPUs that this process may use, node by node.
///
/// # Errors
/// [`PlacementError`] with the allowed CPUs.
pub fn choose(request: &CoreRequest) -> Result<Vec<usize>, PlacementError> {
    let (cpus, core_count) = candidates(request, &allowed_cpus()?)?;
    let demand = Demand {
        core_count,
        shard_count: 1,
        seed: None,
    };
    Ok(numbers(&cpu_order::order(&cpus, demand, |_| 0)))
}

/// Chooses the CPUs of a member. Unless the request is a list, the shards avoid the physical cores of other members on
/// this host. `name` must differ between members.
///
/// # Errors
/// As for [`choose`].
pub fn choose_for_member(
    request: &CoreRequest,
    shard_count: usize,
    name: &str,
) -> Result<MemberCpus, PlacementError> {
    let allowed = allowed_cpus()?;
    let (cpus, mut core_count) = candidates(request, &allowed)?;
    if *request == CoreRequest::All {
        core_count = within_quota(core_count);
    }
    let is_list = matches!(request, CoreRequest::List(_));
    let demand = Demand {
        core_count,
        shard_count,
        seed: (!is_list).then(|| crc32c(name.as_bytes()) as usize),
    };
    let mut claims = CpuClaims::new("kontiki");
    let cores = cpu_order::order(&cpus, demand, |best| {
        claims.take(if is_list { &best[..1] } else { best })
    });
    let shards = &cores[..shard_count.min(core_count)];
    Ok(MemberCpus {
        background: numbers(&cpu_order::background(&allowed, shards)),
        cores: numbers(&cores),
        claims,
    })
}

/// Returns the number of cores of a member with [`CoreRequest::All`].
pub fn available_count() -> usize {
    within_quota(choose(&CoreRequest::All).map_or(1, |cpus| cpus.len()))
}

/// More busy cores than a container's quota allows are all paused together, the shard's too.
fn within_quota(count: usize) -> usize {
    count.min(cpu_count())
}

fn allowed_cpus() -> Result<Vec<Cpu>, PlacementError> {
    let mask = core_affinity::get_core_ids().ok_or(PlacementError::Unreadable)?;
    let mut numbers: Vec<usize> = mask.iter().map(|core| core.id).collect();
    numbers.sort_unstable();
    Ok(topology::read(Path::new("/"), &numbers))
}

fn numbers(cpus: &[Cpu]) -> Vec<usize> {
    cpus.iter().map(|cpu| cpu.number).collect()
}

/// Returns the CPUs to choose from, and the number to choose.
fn candidates(request: &CoreRequest, cpus: &[Cpu]) -> Result<(Vec<Cpu>, usize), PlacementError> {
    let (mut cpus, allowed) = (cpus.to_vec(), numbers(cpus));
    let asked = match request {
        CoreRequest::All => topology::cores_by_node(&cpus).values().sum(),
        CoreRequest::Count(count) => *count,
        CoreRequest::List(listed) => {
            for (position, &cpu) in listed.iter().enumerate() {
                if !allowed.contains(&cpu) {
                    return Err(PlacementError::NotAllowed { cpu, allowed });
                }
                if listed[..position].contains(&cpu) {
                    return Err(PlacementError::Twice { cpu });
                }
            }
            cpus.retain(|cpu| listed.contains(&cpu.number));
            listed.len()
        }
    };
    match asked {
        0 => Err(PlacementError::NoCore),
        _ if asked > allowed.len() => Err(PlacementError::TooMany { asked, allowed }),
        _ => Ok((cpus, asked)),
    }
}

/// Argument of a core's work.
#[derive(Clone, Debug)]
pub struct Core {
    /// Id, counted from zero in the order of the chosen CPUs.
    pub id: CoreId,
    /// Kernel's number of the CPU.
    pub cpu: usize,
    /// Counters of the core.
    pub stats: Arc<CoreStats>,
}

/// Reports once whether a core has started. Dropping it unused is a failure.
#[derive(Debug)]
pub struct Ready(mpsc::SyncSender<Result<(), Failure>>);

type Failure = Box<dyn Error + Send + Sync>;

impl Ready {
    /// Reports that the core has started.
    pub fn succeed(self) {
        // The starter may have given up because of another core.
        let _ = self.0.send(Ok(()));
    }

    /// Reports that the core cannot start. Its work should end then.
    pub fn fail(self, cause: impl Into<Failure>) {
        let _ = self.0.send(Err(cause.into()));
    }
}

/// A core did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The executor could not be built.
    #[error("core {core} (CPU {cpu}): cannot start an executor: {cause}")]
    Executor {
        /// The core.
        core: CoreId,
        /// CPU of the core.
        cpu: usize,
        /// The kernel's error.
        cause: std::io::Error,
    },
    /// The work of the core reported a failure.
    #[error("{source}")]
    Work {
        /// The core.
        core: CoreId,
        /// The reported failure.
        source: Failure,
    },
    /// The work of the core ended without a report.
    #[error("core {core} ended before it was ready")]
    Ended {
        /// The core.
        core: CoreId,
    },
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// Running cores.
#[derive(Debug)]
pub struct Cores {
    handles: Vec<(CoreId, JoinHandle<std::io::Result<()>>)>,
    watchdog: Watchdog,
}

/// Starts one pinned executor for each CPU in `places`, with its counters and the input of its work, and waits until every core has
/// reported.
///
/// # Errors
/// The first failure. Cores that have started keep running, so the caller must end the process.
pub fn start<I, W, F>(places: Vec<(usize, Arc<CoreStats>, I)>, work: W) -> Result<Cores, StartError>
where
    I: Send + 'static,
    W: Fn(Core, I, Ready) -> F + Clone + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    let mut starting = Vec::with_capacity(places.len());
    for (id, (cpu, stats, input)) in (0..).map(CoreId).zip(places) {
        let core = Core {
            id,
            cpu,
            stats: Arc::clone(&stats),
        };
        let (report, reported) = mpsc::sync_channel(1);
        let work = work.clone();
        let settings = Settings {
            backend: Backend::current(),
            stats: Arc::clone(&stats),
        };
        let thread = std::thread::Builder::new().name(format!("core-{id}"));
        let handle = thread.spawn(move || {
            if !core_affinity::set_for_current(core_affinity::CoreId { id: cpu }) {
                tracing::warn!(cpu, "cannot pin a core to its CPU; it runs on any");
            }
            let stats = Arc::clone(&core.stats);
            stats.set_thread(rustix::thread::gettid());
            Executor::start(settings)?.run(async move {
                spawn_local(Queue::Shard, work(core, input, Ready(report))).await;
            });
            stats.end();
            Ok(())
        })?;
        starting.push((id, cpu, stats, handle, reported));
    }
    let mut handles = Vec::with_capacity(starting.len());
    let mut all_stats = Vec::with_capacity(starting.len());
    for (core, cpu, stats, handle, reported) in starting {
        match reported.recv() {
            Ok(Ok(())) => {}
            Ok(Err(source)) => return Err(StartError::Work { core, source }),
            Err(mpsc::RecvError) => {
                return Err(match handle.join() {
                    Ok(Err(cause)) => StartError::Executor { core, cpu, cause },
                    Ok(Ok(())) | Err(_) => StartError::Ended { core },
                });
            }
        }
        handles.push((core, handle));
        all_stats.push(stats);
    }
    let watchdog = Watchdog::start(all_stats)?;
    Ok(Cores { handles, watchdog })
}

impl Cores {
    /// Waits until the work of every core has ended.
    pub fn join(self) {
        for (core, handle) in self.handles {
            if handle.join().is_err() {
                fatal(format_args!("core {core} has panicked"));
            }
        }
        self.watchdog.stop();
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::limits::CORE_FROZEN;

    /// Goal: every request selects its CPUs, or is refused with the allowed ones.
    #[test]
    fn picks() {
        let check = |request: CoreRequest, expected: Result<(&[usize], usize), &str>| {
            // CPUs 2 and 6 share a core, as do 3 and 7; 4 is alone.
            let allowed = [2, 3, 4, 6, 7].map(|number| Cpu {
                number,
                physical: number % 4,
                ..Cpu::default()
            });
            match (candidates(&request, &allowed), expected) {
                (Ok((cpus, count)), Ok(expected)) => {
                    assert_eq!((&*numbers(&cpus), count), expected)
                }
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
                (picked, expected) => panic!("{request:?}: {picked:?}, expected {expected:?}"),
            }
        };
        check(CoreRequest::All, Ok((&[2, 3, 4, 6, 7], 3)));
        check(CoreRequest::Count(4), Ok((&[2, 3, 4, 6, 7], 4)));
        check(
            CoreRequest::Count(6),
            Err("6 cores are requested, but this process is allowed CPUs 2,3,4,6,7"),
        );
        check(CoreRequest::Count(0), Err("at least one"));
        check(CoreRequest::List(vec![7, 2]), Ok((&[2, 7], 2)));
        check(CoreRequest::List(vec![0]), Err("CPU 0 cannot be used"));
        check(CoreRequest::List(vec![2, 2]), Err("CPU 2 is listed twice"));
        check(CoreRequest::List(vec![]), Err("at least one"));
    }

    /// Goal: each core runs its work with its input, on its CPU, and ends. A failure is reported unchanged.
    #[test]
    fn cores_start_and_report() {
        let cpu = choose(&CoreRequest::Count(1)).expect("one core")[0];
        let cores = start(
            vec![(cpu, Arc::default(), 5), (cpu, Arc::default(), 6)],
            |core, input, ready| async move {
                assert_eq!(core.id.0 + 5, input);
                ready.succeed();
                assert_eq!(choose(&CoreRequest::All), Ok(vec![core.cpu]));
            },
        )
        .expect("both come up");
        cores.join();

        let failed = start(vec![(cpu, Arc::default(), ())], |_, (), ready| async move {
            ready.fail("the disk is on fire");
        });
        assert_eq!(
            failed.expect_err("it failed").to_string(),
            "the disk is on fire"
        );
        let silent = start(vec![(cpu, Arc::default(), ())], |_, (), ready| async move {
            drop(ready)
        });
        assert!(matches!(silent, Err(StartError::Ended { .. })));
    }

    /// Goal: a core that blocks is counted as frozen.
    #[test]
    fn frozen_core_is_counted() {
        let cpu = choose(&CoreRequest::Count(1)).expect("one core")[0];
        let work = |core: Core, (), ready: Ready| async move {
            ready.succeed();
            kontiki_host::clock::pause(CORE_FROZEN);
            crate::io::executor::yield_to_io().await;
            assert!(core.stats.read().freezes >= 1);
            assert!(core.stats.take_freeze() >= Some(CORE_FROZEN));
        };
        start(vec![(cpu, Arc::default(), ())], work)
            .expect("it comes up")
            .join();
    }
}
