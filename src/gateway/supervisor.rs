//! The task that feeds the roster with addresses, reports and time, performs its resets, and logs its changes.

use std::rc::Rc;

use kontiki_client::now;
use kontiki_engine::base::Instant;
use kontiki_runtime::io::executor::{timeout, yield_to_io};
use kontiki_runtime::io::fatal::fatal;
use kontiki_runtime::io::mailbox::{Sender, mailbox};

use super::directory::Directory;
use super::limits::{LOG_INTERVAL, PROBE_TIME, REPORTS_MAX};
use super::probe::{Prober, Report};
use super::roster::{Member, Origin, State, UNIDENTIFIED};
use super::session::{is_overload, is_timeout};
use super::shared::{Gateway, Upstream};

/// Never returns.
pub(super) async fn run(gateway: Rc<Gateway>) {
    let (sender, mut reports) = mailbox(REPORTS_MAX);
    let (mut directory, mut next_alarm) = (Directory::default(), now() + PROBE_TIME);
    let mut next_warning = now();
    // Resolves the endpoints that are IP addresses, so that their probes need not wait for a tick.
    directory.addresses(&gateway);
    yield_to_io().await;
    loop {
        update_addresses(&gateway, &mut directory, &sender);
        let interval = gateway.roster.borrow().tick_interval();
        let first = timeout(interval, reports.receive()).await;
        let now = now();
        // A report that is still queued would look like silence.
        let more = std::iter::from_fn(|| reports.try_receive()).take(REPORTS_MAX);
        for report in first.ok().flatten().into_iter().chain(more) {
            handle_report(&gateway, report, now);
        }
        tick(&gateway, now);
        if gateway.choose().is_some() {
            gateway.held.ring();
        }
        if now >= next_warning
            && let Some(text) = ambiguity(&gateway)
        {
            next_warning = now + LOG_INTERVAL;
            tracing::warn!("{text}");
        }
        if gateway.roster.borrow().serves() {
            next_alarm = now + PROBE_TIME;
        } else if now >= next_alarm {
            next_alarm = now + LOG_INTERVAL;
            tracing::error!("{}", outage(&gateway));
        }
    }
}

/// Returns why no member serves, and the remedy.
pub(super) fn outage(gateway: &Gateway) -> String {
    let roster = gateway.roster.borrow();
    let members = roster.members().iter();
    let states = members.map(|(address, member)| format!("{address}: {}", member.state.name()));
    let states = states.reduce(|all, next| format!("{all}, {next}"));
    let is_undecided =
        |member: &Member| member.state == State::Unidentified && roster.cluster().is_none();
    let remedy = if roster.members().values().any(is_undecided) {
        "the endpoints do not agree on a cluster: correct --endpoints, or set --cluster-id"
    } else if roster
        .serving_clusters()
        .iter()
        .any(|id| Some(*id) != roster.cluster())
    {
        "another cluster serves: if it has replaced the gateway's cluster, restart the gateway with its --cluster-id"
    } else {
        "check --endpoints, the network, and that a majority of the members runs"
    };
    format!(
        "no member serves ({}); {remedy}",
        states.as_deref().unwrap_or("no endpoint has an address")
    )
}

/// Returns a warning if a restart of the gateway could choose the wrong cluster.
fn ambiguity(gateway: &Gateway) -> Option<String> {
    let clusters = gateway.roster.borrow().serving_clusters();
    (clusters.len() > 1 && gateway.settings.cluster.is_none()).then(|| {
        let ids = Vec::from_iter(clusters.iter().map(|id| format!("{id:x}"))).join(", ");
        format!("several clusters serve at the endpoints ({ids}); set --cluster-id, or correct --endpoints")
    })
}

