//! `--status`, as text or JSON, and the table of hosts that each run prints.

use std::net::IpAddr;

use jiff::SignedDuration;
use kontiki_etcd::api::pb::kontiki::timeout_policy::Kind;
use serde::Serialize;
use serde_json::json;

use super::error::Error;
use super::files::DROP_IN_PATH;
use super::inventory::Inventory;
use super::margin::Margin;
use super::plan::check_files;
use super::report::{Report, expiry, unit_settings};
use super::steps::Deployment;
use super::survey::{Health, State, leads};
use super::{gateways, racks, rounds, servers};
use crate::backup::follow::READY_STATUS;
use crate::ctl::{Table, quota};
use crate::terminal::output::{WriteOut, print, print_json, say};

pub(super) const UNFINISHED_ROTATION: &str =
    "a rotation of the CAs is unfinished; --rotate-ca continues it";
/// Time that a due snapshot may take. The unit's timeout and the alert have the same.
const SNAPSHOT_SECONDS_MAX: i64 = 3_600;

/// A member's host in the table and in JSON.
#[derive(Serialize)]
struct Row<'a> {
    name: &'a str,
    address: IpAddr,
    version: Option<String>,
    package: Option<&'a str>,
    role: Option<&'static str>,
    index: Option<u64>,
    health: &'static str,
    reason: Option<&'a String>,
    certificates_until: Option<String>,
    election_ms: Option<u64>,
    election_source: Option<&'a String>,
    snapshot_age_seconds: Option<i64>,
}

/// Prints the status, and fails with all faults.
pub(super) fn run(deployment: &Deployment, format: WriteOut) -> Result<(), Error> {
    let (inventory, states) = (deployment.inventory, deployment.survey()?);
    let gateways = gateways::statuses(deployment);
    let mut faults = Vec::from_iter(faults_of(inventory, &states).iter().map(Error::to_string));
    let failed = gateways.iter().filter(|gateway| gateway.fault.is_some());
    faults.extend(failed.map(|gateway| Error::UnhealthyGateway(gateway.name.into()).to_string()));
    let margin = match deployment.cluster.members() {
        Ok(members) => Margin::of(&members, &states, &gateways),
        Err(error) => Margin {
            faults: Vec::from_iter(faults.is_empty().then_some(Error::NoMajority(error))),
            warnings: Vec::new(),
        },
    };
    faults.extend(margin.faults.iter().map(Error::to_string));
    let rotation = deployment
        .certificates
        .stage
        .map(|_| UNFINISHED_ROTATION.into());
    let members = states.iter().filter(|state| !state.host.retired);
    let warnings = Vec::from_iter(
        rotation
            .into_iter()
            .chain(margin.warnings)
            .chain(racks::risk(inventory))
            .chain(members.flat_map(|state| servers::warnings(state.host, &state.report)))
            .chain(overridden_timeouts(inventory, &states))
            .chain(
                states
                    .iter()
                    .filter_map(|state| surplus_snapshots(inventory, state)),
            ),
    );
    let limits = states
        .iter()
        .filter_map(|state| Some((&state.host.name, state.metrics.as_ref()?.nearest_limit()?)));
    let nearest = limits.max_by(|a, b| a.1.used_share.total_cmp(&b.1.used_share));
    // A member of 0.5.0 has no such call.
    let quotas = deployment.cluster.quotas().unwrap_or_default();
    if format == WriteOut::Json {
        let _ = print_json(&json!({
            "healthy": faults.is_empty(),
            "faults": faults,
            "warnings": warnings,
            "hosts": Vec::from_iter(states.iter().map(Row::new)),
            "clients": gateways,
            "nearest_limit": nearest.map(|(host, limit)| json!({"host": host, "name": limit.name, "used_ratio": limit.used_share})),
            "quotas": quota::json(&quotas),
        }));
    } else {
        print_table(&states);
        print_services(inventory, &states, &gateways);
        if let Some((host, limit)) = nearest {
            say!("Nearest limit: {limit} is used, on {host}.");
        }
        if !quotas.is_empty() {
            let _ = print(&quota::table(&quotas).bare());
        }
        warnings.iter().for_each(|text| say!("Warning: {text}."));
    }
    match faults.is_empty() {
        true => Ok(()),
        false => Err(Error::Status(faults)),
    }
}

fn faults_of(inventory: &Inventory, states: &[State]) -> Vec<Error> {
    let mut faults = Vec::from_iter(rounds::check_one_cluster(states, &[]).err());
    for state in states.iter().filter(|state| !state.host.retired) {
        let name = || state.host.name.clone();
        if let Err(fault) = check_files(state.host, state.facts) {
            faults.push(fault);
        } else if !matches!(state.health, Health::Healthy | Health::Copy) {
            faults.push(Error::Unhealthy(name()));
        }
        if inventory.backup.is_some()
            && state.facts.is_installed
            && state.report.value("snapshots").is_none()
        {
            faults.push(Error::NoSchedule(name()));
        }
        let disabled = state.report.values("disabled");
        faults.extend(disabled.map(|unit| Error::Disabled(name(), unit.into())));
        if let Some(fault) = snapshot_fault(&state.report) {
            faults.push(Error::Snapshot(name(), fault));
        }
        if inventory.continuous_backup_on(state.host).is_some() && !follows(&state.report) {
            faults.push(Error::NoBackupProcess(name()));
        }
    }
    faults
}

fn snapshot_fault(report: &Report) -> Option<&'static str> {
    if report.has("backup-failed") {
        return Some("has failed");
    }
    let delay = report.seconds_since("kontiki_snapshot_due_timestamp_seconds")?;
    (delay > SNAPSHOT_SECONDS_MAX).then_some("is overdue")
}

