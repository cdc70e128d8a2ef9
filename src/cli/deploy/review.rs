//! The review of the inventory against a survey, before a plan is made. Changes nothing.

use kontiki_client::at_all;

use super::certificates::Certificates;
use super::cluster::has_own_data;
use super::error::Error;
use super::files::DROP_IN_PATH;
use super::inventory::Inventory;
use super::report::unit_settings;
use super::steps::Deployment;
use super::survey::{Health, State};
use super::{checks, issue, layout, servers, upgrade};
use crate::terminal::output::say;

/// Reviews a run that keeps the cluster's data.
pub(super) fn change(deployment: &Deployment, states: &[State]) -> Result<(), Error> {
    upgrade::check(states)?;
    check_server_ca(deployment)?;
    check_settings(deployment.inventory, states)?;
    check_files(deployment, states)?;
    check_renewals(deployment, states)?;
    check_migration(deployment, states)?;
    check_users(deployment, states)
}

/// Reviews a restore or recovery. The size of its data is not known yet.
pub(super) fn replacement(deployment: &Deployment, states: &[State]) -> Result<(), Error> {
    check_server_ca(deployment)?;
    check_files(deployment, states)?;
    for state in states.iter().filter(|state| !state.host.retired) {
        checks::limits(
            deployment.inventory,
            state.host,
            &state.report,
            checks::DataSize::default(),
        )?;
    }
    Ok(())
}

/// Checks the layout of each host that keeps its data.
pub(super) fn kept_data(states: &[State], rejoin: &[String]) -> Result<(), Error> {
    for state in states.iter().filter(|state| !state.host.retired) {
        let has_files = state.facts.has_data && state.facts.absence.is_none();
        if has_files && (state.facts.serves || !rejoin.contains(&state.host.name)) {
            layout::check_data(state.host, &state.report)?;
        }
    }
    Ok(())
}

/// Prints the old and new values of each member, and checks the new ones.
fn check_settings(inventory: &Inventory, states: &[State]) -> Result<(), Error> {
    let serving = states.iter().filter(|state| state.facts.serves);
    let leader = states.iter().find(|state| state.facts.leads);
    let measured = leader.and_then(|leader| leader.timeouts.as_ref());
    let statuses = states.iter().filter_map(|state| state.status.as_ref());
    let plain_bytes = statuses
        .map(|status| status.db_size.unsigned_abs())
        .max()
        .unwrap_or(0);
    // Each member can pack as far as any other has. One that lags shows too little of both sizes, so their ratio counts.
    let stored_bytes = serving.clone().filter_map(|state| {
        let sum = |name| state.metrics.as_ref()?.sum(name);
        let ratio =
            sum("kontiki_keyspace_stored_bytes")? / sum("etcd_mvcc_db_total_size_in_bytes")?;
        Some((ratio * plain_bytes as f64) as u64)
    });
    let data = checks::DataSize {
        plain_bytes,
        stored_bytes: stored_bytes.fold(plain_bytes, u64::min),
    };
    for state in states.iter().filter(|state| !state.host.retired) {
        if state.facts.is_installed {
            for line in &state.differences {
                say!("{}: {line}", state.host.name);
            }
        }
        // A new host may take the limits of a member, also if the cluster is full.
        let deployed = serving
            .clone()
            .next()
            .filter(|_| !state.facts.has_data)
            .unwrap_or(state);
        checks::limits(inventory, state.host, &deployed.report, data)?;
        // A repair must not depend on `kontiki timeouts set --force`, which needs a leader.
        if measured.is_some() || !states.iter().any(|state| state.report.has_member()) {
            checks::election_timeout(inventory, state.host, &deployed.report, measured)?;
        }
        for serving in serving.clone() {
            checks::prefixes(inventory, state.host, &serving.report)?;
        }
    }
    Ok(())
}

/// Checks the files of each host that its settings name.
fn check_files(deployment: &Deployment, states: &[State]) -> Result<(), Error> {
    let check = |state: &State| match state.host.retired || state.facts.is_unreachable {
        true => Ok(()),
        false => deployment.check_files(state),
    };
    at_all(states, check).collect()
}

/// Rejects a `server-ca` that members also trust for clients or peers.
fn check_server_ca(deployment: &Deployment) -> Result<(), Error> {
    let Certificates {
        clients,
        users,
        peers,
        ..
    } = &deployment.certificates;
    let servers = deployment
        .credentials
        .server_ca
        .as_deref()
        .unwrap_or_default();
    match [clients, users, peers]
        .iter()
        .find(|own| own.trusts_any(servers))
    {
        Some(own) => Err(Error::SharedServerCa(own.path.clone())),
        None => Ok(()),
    }
}

/// Rejects a server certificate that would cut off gateways or backups until the end of the run, or after its rollback.
fn check_renewals(deployment: &Deployment, states: &[State]) -> Result<(), Error> {
    let inventory = deployment.inventory;
    let has_clients = inventory.clients.iter().any(|host| !host.retired)
        || inventory.backup.is_some()
        || inventory.continuous_backup.is_some();
    for state in states
        .iter()
        .filter(|state| state.facts.needs_renewal && state.facts.is_running)
    {
        if has_clients
            && !servers::suits_gateways(&deployment.server_pem(state.host)?, &state.report)
        {
            return Err(Error::GatewayTrust(state.host.name.clone()));
        }
    }
    Ok(())
}

/// Rejects `migrate-from` for a cluster that no migration can fill.
fn check_migration(deployment: &Deployment, states: &[State]) -> Result<(), Error> {
    if deployment.inventory.migrating().is_some()
        && let Some(state) = states.iter().find(|state| state.facts.serves)
        && let Ok(migration) = deployment.cluster.migration(state.host)
        && has_own_data(&migration)
    {
        return Err(Error::MigrateFrom);
    }
    Ok(())
}

/// Rejects a new `root-password-file` that would lock out issued certificates. A migration brings its own users.
fn check_users(deployment: &Deployment, states: &[State]) -> Result<(), Error> {
    let inventory = deployment.inventory;
    let gets_password = |state: &State| {
        !state.host.retired
            && inventory
                .config(state.host)
                .auth
                .root_password_file
                .is_some()
            && !unit_settings(&state.report.text(DROP_IN_PATH)).contains_key("root-password-file")
    };
    if states.iter().any(gets_password)
        && let Some(State { host, .. }) = states
            .iter()
            .find(|state| state.facts.serves && state.health != Health::Copy)
        && let Some(users) = deployment
            .cluster
            .users_before_authentication(host)
            .map_err(|error| Error::Users(host.name.clone(), error))?
    {
        issue::check_users(&deployment.certificates, &users)?;
    }
    Ok(())
}