fn update_addresses(gateway: &Gateway, directory: &mut Directory, sender: &Sender<Report>) {
    let wanted = directory.addresses(gateway);
    let (mut roster, mut upstreams) = (gateway.roster.borrow_mut(), gateway.upstreams.borrow_mut());
    upstreams.retain(|address, upstream| {
        let is_kept = wanted.contains_key(address) || upstream.connections.count() > 0;
        if is_kept {
            roster.set(*address, Origin::Retired);
        } else {
            tracing::info!(endpoint = %address, "stopped probing an address that is no longer listed");
            roster.remove(*address);
        }
        is_kept
    });
    for (address, (origin, url)) in wanted {
        roster.set(address, origin);
        upstreams.entry(address).or_insert_with(|| {
            match Prober::start(url, address, &gateway.settings, sender) {
                Ok(prober) => Rc::new(Upstream::new(address, prober)),
                Err(error) => fatal(format_args!(
                    "cannot start a thread for probes: {error}; raise the limit on tasks"
                )),
            }
        });
    }
}

fn handle_report(gateway: &Gateway, report: Report, now: Instant) {
    let (mut roster, upstreams) = (gateway.roster.borrow_mut(), gateway.upstreams.borrow());
    let (Report::Probe(address, _) | Report::Members(address, _)) = report;
    let Some(upstream) = upstreams.get(&address) else {
        return;
    };
    match report {
        Report::Members(_, list) => upstream.advertised.set(Some(list)),
        Report::Probe(_, Ok(response)) => {
            upstream.heard.set(now);
            upstream.error.take();
            roster.handle_response(address, response, now);
        }
        Report::Probe(_, Err(error)) if is_overload(&error) => upstream.heard.set(now),
        Report::Probe(_, Err(error)) => {
            upstream.error.replace(error.to_string());
            // The roster measures silence itself, and the other probe connection may work.
            if !is_timeout(&error) {
                roster.handle_failure(address);
            }
        }
    }
}

fn tick(gateway: &Gateway, now: Instant) {
    let (mut roster, upstreams) = (gateway.roster.borrow_mut(), gateway.upstreams.borrow());
    for (address, upstream) in upstreams.iter() {
        roster.handle_traffic(*address, upstream.heard.get());
    }
    let before = roster.cluster();
    let lost = roster.tick(now);
    if let Some(id) = roster
        .cluster()
        .filter(|id| Some(*id) != before && *id != UNIDENTIFIED)
    {
        tracing::info!("using the members of cluster {id:x}");
    }
    for (address, member) in roster.members() {
        let upstream = &upstreams[address];
        if roster.cluster().is_some() || member.state != State::Unidentified {
            log_change(upstream, member);
        }
        if !lost.contains(address) {
            continue;
        }
        let connections = upstream
            .connections
            .ring_if(|activity| roster.resets(member, activity));
        if connections > 0 {
            tracing::warn!(
                endpoint = %address,
                state = member.state.name(),
                patience = ?member.patience.span(),
                connections,
                "resetting the member's connections, because another member serves"
            );
        }
    }
}

fn log_change(upstream: &Upstream, member: &Member) {
    let (endpoint, error) = (upstream.address, upstream.error.borrow());
    let is_brief =
        member.state == State::Suspect || member.state == State::Unreachable && error.is_empty();
    if is_brief || upstream.logged.replace(Some(member.state)) == Some(member.state) {
        return;
    }
    let cluster = member.response.unwrap_or_default().cluster;
    match member.state {
        State::Serving => tracing::info!(%endpoint, "the member serves"),
        State::Learner => {
            tracing::info!(%endpoint, "the member is a learner, and gets no connections until its promotion")
        }
        State::NoLeader => tracing::warn!(%endpoint, "the member has no leader"),
        State::Stalled => {
            tracing::warn!(%endpoint, "the member is behind, and applies no entries; check its disk and its log")
        }
        State::Rejecting => tracing::warn!(%endpoint, "the member closes new connections"),
        State::Suspect | State::Silent => tracing::warn!(%endpoint, "the member does not respond"),
        State::Unreachable => {
            tracing::warn!(%endpoint, "cannot reach the member: {error}; check that it runs, and that this is its client port")
        }
        State::OtherCluster => {
            tracing::warn!(%endpoint, "the member belongs to another cluster, {cluster:x}; correct --endpoints or --cluster-id")
        }
        State::Unidentified => {
            tracing::warn!(%endpoint, "cannot compare the member's cluster id, so it gets no connections; \
                give the gateway a certificate that all members accept")
        }
    }
}