/// Returns a warning if retention leaves more than `keep` snapshots on a host.
fn surplus_snapshots(inventory: &Inventory, state: &State) -> Option<String> {
    let keep = inventory.backup.as_ref()?.keep.get();
    let count: u64 = state.report.value("snapshots")?.parse().ok()?;
    (count > u64::from(keep)).then(|| {
        format!(
            "{} has {count} snapshots, but keep is {keep}. \
             Those of another or an unknown history stay until you \
             delete them; see `journalctl -u kontiki-backup` there",
            state.host.name
        )
    })
}

fn snapshot_age_seconds(report: &Report) -> Option<i64> {
    report.seconds_since("kontiki_snapshot_saved_timestamp_seconds")
}

fn follows(report: &Report) -> bool {
    report.value("follower") == Some(READY_STATUS)
}

fn print_services(inventory: &Inventory, states: &[State], gateways: &[gateways::Status]) {
    for state in states.iter().filter(|state| state.facts.is_installed) {
        let name = &state.host.name;
        match snapshot_age_seconds(&state.report).map(SignedDuration::from_secs) {
            Some(age) => say!("{name}: the newest snapshot is {age:#} old"),
            None if inventory.backup.is_some() => say!("{name}: no snapshot yet"),
            None => {}
        }
        if follows(&state.report) {
            say!("The continuous backup runs on {name}.");
        }
    }
    for gateway in gateways {
        if let Some(url) = &gateway.url {
            say!("{}: the gateway serves at {url}", gateway.name);
        }
        if let Some(fault) = &gateway.fault {
            say!("{fault}");
        }
    }
}

/// Prints a row for each host, and then the reason of each fault.
pub(super) fn print_table(states: &[State]) {
    let titles = "host, address, version, package, role, index, health, certificates until, election timeout";
    let _ = print(
        &Table::new(titles, states.iter().map(Row::new).map(Row::cells))
            .with_names_first()
            .bare(),
    );
    for State { host, health, .. } in states {
        match health {
            Health::Unreachable(reason) if host.retired => {
                say!(
                    "{} is retired and cannot be reached, so its files stay: {reason}",
                    host.name
                );
            }
            Health::Unreachable(reason) | Health::ReadOnly(reason) | Health::Unhealthy(reason) => {
                say!("{}: {reason}", host.name)
            }
            _ => {}
        }
    }
}

/// Returns a warning if `kontiki timeouts` overrides a setting that the inventory has or removes.
pub(super) fn overridden_timeouts(inventory: &Inventory, states: &[State]) -> Option<String> {
    let policy = states
        .iter()
        .find_map(|state| state.timeouts.as_ref()?.policy)
        .unwrap_or_default();
    let in_force = match policy.kind() {
        Kind::Fixed => format!(
            "a heartbeat interval of {} ms and an election timeout of {} ms",
            policy.heartbeat_ms, policy.election_ms
        ),
        Kind::Auto => "adaptive timeouts".into(),
        _ => return None,
    };
    let mut settings = states.iter().flat_map(|state| {
        [
            inventory.settings_of(state.host),
            unit_settings(&state.report.text(DROP_IN_PATH)),
        ]
    });
    let names = [
        "adaptive-timeouts",
        "election-timeout",
        "heartbeat-interval",
    ];
    let overrides = settings.any(|settings| names.iter().any(|name| settings.contains_key(*name)));
    overrides.then(|| {
        format!(
            "{in_force} stay in force, and override the inventory until `kontiki timeouts reset`"
        )
    })
}

impl<'a> Row<'a> {
    fn new(state: &'a State) -> Row<'a> {
        let role = match &state.status {
            _ if state.host.retired => Some("retired"),
            None => None,
            Some(status) if status.is_learner => Some("learner"),
            Some(status) if leads(status) => Some("leader"),
            Some(_) => Some("follower"),
        };
        let (health, reason) = match &state.health {
            _ if state.facts.absence.is_some() => ("no data", None),
            Health::Healthy => ("healthy", None),
            Health::Copy => ("copy", None),
            Health::ReadOnly(reason) => ("read-only", Some(reason)),
            Health::Unhealthy(reason) => ("unhealthy", Some(reason)),
            Health::Unreachable(reason) => ("unreachable", Some(reason)),
            Health::NoData => ("no data", None),
            Health::Stopped => ("stopped", None),
            Health::Absent => ("not installed", None),
        };
        let report = &state.report;
        let paths = report.digests().into_keys();
        let end = paths.filter_map(|path| expiry(&report.text(path))).min();
        Row {
            name: &state.host.name,
            address: state.host.address,
            version: report.version(),
            package: report.value("package"),
            role,
            index: state.status.as_ref().map(|status| status.raft_index),
            health,
            reason,
            certificates_until: end.map(|end| end.strftime("%F").to_string()),
            election_ms: state.timeouts.as_ref().map(|now| now.election_ms),
            election_source: state.timeouts.as_ref().map(|now| &now.source),
            snapshot_age_seconds: snapshot_age_seconds(report),
        }
    }

    fn cells(self) -> Vec<String> {
        let timeout = self.election_ms.zip(self.election_source);
        let cells = [
            Some(self.name.into()),
            Some(self.address.to_string()),
            self.version,
            self.package.map(|digest| format!("{digest:.8}")),
            self.role.map(String::from),
            self.index.map(|index| index.to_string()),
            Some(self.health.into()),
            self.certificates_until,
            timeout.map(|(ms, source)| format!("{ms} ms ({source})")),
        ];
        cells.map(|cell| cell.unwrap_or("-".into())).into()
    }
}
