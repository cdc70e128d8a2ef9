//! The steps from the state of the hosts to that of the inventory. No I/O.
//!
//! The order keeps the majority as large as possible: repair members, remove dead members, add new members, remove
//! retired members that still serve, and then restart one member at a time.

use Step::{
    Activate, Add, AwaitAll, AwaitMember, Bootstrap, Certify, Check, CheckLayout, DeleteData,
    Install, Package, Preflight, Promote, Remove, Renew, SetAside, Stage, Start, Stop, Uninstall,
    Update,
};
use kontiki_client::ClientError;
use kontiki_etcd::api::pb::etcdserverpb::Member;
use kontiki_host::absence::Absence;

use super::Arguments;
use super::cluster::member_at;
use super::error::Error;
use super::inventory::Host;

/// State of a host. If ssh cannot reach it, nothing else is known.
#[derive(Clone, Copy, Default)]
pub(super) struct Facts {
    pub(super) is_unreachable: bool,
    pub(super) is_installed: bool,
    /// Whether the member was last started with the package and the files of the inventory.
    pub(super) is_current: bool,
    /// Whether the host needs another server certificate, which takes no restart. `is_current` ignores it.
    pub(super) needs_renewal: bool,
    /// Whether an update was interrupted, so that the host still keeps its previous files.
    pub(super) is_updating: bool,
    /// Whether the host knows its cluster and waits for its first start.
    pub(super) is_prepared: bool,
    /// Whether a member has run here, even if its data is gone.
    pub(super) has_started: bool,
    pub(super) has_data: bool,
    /// Whether the host has a data directory, but not its log disk. `has_data` is then false.
    pub(super) lacks_log: bool,
    /// Set if the member runs without its data or log on disk, so that it cannot start again.
    pub(super) absence: Option<Absence>,
    /// Whether a recovery gives up this data: `--rejoin` names the host, and it has another cluster or no log.
    pub(super) is_abandoned: bool,
    pub(super) is_running: bool,
    /// Whether the member completes a linearizable read.
    pub(super) serves: bool,
    pub(super) leads: bool,
    pub(super) staged: Option<Staged>,
    /// Whether the data in use comes from an interrupted run of this command.
    pub(super) is_restored: bool,
}

/// Data of a new cluster that lies beside the data directory.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Staged {
    ByThisCommand,
    ByAnother,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Check,
    CheckLayout,
    Update,
    Package,
    Install,
    Certify,
    Renew,
    Preflight,
    Bootstrap,
    Add,
    Start,
    Promote,
    AwaitMember,
    AwaitAll,
    Remove,
    Stop,
    Stage,
    Activate,
    SetAside,
    Uninstall,
    DeleteData,
}

impl Step {
    pub(super) fn description(self) -> &'static str {
        match self {
            Check => "check the settings",
            CheckLayout => "check the addresses, ports and log disk",
            Update => "update and restart; roll back unless a write commits",
            Package => "install the package",
            Install => "install package, certificates and settings",
            Certify => "replace the CAs and certificates",
            Renew => "replace the server certificate, without a restart",
            Preflight => "check the host",
            Bootstrap => "prepare a new cluster",
            Add => "add to the cluster as a learner",
            Start => "start or restart",
            Promote => "promote once in sync",
            AwaitMember => "wait until it serves",
            AwaitAll => "check that all members serve",
            Remove => "remove from the cluster",
            Stop => "stop",
            Stage => "make and check the data of a new cluster, beside the old data",
            Activate => "stop, set the old data aside, and use the new data",
            SetAside => "stop, and set the data aside",
            Uninstall => "stop and uninstall",
            DeleteData => "DELETE THE DATA",
        }
    }
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    pub(super) steps: Vec<(&'a Host, Step)>,
    /// Whether these steps only bring a majority back, so that a second plan must follow.
    pub(super) is_partial: bool,
    /// Fault that no step repairs. It ends the run after the steps.
    pub(super) fault: Option<Error>,
}

type Survey<'a> = [(&'a Host, Facts)];

