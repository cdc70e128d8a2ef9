//! The survey of all hosts.

use kontiki_client::advice::findings::missing_data;
use kontiki_client::at_all;
use kontiki_client::metrics::Metrics;
use kontiki_client::shell::quote;
use kontiki_etcd::api::pb::etcdserverpb::StatusResponse;
use kontiki_etcd::api::pb::kontiki::TimeoutsResponse;
use kontiki_host::absence::Absence;

use super::cluster::Writes;
use super::error::Error;
use super::files::{CA_PATH, SERVER_CA_PATH, SERVER_PATH, digest};
use super::inventory::Host;
use super::plan::{Facts, Staged};
use super::report::Report;
use super::steps::Deployment;
use super::{checks, differences, layout};
use crate::terminal::progress;

/// Result of the survey of one host.
pub(super) struct State<'a> {
    pub(super) host: &'a Host,
    pub(super) facts: Facts,
    pub(super) report: Report,
    pub(super) differences: Vec<String>,
    pub(super) status: Option<StatusResponse>,
    pub(super) timeouts: Option<TimeoutsResponse>,
    /// `None` unless the member runs.
    pub(super) metrics: Option<Metrics>,
    pub(super) health: Health,
}

#[derive(PartialEq)]
pub(super) enum Health {
    /// A write through this member has committed.
    Healthy,
    /// The member is part of a migration's copy, and reaches the source if it passes clients through.
    Copy,
    ReadOnly(String),
    Unhealthy(String),
    Unreachable(String),
    /// A member has run here, and its data is missing.
    NoData,
    Stopped,
    Absent,
}

impl<'a> Deployment<'a> {
    /// Reads the state of all hosts. Fails for a host of another cluster, so no step ever touches that.
    pub(super) fn survey(&self) -> Result<Vec<State<'a>>, Error> {
        let survey = || {
            let states = at_all(&self.inventory.hosts, |host| self.survey_host(host));
            states.collect::<Result<Vec<_>, _>>()
        };
        let states = progress::show("surveying the hosts", survey)?;
        if self.replaces_ca {
            // Without its CA, only the data shows that a host is of this cluster.
            checks::same_cluster(states.iter().map(|state| (state.host, &state.report)))?;
        }
        Ok(states)
    }

    fn survey_host(&self, host: &'a Host) -> Result<State<'a>, Error> {
        let backup = self.inventory.backup.as_ref();
        let schedule = backup
            .map(|backup| quote(&backup.schedule))
            .unwrap_or_default();
        let (report, ssh_error) = match self.ssh(host).run(&format!("survey {schedule}")) {
            Err(Error::Unreachable(_, reason)) => (Report::default(), Some(reason)),
            report => (Report(report?), None),
        };
        self.check_owner(host, &report)?;
        let differences =
            differences::between(&report, &self.package_digest, &self.files_of(host)?);
        let (digests, wanted) = (report.digests(), digest(self.server_pem(host)?));
        let needs_renewal = !host.retired
            && (self.inventory.server_ca.is_some() || digests.contains_key(SERVER_CA_PATH))
            && digests
                .get(SERVER_PATH)
                .is_some_and(|found| *found != wanted);
        self.expect_certificate(host, &report.text(SERVER_PATH), &report);
        let read = report.has("running").then(|| self.cluster.probe(host));
        let status = read.as_ref().and_then(|_| self.cluster.status(host).ok());
        let serves = matches!(read, Some(Ok(())));
        let metrics = read.as_ref().map(|_| self.cluster.metrics(host));
        // The member knows the reason. The host also sees an unmount outside the member's namespace.
        let absence = metrics
            .as_ref()
            .and_then(missing_data)
            .or(report.has("data-missing").then_some(Absence::Inaccessible));
        let facts = Facts {
            is_unreachable: ssh_error.is_some(),
            is_installed: report.has("installed"),
            needs_renewal,
            is_current: differences.len() == usize::from(needs_renewal)
                && !report.has("changed")
                && !report.has("previous"),
            is_updating: report.has("previous"),
            staged: report
                .value("staged")
                .map(|label| match label == self.label() {
                    true => Staged::ByThisCommand,
                    false => Staged::ByAnother,
                }),
            is_restored: report.value("restored") == Some(self.label()),
            is_prepared: report.has("prepared"),
            has_started: report.has("started"),
            has_data: report.has("data"),
            lacks_log: report.has("no-log"),
            absence,
            is_abandoned: false,
            is_running: report.has("running"),
            serves,
            leads: serves && status.as_ref().is_some_and(leads),
        };
        let write = read.map(|read| read.and_then(|()| self.cluster.write(host)));
        let health = match (ssh_error, write) {
            (Some(reason), _) => Health::Unreachable(reason),
            (_, Some(Ok(Writes::Commit))) => Health::Healthy,
            (_, Some(Ok(Writes::Copied | Writes::CopiedWithoutRoot))) => Health::Copy,
            (_, Some(Ok(Writes::BeforeMigration))) => {
                Health::Unhealthy("rejects clients until `kontiki migrate start`".into())
            }
            (_, Some(Ok(Writes::Rejected(reason)))) => Health::ReadOnly(reason),
            (_, Some(Err(error))) => Health::Unhealthy(error.to_string()),
            (_, None) if facts.has_started && !facts.has_data => Health::NoData,
            (_, None) if facts.is_installed => Health::Stopped,
            (_, None) => Health::Absent,
        };
        Ok(State {
            host,
            facts,
            report,
            differences,
            timeouts: status
                .as_ref()
                .and_then(|_| self.cluster.timeouts(host).ok()),
            status,
            metrics,
            health,
        })
    }

    /// Returns whether a host's CA comes from this directory of certificates. `None` if it has no CA.
    pub(super) fn has_own_ca(&self, report: &Report) -> Option<bool> {
        let authority = report.digests().remove(CA_PATH);
        authority.map(|digest| self.certificates.is_own(digest))
    }

    fn check_owner(&self, host: &Host, report: &Report) -> Result<(), Error> {
        let has_own_ca = self.has_own_ca(report);
        let is_ours = has_own_ca.is_some_and(|is_own| is_own || self.replaces_ca);
        if !is_ours && report.has_member() {
            let error = match has_own_ca {
                Some(_) => Error::Foreign,
                None => Error::NoCa,
            };
            return Err(error(
                host.name.clone(),
                self.certificates.directory.clone(),
            ));
        }
        layout::check_unit(host, report)
    }
}

pub(super) fn leads(status: &StatusResponse) -> bool {
    status
        .header
        .as_ref()
        .is_some_and(|header| header.member_id == status.leader)
}
