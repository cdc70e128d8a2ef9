//! Where the calls of clients go: through each new member to the source, elsewhere, or directly to the source.

use std::collections::BTreeMap;

use kontiki_client::identity;
use kontiki_client::metrics::Metrics;
use kontiki_client::{Client, Fallback, TICK, in_parallel, pause};
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_engine::shard::event::MigrationRefusal;
use kontiki_etcd::api::pb::etcdserverpb::{LeaseKeepAliveRequest, ResponseHeader};
use kontiki_etcd::api::pb::kontiki::{MigrationPhase, MigrationResponse};
use kontiki_etcd::api::status::NOT_FOR_LEARNERS;

use super::history::unreadable;
use super::{note, refusal};
use crate::changes::stream::read_header;
use crate::terminal::failure::{Failure, Outcome};

/// Readings of the metrics that must all show streams of clients at the source.
const STREAM_SAMPLES: usize = 8;

/// Fate of a call that a client makes at a new member.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Passage {
    /// Has the source's revision, if the call was a read that the source has permitted.
    #[error("passes clients through")]
    Source(Option<i64>),
    #[error("does not pass clients to the source: it has no --migrate-from")]
    Rejected,
    #[error("cannot be reached: {0}")]
    MemberDown(String),
    #[error("gets no response from the source: {0}")]
    SourceDown(String),
    /// Writes may go to a cluster that is not copied.
    #[error("does not pass clients to the source: {0}. Check its --migrate-from")]
    Elsewhere(String),
}

/// Makes a call through each member. Returns the endpoints, each with the fate of its call.
pub(super) fn survey(
    target: &mut Client,
    mut source: Option<&mut Client>,
    state: &MigrationResponse,
) -> Outcome<Vec<(String, Passage)>> {
    let mut source_revision = || {
        let header = source.as_mut().map(|source| read_header(source, ""));
        Outcome::Ok(
            header
                .transpose()
                .map_err(unreadable)?
                .map(|header| header.revision),
        )
    };
    let ask = |member: &mut Client| (member.endpoint().to_owned(), passage(member, state));
    let before = source_revision()?;
    let mut found = in_parallel(&mut target.split(true)?, ask);
    // The advertised URLs may be for another network.
    if (found.iter()).all(|(_, passage)| matches!(passage, Passage::MemberDown(_))) {
        found = in_parallel(&mut target.split(false)?, ask);
    }
    // Two clusters with the same peer URLs and token have the same id, as all with the default flags do.
    if let Some((before, after)) = before.zip(source_revision()?) {
        for (_, passage) in &mut found {
            if let Passage::Source(Some(revision)) = *passage
                && !(before..=after).contains(&revision)
            {
                *passage = Passage::Elsewhere(format!(
                    "its calls reach a cluster at revision {revision}, and the source is at {after}"
                ));
            }
        }
    }
    Ok(found)
}

/// Fails if a member may pass writes to another cluster than the source. Warns of members that could not be checked.
pub(super) fn check_none_elsewhere(members: &[(String, Passage)]) -> Outcome {
    for (endpoint, passage) in members {
        match passage {
            Passage::Elsewhere(_) => return Err(Failure::error(format!("{endpoint} {passage}"))),
            Passage::MemberDown(_) => note(&format!("Warning: {endpoint} {passage}")),
            Passage::Source(_) | Passage::Rejected | Passage::SourceDown(_) => {}
        }
    }
    Ok(())
}

fn passage(member: &mut Client, state: &MigrationResponse) -> Passage {
    let mut own = member.fork();
    own.require_cluster(state.header.unwrap_or_default().cluster_id);
    if let Err(error) = own.connect(own.deadline()) {
        return Passage::MemberDown(error.to_string());
    }
    (member.settings.is_local, member.token) = (false, None);
    // The source must get only its own password, and a cluster that rejects it is not the source.
    if let Some(Fallback::Login(login)) = member.settings.fallback.take() {
        member.settings.access.login = Some(login);
    }
    // Renewals pass while other calls are held, but their revision may be old.
    let is_held = state.phase() == MigrationPhase::Holding;
    let header = match is_held {
        true => renew_nothing(member),
        false => read_header(member, ""),
    };
    let foreign_count = member.metrics().sum("kontiki_migration_foreign_urls");
    match header {
        Err(error) if error.is(refusal(MigrationRefusal::IsCopy)) => Passage::Rejected,
        Err(Failure::Client(error)) if error.cause().is(NOT_FOR_LEARNERS) => Passage::Rejected,
        // The member has no certificate with this command's name, so the source has rejected the call.
        Err(error) if error.is(AuthError::UserEmpty) => Passage::Source(None),
        Err(error) if !error.is_transient() => Passage::Elsewhere(error.to_string()),
        _ if foreign_count > Some(0.0) => {
            Passage::Elsewhere("its log names a URL that belongs to another cluster".to_owned())
        }
        Err(error) => Passage::SourceDown(error.to_string()),
        Ok(header) => match identity::check(header.cluster_id, state.source) {
            Ok(()) => Passage::Source((!is_held).then_some(header.revision)),
            Err(error) => Passage::Elsewhere(error.to_string()),
        },
    }
}

fn renew_nothing(member: &mut Client) -> Outcome<ResponseHeader> {
    let response = member.call(&LeaseKeepAliveRequest { id: 0 })?;
    Ok(response.header.unwrap_or_default())
}

/// Warns if the source has more watch and keep-alive streams than the new members pass through. Clients without such a
/// stream go unnoticed, and so do all clients of a source without metrics.
pub(super) fn warn_of_clients(source: &mut Client, target: &mut Client) {
    let [mut source, mut target] =
        [source, target].map(|side| side.split(true).unwrap_or_default());
    let passed = |page: &Metrics| {
        page.sum("kontiki_migration_passed_streams")
            .unwrap_or_default()
    };
    // The two sides cannot be read at one instant, so short streams add to the difference. A stream that stays is in
    // each sample.
    let mut direct = f64::MAX;
    for _ in 0..STREAM_SAMPLES {
        let (before, open) = (sum(&mut target, passed), sum(&mut source, open_streams));
        // `migrate start` has one.
        direct = direct.min(open - before.max(sum(&mut target, passed)) - 1.0);
        if direct <= 0.0 {
            return;
        }
        pause(TICK);
    }
    note(&format!(
        "Warning: the source has about {direct} watch or keep-alive streams of clients that have not moved. A Go client \
         keeps its streams when its endpoints change, so restart it"
    ));
}

/// Adds up a number from the metrics of each member. Drops the URLs that have none, because they may be slow to fail.
fn sum(members: &mut Vec<Client>, count: fn(&Metrics) -> f64) -> f64 {
    let counts = in_parallel(members.iter_mut(), |member| {
        let page = member.metrics();
        let (id, _) = page.series("etcd_server_id").next()?;
        Some((id.to_owned(), count(&page)))
    });
    let mut results = counts.iter();
    members.retain(|_| results.next().is_some_and(Option::is_some));
    // A member may have several client URLs.
    BTreeMap::from_iter(counts.into_iter().flatten())
        .values()
        .sum()
}

fn open_streams(page: &Metrics) -> f64 {
    let count = |name| -> f64 {
        let is_stream = |labels: &str| labels.contains(r#"grpc_type="bidi_stream""#);
        page.series(name)
            .filter(|series| is_stream(series.0))
            .map(|series| series.1)
            .sum()
    };
    count("grpc_server_started_total") - count("grpc_server_handled_total")
}
