//! The survey of a host, and the steps of a plan as calls to hosts and to the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_node::io::clock::Clock;

use super::certificates::Certificates;
use super::cluster::{Cluster, member_at};
use super::error::Error;
use super::files;
use super::follower::CREDENTIALS_PATH;
use super::inventory::{Host, Inventory};
use super::plan::{Facts, Step};
use super::ssh::{Ssh, quote};
use crate::ctl::READY_STATUS;
use crate::output::say;
use crate::progress;

/// Interval between status checks of the continuous backup.
const FOLLOWER_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Deployment<'a> {
    pub(super) inventory: &'a Inventory,
    pub(super) certificates: &'a Certificates,
    pub(super) cluster: Cluster<'a>,
    pub(super) package: Vec<u8>,
    pub(super) package_digest: String,
    pub(super) credentials: Option<String>,
}

impl Deployment<'_> {
    /// Reads the state of a host. Fails for a host of another cluster, so no step ever touches that.
    pub(super) fn survey(&self, host: &Host) -> Result<Facts, Error> {
        let schedule = self
            .inventory
            .backup
            .as_ref()
            .map(|backup| quote(&backup.schedule));
        let report = match self
            .ssh(host)
            .run(&format!("survey {}", schedule.unwrap_or_default()))
        {
            Err(Error::Unreachable(name, reason)) if host.retired => {
                say!("{name} is retired and cannot be reached, so its files stay: {reason}");
                return Ok(Facts::default());
            }
            report => report?,
        };
        let has = |fact: &str| report.lines().any(|line| line == fact);
        let file_fact = |path, text: &str| format!("file {}  {path}", files::digest(text));
        let is_ours = has(&file_fact(
            "/etc/kontiki/ca.crt",
            &self.certificates.clients.pem,
        ));
        if !is_ours && (has("data") || has("running") || has("started")) {
            return Err(Error::Foreign(
                host.name.clone(),
                self.certificates.directory.clone(),
            ));
        }
        // The DNS name of a retired host may have moved to its replacement.
        if let Some(url) = report
            .lines()
            .find_map(|line| line.strip_prefix("listen-peer-urls="))
            && url != host.peer_url()
        {
            return Err(Error::OtherMember(host.name.clone(), url.into()));
        }
        let wanted = self.files_of(host)?;
        let wanted: BTreeSet<String> = wanted
            .iter()
            .map(|(path, text)| file_fact(path, text))
            .collect();
        let found: BTreeSet<String> = report
            .lines()
            .filter(|line| line.starts_with("file "))
            .map(String::from)
            .collect();
        let serves = has("running") && self.cluster.probe(host).is_ok();
        Ok(Facts {
            is_installed: has("installed"),
            is_current: found == wanted && self.has_package(&report) && !has("changed"),
            is_prepared: has("prepared"),
            has_started: has("started"),
            has_data: has("data"),
            is_running: has("running"),
            serves,
            leads: serves && self.cluster.is_leader(host),
        })
    }

    pub(super) fn perform(&self, host: &Host, step: Step) -> Result<(), Error> {
        let run = |calls| self.ssh(host).run(calls).map(drop);
        match step {
            Step::Install => self.install(host),
            Step::Preflight => self.preflight(host),
            Step::Bootstrap => self.prepare(
                host,
                Some(&self.inventory.cluster),
                self.inventory.members(),
            ),
            Step::Add => self.add(host),
            Step::Start => run("start"),
            Step::Promote => self.cluster.promote(host),
            Step::AwaitMember => self.cluster.await_member(host),
            Step::AwaitAll => self
                .inventory
                .members()
                .try_for_each(|host| self.cluster.await_member(host)),
            Step::Remove => self.cluster.remove(host),
            Step::SetAside => run("set_aside"),
            Step::Uninstall => run("uninstall"),
            Step::DeleteData => run("delete_data"),
        }
    }

    fn install(&self, host: &Host) -> Result<(), Error> {
        let ssh = self.ssh(host);
        if !self.has_package(&ssh.run("survey")?) {
            ssh.feed(
                &format!("install_package {}", self.package_digest),
                &self.package,
            )?;
        }
        let files = self.files_of(host)?;
        let mut calls = String::new();
        for (path, text) in &files {
            calls += &format!("put {path} {}\n", quote(text));
        }
        if self.inventory.backup.is_none() {
            calls += "remove_backup_schedule\n";
        }
        if self.inventory.follower_on(host).is_none() {
            calls += "remove_follower\n";
        }
        for secret in ["/etc/kontiki/backup.pem", CREDENTIALS_PATH] {
            if files.iter().all(|(path, _)| *path != secret) {
                calls += &format!("rm -f {secret}\n");
            }
        }
        ssh.run(&calls).map(drop)
    }

    fn files_of(&self, host: &Host) -> Result<Vec<(&'static str, String)>, Error> {
        let credentials = self.credentials.as_deref();
        files::of_host(self.inventory, self.certificates, credentials, host)
    }

    /// Waits until the continuous backup, if there is one, follows the cluster and can be restored.
    pub(super) fn await_follower(&self, patience: Duration) -> Result<(), Error> {
        let mut members = self.inventory.members();
        let Some(host) = members.find(|host| self.inventory.follower_on(host).is_some()) else {
            return Ok(());
        };
        let clock = Clock::new();
        let deadline = clock.now() + patience;
        let status = || format!("waiting for the continuous backup on {}", host.name);
        progress::show(status, || {
            loop {
                let report = self.ssh(host).run("follower_status")?;
                if report.lines().next() == Some(READY_STATUS) {
                    return Ok(());
                }
                if clock.now() >= deadline {
                    return Err(Error::Follower(host.name.clone(), report.trim().into()));
                }
                std::thread::park_timeout(FOLLOWER_PAUSE);
            }
        })?;
        say!("The continuous backup runs on {}.", host.name);
        Ok(())
    }

    fn preflight(&self, host: &Host) -> Result<(), Error> {
        let report = self.ssh(host).run("preflight")?;
        for warning in report.lines().filter(|line| line.starts_with("WARN")) {
            say!("      {warning}");
        }
        Ok(())
    }

    fn add(&self, host: &Host) -> Result<(), Error> {
        let members = self.cluster.add(host)?;
        let is_member = |host: &&Host| member_at(&members, host).is_some();
        self.prepare(host, None, self.inventory.hosts.iter().filter(is_member))
    }

    fn prepare<'a>(
        &self,
        host: &Host,
        token: Option<&str>,
        members: impl Iterator<Item = &'a Host>,
    ) -> Result<(), Error> {
        let variables = quote(&files::first_start(token, members));
        self.ssh(host)
            .run(&format!("prepare {variables}"))
            .map(drop)
    }

    fn has_package(&self, report: &str) -> bool {
        report.contains(&format!("package {}\n", self.package_digest))
    }

    fn ssh<'a>(&'a self, host: &'a Host) -> Ssh<'a> {
        Ssh {
            host,
            options: &self.inventory.ssh_options,
        }
    }
}