impl<'a> Plan<'a> {
    /// Calls `members` only if a cluster exists and is to stay. `is_founded` is the mark of [`super::founding`].
    pub(super) fn new(
        hosts: &Survey<'a>,
        is_founded: bool,
        members: impl FnOnce() -> Result<Vec<Member>, ClientError>,
        arguments: &Arguments,
    ) -> Result<Plan<'a>, Error> {
        let mut plan = Plan::default();
        if arguments.remove {
            for &(host, facts) in hosts {
                plan.clear(host, facts, arguments);
            }
        } else if let Some((host, _)) = staged(hosts) {
            return Err(Error::Unfinished(host.name.clone()));
        } else if hosts
            .iter()
            .all(|(_, facts)| !facts.has_data && !facts.is_running)
        {
            plan.bootstrap(hosts, is_founded)?;
        } else if !plan.renew(hosts) {
            match members() {
                Ok(members) => plan.change(hosts, &members, arguments)?,
                Err(error) => plan.revive(hosts, error, arguments)?,
            }
        }
        Ok(plan)
    }

    /// Plans a new cluster from a backup. Has no steps if an interrupted run has already made that cluster.
    /// If a host has the backup, `source` is its name.
    pub(super) fn restore(hosts: &Survey<'a>, source: Option<&str>) -> Result<Plan<'a>, Error> {
        let can_stage = |host: &Host| source.is_none_or(|name| name == host.name);
        let mut plan = Plan::default();
        let mut members = hosts.iter().filter(|(host, _)| !host.retired);
        if staged(hosts).is_some() || !members.clone().any(|(_, facts)| facts.is_restored) {
            let (first, _) = staged(hosts)
                .or(members.find(|(host, _)| can_stage(host)))
                .expect("an inventory has a member");
            if !can_stage(first) {
                return Err(Error::Unfinished(first.name.clone()));
            }
            plan.check_all(hosts, Package);
            plan.push(first, &[Stage, Install]);
            plan.replace_cluster(hosts, first);
        }
        Ok(plan)
    }

    /// Plans a new cluster from the data of a survivor. Has no steps if a majority serves.
    pub(super) fn recover(
        hosts: &Survey<'a>,
        name: &str,
        has_majority: bool,
    ) -> Result<Plan<'a>, Error> {
        let mut plan = Plan::default();
        if has_majority || hosts.iter().any(|(_, facts)| facts.serves) {
            return Ok(plan);
        }
        if let Some((host, facts)) = staged(hosts)
            && (host.name != name || facts.staged == Some(Staged::ByAnother))
        {
            return Err(Error::Unfinished(host.name.clone()));
        }
        let mut survivors = hosts.to_vec();
        survivors.retain(|(host, facts)| !host.retired && facts.has_data && !facts.is_abandoned);
        // A retired host and its replacement count as one member.
        let retired = hosts.iter().filter(|(host, _)| host.retired);
        let new = hosts
            .iter()
            .filter(|(host, facts)| !host.retired && !facts.has_data && !facts.has_started);
        if 2 * survivors.len() > hosts.len() - retired.count().min(new.count()) {
            return Err(Error::MajorityHasData);
        }
        let survivor = survivors.iter().find(|(host, _)| host.name == name);
        let (first, facts) = survivor
            .or(staged(hosts))
            .ok_or_else(|| Error::NoLog(name.into()))?;
        if facts.has_data {
            check_logs(hosts)?;
            plan.check_all(hosts, Install);
            plan.together(&survivors, &[Stop]);
            plan.push(first, &[Stage]);
        }
        plan.replace_cluster(hosts, first);
        Ok(plan)
    }

    /// Returns whether the plan must end after the renewals: a member may seem to be down only for its old certificate.
    fn renew(&mut self, hosts: &Survey<'a>) -> bool {
        for &(host, facts) in hosts.iter().filter(|(_, facts)| facts.needs_renewal) {
            self.push(host, &[Renew]);
            self.is_partial |= facts.is_running && !facts.serves;
        }
        self.is_partial
    }

    /// Checks each member of a new cluster, while the old cluster still has its data. The checks need the package.
    fn check_all(&mut self, hosts: &Survey<'a>, install: Step) {
        for (host, _) in hosts.iter().filter(|(host, _)| !host.retired) {
            self.push(host, &[install, Check, Preflight]);
        }
    }

    /// Stops all old members before the new cluster starts, so that clients never reach both.
    fn replace_cluster(&mut self, hosts: &Survey<'a>, first: &'a Host) {
        for (host, facts) in hosts {
            if host.name != first.name
                && (facts.is_installed || facts.has_data || facts.has_started)
            {
                self.push(host, &[SetAside]);
            }
        }
        self.push(first, &[Activate, Start, AwaitMember]);
        self.is_partial = true;
    }

    fn bootstrap(&mut self, hosts: &Survey<'a>, is_founded: bool) -> Result<(), Error> {
        // The mark precedes the first start, which may have failed.
        let awaits_first_start = hosts.iter().all(|(_, facts)| facts.is_prepared);
        if (is_founded && !awaits_first_start)
            || hosts
                .iter()
                .any(|(host, facts)| host.retired || facts.has_started)
        {
            return Err(Error::AllDataLost);
        }
        // A host that cannot be reached may have data.
        if hosts.iter().all(|(_, facts)| !facts.is_unreachable) {
            self.together(hosts, &[Install, Preflight, Bootstrap, Start, AwaitMember]);
        }
        Ok(())
    }

    /// Starts the stopped members. Running members stay untouched: perhaps only this machine cannot reach them.
    fn revive(
        &mut self,
        hosts: &Survey<'a>,
        error: ClientError,
        arguments: &Arguments,
    ) -> Result<(), Error> {
        let mut stopped = hosts.to_vec();
        stopped.retain(|(host, _)| !host.retired && !is_named(host, arguments));
        stopped.retain(|(_, facts)| !facts.is_running && (facts.has_data || facts.is_prepared));
        if stopped.is_empty() {
            // The advice for a lost majority would stop a member that may hold the last copy.
            for &(host, facts) in hosts.iter().filter(|(host, _)| !host.retired) {
                check_files(host, facts)?;
            }
            return Err(Error::NoMajority(error));
        }
        self.together(&stopped, &[Install, Start, AwaitMember]);
        self.is_partial = true;
        Ok(())
    }

    fn change(
        &mut self,
        hosts: &Survey<'a>,
        members: &[Member],
        arguments: &Arguments,
    ) -> Result<(), Error> {
        check_listed(hosts, members)?;
        let needs = |host, facts| Change::needed(host, facts, member_at(members, host), arguments);
        // The advice must name all such hosts, since each of them stops the plan.
        let rejoining: Vec<&str> = hosts
            .iter()
            .filter(|&&(host, facts)| is_named(host, arguments) || needs(host, facts).is_none())
            .map(|(host, _)| host.name.as_str())
            .collect();
        let mut changes = Vec::new();
        for &(host, facts) in hosts {
            let needed = needs(host, facts).ok_or_else(|| match member_at(members, host) {
                None => Error::DataStale(host.name.clone(), rejoining.join(",")),
                Some(_) => Error::DataLost(host.name.clone(), rejoining.join(",")),
            })?;
            changes.extend(needed.iter().map(|&change| (change, host, facts)));
        }
        // A running member that has failed a probe may still be needed for the majority, so stopped members come first.
        // With the leader last, leadership moves only once.
        changes.sort_by_key(|&(change, _, facts)| (change, facts.is_running, facts.leads));
        // A member without its files would not return. Until it is replaced, the others must keep running too.
        let stays = |(host, facts): &&(&Host, Facts)| {
            !host.retired && (facts.serves || !is_named(host, arguments))
        };
        self.fault = hosts
            .iter()
            .filter(stays)
            .find_map(|&(host, facts)| check_files(host, facts).err());
        if self.fault.is_some() {
            changes.retain(|(change, _, facts)| match change {
                Change::Repair | Change::ResumeJoin => facts.absence.is_none(),
                change => *change != Change::Restart,
            });
        }
        if let Some(fault) = self.fault.take_if(|_| changes.is_empty()) {
            return Err(fault);
        }
        for &(change, host, facts) in &changes {
            if change == Change::Restart && !facts.is_current {
                self.push(host, &[Check]);
            }
        }
        for (change, host, facts) in changes {
            match change {
                Change::Repair if facts.is_updating => self.push(host, &[Update]),
                Change::Repair => self.push(host, &[Install, Start, AwaitMember]),
                Change::CheckRejoin => self.push(host, &[CheckLayout]),
                Change::RemoveDead => self.push(host, &[Remove]),
                Change::Empty => self.push(host, &[SetAside]),
                Change::ResumeJoin | Change::Join => self.push(
                    host,
                    &[Install, Preflight, Add, Start, Promote, AwaitMember],
                ),
                Change::Retire => self.push(host, &[AwaitAll, Remove]),
                Change::Clear => self.clear(host, facts, arguments),
                Change::Restart if facts.is_current => {
                    self.push(host, &[AwaitAll, Start, AwaitMember])
                }
                Change::Restart => self.push(host, &[AwaitAll, Update]),
            }
        }
        Ok(())
    }

    fn clear(&mut self, host: &'a Host, facts: Facts, arguments: &Arguments) {
        if facts.is_installed {
            self.push(host, &[Uninstall]);
        }
        if arguments.delete_data && (facts.is_installed || facts.has_data || facts.has_started) {
            self.push(host, &[DeleteData]);
        }
    }

    fn push(&mut self, host: &'a Host, steps: &[Step]) {
        self.steps.extend(steps.iter().map(|&step| (host, step)));
    }

    /// Adds each step for all hosts before the next step.
    fn together(&mut self, hosts: &Survey<'a>, steps: &[Step]) {
        for &step in steps {
            self.steps
                .extend(hosts.iter().map(|&(host, _)| (host, step)));
        }
    }
}

