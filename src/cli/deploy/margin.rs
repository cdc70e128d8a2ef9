//! Whether the deployed cluster can lose a member: for `--status`, and before each restart.
//!
//! Gathers the facts for [`Survival`]. Must never hold up a repair.

use std::time::Duration;

use kontiki_client::advice::findings::{Finding, missing_data};
use kontiki_client::advice::survival::{Gateway, Survival, View};
use kontiki_client::metrics::Metrics;
use kontiki_client::{Retry, in_parallel, now};
use kontiki_etcd::api::pb::etcdserverpb::Member;

use super::cluster::{Cluster, member_at};
use super::error::Error;
use super::inventory::{Host, Inventory};
use super::survey::State;
use super::{checks, gateways};

/// Time in which a restarted member connects to all its peers.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(30);
const CONNECT_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Margin {
    pub(super) faults: Vec<Error>,
    pub(super) warnings: Vec<String>,
}

impl Margin {
    /// A risk is only a warning if the inventory's retirements end it, or leave too few voters for any margin.
    pub(super) fn of(
        members: &[Member],
        states: &[State],
        gateways: &[gateways::Status],
    ) -> Margin {
        // A host without a member that runs may only be unreachable for ssh, so its peers judge it.
        let views = Vec::from_iter(states.iter().filter_map(|state| {
            Some(View {
                id: member_at(members, state.host)?.id,
                metrics: state.metrics.as_ref()?,
                serves: state.facts.serves,
            })
        }));
        let gateways = Vec::from_iter(gateways.iter().filter_map(|gateway| {
            let urls = gateway.reached.as_ref()?;
            let is_reached =
                |member: &&Member| member.client_ur_ls.iter().any(|url| urls.contains(url));
            Some(Gateway {
                name: gateway.name,
                reached: members
                    .iter()
                    .filter(is_reached)
                    .map(|member| member.id)
                    .collect(),
            })
        }));
        let retired = states.iter().filter(|state| state.host.retired);
        let leaving = Vec::from_iter(retired.filter_map(|state| member_at(members, state.host)));
        let staying = members.iter().filter(|member| !leaving.contains(member));
        let planned = Survival::new(staying, &views);
        let faults = match planned.risk_of_remainder() {
            Some(risk) if !leaving.is_empty() => vec![risk],
            _ => planned.risks(&gateways),
        };
        let today = Survival::new(members, &views);
        let mut warnings = Vec::from_iter(today.unchecked());
        if !today.has_enough_voters() {
            warnings.push(checks::TOO_FEW_VOTERS.into());
        } else if faults.is_empty() {
            let text = |risk: Finding| {
                format!(
                    "{}. --apply completes the inventory's replacement",
                    risk.fact
                )
            };
            warnings.extend(today.risks(&gateways).into_iter().map(text));
        }
        Margin {
            faults: faults.into_iter().map(Error::Risk).collect(),
            warnings,
        }
    }
}

/// Waits until the other voters are connected well enough to keep a majority during this member's restart, or after its
/// removal.
pub(super) fn await_others(
    cluster: &Cluster,
    inventory: &Inventory,
    host: &Host,
) -> Result<(), Error> {
    let check = || {
        let members = cluster.members().map_err(Error::NoMajority)?;
        let read = |host| Some((member_at(&members, host)?.id, cluster.metrics(host)));
        let pages: Vec<(u64, Metrics)> = in_parallel(inventory.members(), read)
            .into_iter()
            .flatten()
            .collect();
        let views = Vec::from_iter(pages.iter().map(|(id, metrics)| View {
            id: *id,
            metrics,
            // The caller has waited for that.
            serves: true,
        }));
        let Some(own) = member_at(&members, host) else {
            return Ok(());
        };
        // The files may have vanished since the survey. A retired host has no view.
        let view = views.iter().find(|view| view.id == own.id);
        if let Some(absence) = view.and_then(|view| missing_data(view.metrics)) {
            return Err(Error::DataGone(host.name.clone(), absence));
        }
        let others = members.iter().filter(|member| member.id != own.id);
        let risk = match host.retired {
            true => Survival::new(others, &views).risk_of_remainder(),
            false => Survival::new(&members, &views).risk_without(own.id),
        };
        risk.map_or(Ok(()), |risk| Err(Error::Risk(risk)))
    };
    let deadline = now() + cluster.patience.min(CONNECT_TIME_MAX);
    Retry::every(CONNECT_PAUSE)
        .until(deadline)
        .run(|_| true, check)
}
