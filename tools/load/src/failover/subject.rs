//! Cluster of the trials: members that this program starts, or a running cluster.

use rustix::process::Signal;

use super::probe::Probed;
use super::running::{Guard, Running};
use super::{Fault, PREFIX};
use crate::cluster::{Cluster, ClusterOptions, ClusterStatus, Settings};
use crate::flags::Failure;

/// Origin of a cluster for each pair of settings.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Local(&'a ClusterOptions),
    Running(&'a Running<'a>),
}

pub(super) enum Subject<'a> {
    Local(Cluster),
    /// With the guard of the current fault.
    Running(&'a Running<'a>, Option<Guard>),
}

impl<'a> Source<'a> {
    /// Returns a cluster with these settings. The inner error is the reason why a running cluster rejects them.
    pub(super) fn open(
        self,
        settings: Option<Settings>,
    ) -> Result<Result<Subject<'a>, String>, Failure> {
        match self {
            Source::Local(options) => Ok(Ok(Subject::Local(Cluster::start(&ClusterOptions {
                settings,
                ..options.clone()
            })?))),
            Source::Running(running) => {
                let accepted = settings.map_or(Ok(Ok(())), |both| running.set_timeouts(both))?;
                Ok(accepted.map(|()| Subject::Running(running, None)))
            }
        }
    }
}

impl Subject<'_> {
    /// Returns the processes, for `--history` and `--upgrade-to`.
    pub(super) fn local(&mut self) -> Result<&mut Cluster, Failure> {
        match self {
            Subject::Local(cluster) => Ok(cluster),
            Subject::Running(..) => {
                Err("--history and --upgrade-to need a cluster of their own".into())
            }
        }
    }

    pub(super) fn members(&self) -> Vec<Probed> {
        match self {
            Subject::Local(cluster) => cluster
                .members
                .options
                .iter()
                .map(|member| Probed::plain(&member.name, member.client_address()))
                .collect(),
            Subject::Running(running, _) => running.members(),
        }
    }

    /// Returns a prefix without keys.
    pub(super) fn new_prefix(&self) -> String {
        let own = |it: &Running<'_>| format!("{}{:08x}/", it.prefix(), fastrand::u32(..));
        self.running().map_or(PREFIX.to_owned(), own)
    }

    pub(super) fn wait_agreed(&self) -> Result<ClusterStatus, Failure> {
        match self {
            Subject::Local(cluster) => cluster.wait_agreed(),
            Subject::Running(running, _) => running.wait_agreed(),
        }
    }

    /// Returns the cluster, unless this program has started it.
    pub(super) fn running(&self) -> Option<&Running<'_>> {
        match self {
            Subject::Local(_) => None,
            Subject::Running(running, _) => Some(running),
        }
    }

    pub(super) fn log_in(&self) -> Result<(), Failure> {
        self.running().map_or(Ok(()), Running::log_in)
    }

    /// Fails if another operator has changed the timeouts.
    pub(super) fn check_policy(&self) -> Result<(), Failure> {
        self.running().map_or(Ok(()), Running::check_policy)
    }

    /// Does the slow part of a fault, such as the login by ssh.
    pub(super) fn prepare_fault(&mut self, member: usize, fault: Fault) -> Result<(), Failure> {
        if let Subject::Running(running, guard) = self {
            *guard = Some(running.prepare_fault(member, fault)?);
        }
        Ok(())
    }

    pub(super) fn fail(&mut self, member: usize, fault: Fault) -> Result<(), Failure> {
        let cluster = match self {
            Subject::Local(cluster) => cluster,
            Subject::Running(_, guard) => {
                return guard.as_mut().expect("the fault is prepared").begin();
            }
        };
        match fault {
            Fault::Kill => cluster.server(member)?.signal(Signal::KILL),
            Fault::Stop => cluster.server(member)?.signal(Signal::STOP),
            Fault::Terminate => cluster.server(member)?.signal(Signal::TERM),
            Fault::Isolate => cluster.isolate(member)?,
            Fault::Command => return Err("--fault-command needs a running cluster".into()),
        }
        Ok(())
    }

    pub(super) fn heal(&mut self, member: usize) -> Result<(), Failure> {
        match self {
            Subject::Local(cluster) => cluster.heal(member),
            Subject::Running(_, guard) => guard.take().map_or(Ok(()), Guard::end),
        }
    }
}