/// Changes of a cluster that serves, in the order of a plan.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Repair,
    /// While the host still has its membership and its data.
    CheckRejoin,
    RemoveDead,
    Empty,
    /// Before other joins, because a cluster has one learner at a time.
    ResumeJoin,
    Join,
    Retire,
    Clear,
    /// With an update, if the member needs one.
    Restart,
}

impl Change {
    /// Returns `None` if the host needs `--rejoin`.
    fn needed(
        host: &Host,
        facts: Facts,
        member: Option<&Member>,
        arguments: &Arguments,
    ) -> Option<&'static [Change]> {
        let rejoins = is_named(host, arguments);
        Some(match member {
            _ if facts.is_unreachable && !host.retired => &[],
            None if host.retired => &[Change::Clear],
            None if rejoins => &[Change::CheckRejoin, Change::Empty, Change::Join],
            None if facts.has_data || facts.lacks_log => return None,
            None => &[Change::Join],
            Some(_) if host.retired && facts.serves => &[Change::Retire, Change::Clear],
            Some(_) if host.retired => &[Change::RemoveDead, Change::Clear],
            Some(_) if facts.serves && facts.is_current && !arguments.restart => &[],
            Some(_) if facts.serves => &[Change::Restart],
            Some(_) if rejoins => &[
                Change::CheckRejoin,
                Change::RemoveDead,
                Change::Empty,
                Change::Join,
            ],
            Some(_) if facts.lacks_log => return None,
            Some(member) if member.is_learner => &[Change::ResumeJoin],
            Some(_) if facts.has_data || facts.is_prepared => &[Change::Repair],
            Some(_) => return None,
        })
    }
}

