//! Checks of the cluster, its hosts and the generators, before the user sees the plan. Must never change a key.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use kontiki_harness::messages::DeleteRangeResponse;

use super::allowance::Cost;
use super::site::{self, Site};
use super::unused::Unused;
use super::{CALL_TIME_MAX, KEY_BYTES, KEYS, Link, Prepared, RATE_DEFAULT, allowance};
use crate::flags::Failure;
use crate::generators::{GENERATORS_MAX, Generators, Place, Session};
use crate::report::Unit;
use crate::run;
use crate::wire::{Method, metrics};
use crate::workload::messages::delete_prefix;
use crate::workload::{Kind, PREFIX_DEFAULT, WorkloadSpec};

/// Connections of each thread to each member.
const CONNECTIONS: usize = 4;
/// Size of a probe of the failovers, with its key.
const PROBE_BYTES: u64 = 320;

impl Prepared<'_> {
    /// Runs all checks, and completes the plan with their findings.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        self.check_members()?;
        self.check_room()?;
        self.survey.keep_voters()?;
        let voters = self.survey.up.iter();
        self.load.endpoints = voters.map(|it| it.endpoint.clone()).collect();
        self.connect.keep(&self.load.endpoints);
        self.check_permission()?;
        self.check_hosts()?;
        self.start_generators()
    }

    /// Fails unless all members respond, under the names of the inventory.
    fn check_members(&self) -> Result<(), Failure> {
        let survey = &self.survey;
        survey.require_all("a benchmark needs a cluster in which all members serve")?;
        if let Some(endpoint) = survey.relay() {
            return Err(format!(
                "{endpoint} passes requests on to another cluster; finish the migration first"
            )
            .into());
        }
        let hosts = self.site.iter().flat_map(|site| &site.members);
        if let Some((host, found)) = hosts
            .zip(&survey.up)
            .find(|(host, found)| host.name != found.name)
        {
            let (endpoint, name) = (&found.endpoint, &host.name);
            return Err(format!(
                "{endpoint} is the member {:?}, and not {name}; check the inventory",
                found.name
            )
            .into());
        }
        Ok(())
    }

    /// Finds the limit of writes, and checks that the load takes no history away.
    fn check_room(&mut self) -> Result<(), Failure> {
        let spec = self.spec;
        self.unused = Unused::find(&self.load, &self.survey);
        let (share, share_name) = self.share();
        self.bytes_max = u64::MAX;
        let mut builds = BTreeSet::new();
        for member in &self.survey.up {
            let (name, page) = (&member.name, self.load.access.metrics(&member.endpoint));
            let free_bytes = page.as_ref().and_then(allowance::free_bytes).ok_or_else(|| {
                format!("cannot read the free quota in the metrics of {name}; add --metrics-endpoints, or use `kontiki-load put`, which may fill most of it")
            })?;
            self.bytes_max = self.bytes_max.min((share * free_bytes as f64) as u64);
            builds.extend(page.as_ref().and_then(|page| Some(metrics::build(page)?.1)));
            let doubt = match page.as_ref().and_then(allowance::compacts_by_revision) {
                Some(false) => continue,
                _ if spec.push_out_history || self.compacts() => continue,
                Some(true) => "compacts by revision, so the puts would",
                None => "does not tell whether it compacts by revision. If it does, the puts",
            };
            return Err(format!("{name} {doubt} push out the history of all other keys; to accept that, add --push-out-history").into());
        }
        if builds.len() > 1 {
            self.survey.target.version = Vec::from_iter(builds).join(" and ");
        }
        if spec.compact {
            run::check_compaction(&self.load, &self.survey, "--compact")?;
        }
        let put_bytes = |size_bytes| run::put_bytes(&self.survey.target.program, size_bytes);
        let probes =
            self.failover_spec().map_or(0, |it| it.puts_max()) * self.survey.up.len() as u64;
        // Each key is also created and deleted.
        let other_bytes = 2 * KEYS * put_bytes(KEY_BYTES as u64) + probes * put_bytes(PROBE_BYTES);
        self.puts_max = self.bytes_max.saturating_sub(other_bytes)
            / put_bytes((KEY_BYTES + spec.value_size) as u64);
        let (workload, mut puts_left) = (
            self.workload.as_ref().unwrap_or(&self.load.workload),
            self.puts_max,
        );
        if self.workload.is_some() && !self.compacts() {
            puts_left -=
                puts_left.min(allowance::puts_in(RATE_DEFAULT, spec.duration.mul_f64(1.2)));
        }
        let cost = self.cost(workload);
        let after_fill = puts_left.checked_sub(cost.fill_puts);
        if after_fill
            .and_then(|left| cost.step_time(left, self.first_rate(), spec.duration))
            .is_none()
        {
            let room = Unit::Bytes.format(self.bytes_max as f64);
            let remedy = match spec.fail_leader {
                true => "compact the cluster, raise its quota, or omit --fail-leader",
                false if self.workload.is_some() && self.unused.is_some() => {
                    "raise the quota, or lower `keys` in the file"
                }
                false if self.workload.is_some() => {
                    "raise the quota, use `kontiki-load run --ramp`, or use a cluster without keys and history"
                }
                false => "compact the cluster, or lower --rate or --value-size",
            };
            return Err(format!(
                "the limit of writes, {share_name} of the free quota and budget, is {room}, which is too little; {remedy}"
            )
            .into());
        }
        Ok(())
    }

    /// Returns the space that a workload takes.
    pub(super) fn cost(&self, workload: &WorkloadSpec) -> Cost {
        let put_bytes = |size| run::put_bytes(&self.survey.target.program, size as u64) as f64;
        let unit_bytes = put_bytes(KEY_BYTES + self.spec.value_size);
        let (mut fill_bytes, mut operation_bytes, mut kept_bytes) = (0.0, 0.0, 0.0);
        for load in &workload.loads {
            let [deletion, put] =
                [0, load.values.size_max].map(|size| put_bytes(load.keys.key_bytes() + size));
            // Each key is also deleted in the end.
            fill_bytes += (load.keys.count * u64::from(load.fill)) as f64 * (put + deletion);
            fill_bytes += (load.leases * u64::from(load.does(Kind::Renew))) as f64 * deletion;
            let growth = load.weight(Kind::Create) - load.weight(Kind::Delete);
            kept_bytes += (growth.max(0.0) + load.weight(Kind::Expiry)) * (put + deletion);
            for (kind, weight) in load.mix.iter().filter(|(kind, _)| kind.writes()) {
                operation_bytes += weight
                    * match kind {
                        Kind::Put | Kind::Txn => put,
                        // Otherwise a deletion takes a filled key, which is written again before the next rate.
                        Kind::Delete if growth >= 0.0 => deletion,
                        _ => put + deletion,
                    };
            }
        }
        Cost {
            fill_puts: (fill_bytes / unit_bytes).ceil() as u64,
            puts_per_operation: operation_bytes / workload.weight_sum() / unit_bytes,
            kept_per_operation: kept_bytes / workload.weight_sum() / unit_bytes,
        }
    }

    /// Deletes the new prefix, which is empty. That changes nothing, and needs the permission of the puts and of their deletion.
    fn check_permission(&self) -> Result<(), Failure> {
        let (load, prefix) = (&self.load, &self.load.workload.prefix);
        let called = (load.access).call::<DeleteRangeResponse>(
            &load.endpoints[0],
            Method::DeleteRange,
            &delete_prefix(prefix),
            CALL_TIME_MAX,
        );
        called.map(drop).map_err(|error| {
            format!("cannot write: {error}; the cluster needs a leader, and the user must be allowed to write below {PREFIX_DEFAULT}").into()
        })
    }

    /// Runs the checks of preflight, and measures the links between the members.
    fn check_hosts(&mut self) -> Result<(), Failure> {
        let Some(site) = &self.site else {
            self.found.omitted.push(
                "Without an inventory, the hosts and the links between members were not measured."
                    .into(),
            );
            return Ok(());
        };
        self.found.rack_risk.clone_from(&site.rack_risk);
        let preflights = kontiki_client::at_all(&site.members, |member| site.preflight(member, 0));
        self.found.preflights = preflights.collect::<Result<_, _>>()?;
        // One host at a time, so that the probes do not meet.
        for member in site.members.iter().filter(|_| site.members.len() > 1) {
            match peer_links(site, member) {
                Ok(links) => self.found.links.extend(links),
                Err(why) => self.found.omitted.push(format!(
                    "The links of {} were not measured: {why}.",
                    member.name
                )),
            }
        }
        Ok(())
    }

    /// Starts the generators, and checks that each reaches all members.
    fn start_generators(&mut self) -> Result<(), Failure> {
        let (places, remedy) = match self.client_hosts() {
            Some(site) => {
                let clients = site.clients.iter().take(GENERATORS_MAX);
                let places =
                    clients.map(|host| (host.name.as_str(), site.place(&host.destination)));
                (places.collect(), ", or add --from-here")
            }
            None => (vec![("this machine", Place::Here)], ""),
        };
        let count = places.len();
        let generators = Generators::start(&places).map_err(|why| format!("{why}{remedy}"))?;
        let addresses = Vec::from_iter(self.survey.up.iter().map(|member| member.address));
        for (from, round_trips) in generators.links(&addresses)? {
            for (member, found) in self.survey.up.iter().zip(round_trips) {
                let found = found
                    .and_then(|it| it.is_open.then_some(it).ok_or("connection refused".into()));
                let found = found.map_err(|why| {
                    format!(
                        "{from} cannot reach {}: {why}; check its routes and the firewall{remedy}",
                        member.endpoint
                    )
                })?;
                self.found.links.push(Link {
                    from: from.clone(),
                    to: member.name.clone(),
                    round_trip_ns: found.median_ns,
                    is_from_client: true,
                });
            }
            self.generator_names.push(from);
        }
        self.load.connections = CONNECTIONS * addresses.len() * self.spec.threads * count;
        self.load.generators = Some(Arc::new(generators));
        Ok(())
    }
}

/// Measures the round trips from one member to the others, in the network of the peers.
fn peer_links(site: &Site, from: &site::Member) -> Result<Vec<Link>, String> {
    let mut session = Session::start(&from.name, site.place(&from.destination))?;
    let mut measure = |address| {
        session
            .links(vec![address])?
            .pop()
            .ok_or("no response".to_owned())?
    };
    let link = |to: &site::Member| {
        // The peer port logs a warning of each stranger. So it is the last resort, behind a firewall.
        let quiet = SocketAddr::new(to.peer_address.ip(), to.client_address.port());
        let found = measure(quiet).or_else(|_| measure(to.peer_address));
        Ok(Link {
            from: from.name.clone(),
            to: to.name.clone(),
            round_trip_ns: found
                .map_err(|why| format!("{}: {why}", to.peer_address))?
                .median_ns,
            is_from_client: false,
        })
    };
    site.members
        .iter()
        .filter(|to| to.name != from.name)
        .map(link)
        .collect()
}
