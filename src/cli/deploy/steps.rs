//! The steps of a plan, as calls to hosts and to the cluster.

use std::time::Duration;

use kontiki_client::shell::{join, quote};
use kontiki_client::{Retry, now};

use super::authority::{blocks, pem_block};
use super::certificates::Certificates;
use super::checks;
use super::cluster::{Cluster, member_at};
use super::continuous_backup::CREDENTIALS_PATH;
use super::error::Error;
use super::files::{self, SERVER_CA_PATH};
use super::founding;
use super::inventory::{Host, Inventory, ROOT_PASSWORD_PATH};
use super::logins::Logins;
use super::margin;
use super::plan::Step;
use super::recovery::Backup;
use super::report::Report;
use super::servers;
use super::setting_files::COPY_PREFIX;
use super::ssh::Ssh;
use super::survey::{Health, State};
use crate::backup::follow::READY_STATUS;
use crate::terminal::output::say;
use crate::terminal::progress;

/// Interval between status checks of the continuous backup.
const BACKUP_PROCESS_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Deployment<'a> {
    pub(super) inventory: &'a Inventory,
    pub(super) logins: Logins<'a>,
    pub(super) certificates: Certificates,
    pub(super) cluster: Cluster<'a>,
    pub(super) package: Vec<u8>,
    pub(super) package_digest: String,
    pub(super) credentials: files::Credentials,
    pub(super) backup: Option<Backup>,
    /// Whether hosts may have the certificates of a lost directory.
    pub(super) replaces_ca: bool,
}