/// Fails for a running member that could not start again.
pub(super) fn check_files(host: &Host, facts: Facts) -> Result<(), Error> {
    match facts.absence {
        Some(absence) => Err(Error::DataGone(host.name.clone(), absence)),
        None => Ok(()),
    }
}

/// Fails if a log that may only be unmounted would be left out of a recovery.
fn check_logs(hosts: &Survey) -> Result<(), Error> {
    let without = hosts
        .iter()
        .filter(|(host, facts)| !host.retired && facts.lacks_log);
    if without.clone().all(|(_, facts)| facts.is_abandoned) {
        return Ok(());
    }
    let names = Vec::from_iter(without.map(|(host, _)| host.name.as_str()));
    Err(Error::LogDisk(names.join(",")))
}

/// Fails if the cluster has a member that no step would reach.
pub(super) fn check_listed(hosts: &Survey, members: &[Member]) -> Result<(), Error> {
    let is_listed = |member: &&Member| {
        hosts
            .iter()
            .any(|(host, _)| member.peer_ur_ls.contains(&host.peer_url()))
    };
    if let Some(member) = members.iter().find(|member| !is_listed(member)) {
        return Err(Error::Unlisted(member.peer_ur_ls.join(",")));
    }
    Ok(())
}

/// Returns whether `--rejoin` names this host.
fn is_named(host: &Host, arguments: &Arguments) -> bool {
    arguments.rejoin.contains(&host.name)
}

fn staged<'a, 'b>(hosts: &'b Survey<'a>) -> Option<&'b (&'a Host, Facts)> {
    hosts
        .iter()
        .find(|(host, facts)| !host.retired && facts.staged.is_some())
}