impl Deployment<'_> {
    pub(super) fn perform(&self, states: &[State], host: &Host, step: Step) -> Result<(), Error> {
        let state = states.iter().find(|state| state.host.name == host.name);
        let state = state.expect("a plan has only surveyed hosts");
        let run = |calls: &str| self.ssh(host).run(calls).map(drop);
        match step {
            Step::Check => self.check_files(state),
            Step::CheckLayout => run(&checks::layout_calls(host)),
            Step::Update => self.update(state),
            Step::Package => self.install_package(state),
            Step::Install => self.install(state),
            Step::Certify => self.certify(state),
            Step::Renew => self.renew(state),
            Step::Preflight => self.preflight(host),
            Step::Bootstrap => self.prepare(
                host,
                Some(&self.inventory.cluster),
                self.inventory.members(),
            ),
            Step::Add => self.add(host),
            Step::Start => {
                // First, because the member may serve even if this run ends here.
                if states
                    .iter()
                    .all(|state| !state.facts.has_data && !state.facts.has_started)
                {
                    founding::record(&self.certificates.directory)?;
                }
                self.start(host)
            }
            Step::Promote => self.cluster.promote(host),
            Step::AwaitMember => self.cluster.await_member(host),
            Step::AwaitAll => self.await_all(host),
            Step::Remove => self.cluster.remove(host),
            Step::Stop => run("stop"),
            Step::Stage => self.stage(host, states),
            Step::Activate => self.activate(host),
            Step::SetAside => run("set_aside"),
            Step::Uninstall => run("uninstall"),
            Step::DeleteData => run("delete_data"),
        }
    }

    pub(super) fn check_files(&self, state: &State) -> Result<(), Error> {
        match checks::file_calls(self.inventory, state.host, &state.report).as_str() {
            "" => Ok(()),
            calls => self.ssh(state.host).run(calls).map(drop),
        }
    }

    /// Waits until the cluster can do without this host.
    fn await_all(&self, host: &Host) -> Result<(), Error> {
        for member in self.inventory.members() {
            self.cluster.await_member(member)?;
        }
        margin::await_others(&self.cluster, self.inventory, host)
    }

    fn start(&self, host: &Host) -> Result<(), Error> {
        // Zero would disable the timeout.
        let seconds = self.cluster.patience.as_secs().max(1);
        self.ssh(host).run(&format!("start {seconds}")).map(drop)
    }

    /// Restarts a member with new files. If it does not return, puts its previous files back.
    fn update(&self, state: &State) -> Result<(), Error> {
        let (host, ssh) = (state.host, self.ssh(state.host));
        ssh.run("keep_previous")?;
        if let Err(cause) = self.install(state) {
            // After an interrupted update, the member may run with other files than the previous ones.
            return Err(self.roll_back(host, cause, state.facts.is_updating));
        }
        let restart = || {
            self.start(host)?;
            self.cluster.await_member(host)?;
            // A cluster that is full must still accept a higher quota.
            if matches!(state.health, Health::ReadOnly(_)) {
                Ok(())
            } else {
                self.cluster.await_write(host).map(drop)
            }
        };
        restart().map_err(|cause| self.roll_back(host, cause, true))?;
        ssh.run("drop_previous")?;
        // The unit ignores a fix that fails.
        if state
            .differences
            .iter()
            .any(|line| line.starts_with("preflight-fix"))
        {
            self.preflight(host)?;
        }
        Ok(())
    }

    fn roll_back(&self, host: &Host, cause: Error, restarts: bool) -> Error {
        say!(
            "      {} failed; putting its previous files back",
            host.name
        );
        let start = if restarts { "start" } else { "" };
        let outcome = self
            .ssh(host)
            .run(&format!("restore_member\n{start}\ndrop_previous"));
        match outcome.and_then(|_| self.cluster.await_member(host)) {
            Ok(()) => Error::RolledBack(host.name.clone(), cause.into()),
            Err(error) => Error::Rollback(cause.into(), error.into()),
        }
    }

    /// Installs the package, and checks that its program is recent enough and knows the flags.
    fn install_package(&self, state: &State) -> Result<(), Error> {
        let (host, ssh) = (state.host, self.ssh(state.host));
        if state.report.value("package") != Some(&self.package_digest) {
            ssh.feed(
                &files::install_call(&self.package, &self.package_digest),
                self.package.as_slice(),
            )?;
        }
        let flags = join(self.inventory.flags(host));
        let backups = self
            .inventory
            .backup
            .as_ref()
            .map_or("", |_| "check_backup_program");
        ssh.run(&format!("check_program {flags}\n{backups}"))
            .map(drop)
    }

    fn install(&self, state: &State) -> Result<(), Error> {
        self.install_package(state)?;
        let (host, ssh) = (state.host, self.ssh(state.host));
        let files = self.files_of(host)?;
        let mut calls = String::new();
        for (path, contents) in &files {
            calls += &files::put_call(path, contents);
        }
        if self.inventory.backup.is_none() {
            calls += "remove_backup_schedule\n";
        }
        if self.inventory.continuous_backup_on(host).is_none() {
            calls += "remove_follower\n";
        }
        let optional = [
            "/etc/kontiki/backup.pem",
            CREDENTIALS_PATH,
            ROOT_PASSWORD_PATH,
            SERVER_CA_PATH,
        ];
        let found = state.report.digests().into_keys();
        for old in found
            .filter(|path| path.starts_with(COPY_PREFIX))
            .chain(optional)
        {
            if files.iter().all(|(path, _)| path != old) {
                calls += &format!("rm -f {}\n", quote(old));
            }
        }
        ssh.run(&calls)?;
        self.expect_certificate(host, &self.server_pem(host)?, &state.report);
        Ok(())
    }

    /// Replaces the certificate of the client port, and waits until a running member presents it.
    fn renew(&self, state: &State) -> Result<(), Error> {
        let (host, pem) = (state.host, self.server_pem(state.host)?);
        self.ssh(host).run(&format!("renew {}", quote(&pem)))?;
        if state.facts.is_running {
            // A client that trusts a certificate itself accepts no other one.
            let leaf =
                tempfile::NamedTempFile::new().map_err(Error::file(&std::env::temp_dir()))?;
            std::fs::write(&leaf, pem_block("CERTIFICATE", &blocks(&pem)[0].contents))
                .map_err(Error::file(leaf.path()))?;
            let url = servers::url_for(self.inventory, host, &pem, &state.report);
            self.cluster.dial(host, &url, Some(leaf.path()));
            self.cluster.await_response(host)?;
        }
        self.expect_certificate(host, &pem, &state.report);
        Ok(())
    }

    /// Makes further calls to a member suit the certificate that it presents. `pem` is empty if that is unknown.
    pub(super) fn expect_certificate(&self, host: &Host, pem: &str, report: &Report) {
        let is_foreign = match pem {
            "" => host.server_cert.is_some(),
            _ => !servers::is_issued_by(pem, &self.certificates.clients.pem),
        };
        let ca_file = self.inventory.server_ca.as_deref().filter(|_| is_foreign);
        self.cluster.dial(
            host,
            &servers::url_for(self.inventory, host, pem, report),
            ca_file,
        );
    }

    pub(super) fn server_pem(&self, host: &Host) -> Result<String, Error> {
        files::server(&self.certificates, &self.credentials, host)
    }

    /// Replaces the certificates that a host has. A running member reloads them, and keeps its open connections.
    fn certify(&self, state: &State) -> Result<(), Error> {
        // A rollback must not bring the lost CAs back.
        let mut calls = String::from("drop_previous\n");
        let found = state.report.digests();
        // `ca.crt` goes last, because it tells a repeated run that the host is done.
        for (path, contents) in self.files_of(state.host)?.iter().rev() {
            if found.contains_key(&**path) && matches!(path.rsplit('.').next(), Some("crt" | "pem"))
            {
                calls += &files::put_call(path, contents);
            }
        }
        self.ssh(state.host).run(&calls)?;
        self.expect_certificate(state.host, &self.server_pem(state.host)?, &state.report);
        match state.facts.is_running {
            true => self.cluster.await_response(state.host),
            false => Ok(()),
        }
    }

    /// Returns paths and contents. The files that settings name precede the units.
    pub(super) fn files_of(&self, host: &Host) -> Result<Vec<(String, Vec<u8>)>, Error> {
        let read =
            |(path, source)| Some((path, self.credentials.of_settings.get(&source)?.clone()));
        let copied = self
            .inventory
            .copied_files(host)
            .into_iter()
            .filter_map(read);
        let made = files::of_host(self.inventory, &self.certificates, &self.credentials, host)?;
        Ok(copied
            .chain(
                made.into_iter()
                    .map(|(path, text)| (path.into(), text.into())),
            )
            .collect())
    }

    /// Waits until the continuous backup, if there is one, follows the cluster and can be restored.
    pub(super) fn await_backup_process(&self) -> Result<(), Error> {
        let mut members = self.inventory.members();
        let Some(host) = members.find(|host| self.inventory.continuous_backup_on(host).is_some())
        else {
            return Ok(());
        };
        let mut retry = Retry::every(BACKUP_PROCESS_PAUSE).until(now() + self.cluster.patience);
        let status = &format!("waiting for the continuous backup on {}", host.name);
        progress::show(status, || {
            loop {
                let report = self.ssh(host).run("follower_status")?;
                if report.lines().next() == Some(READY_STATUS) {
                    return Ok(());
                }
                if !retry.wait() {
                    return Err(Error::BackupProcess(
                        host.name.clone(),
                        report.trim().into(),
                    ));
                }
            }
        })?;
        say!("The continuous backup runs on {}.", host.name);
        Ok(())
    }

    fn preflight(&self, host: &Host) -> Result<(), Error> {
        let fix = if self.inventory.preflight_fix {
            "--fix"
        } else {
            ""
        };
        let calls = checks::layout_calls(host);
        let report = self.ssh(host).run(&format!("{calls}preflight {fix}"))?;
        let mut is_warning = false;
        for line in report.lines() {
            // Indented lines have the remedy of the finding above them.
            is_warning = line.starts_with("WARN") || is_warning && line.starts_with(' ');
            if is_warning || host.log_disk.is_some() && line.starts_with("disk ") {
                say!("      {line}");
            }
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

    pub(super) fn ssh<'a>(&'a self, host: &'a Host) -> Ssh<'a> {
        Ssh {
            host,
            logins: &self.logins,
        }
    }
}
