//! Check of `--endpoints`, for commands that combine the responses of several members.

use std::collections::BTreeMap;

use kontiki_client::{Client, in_parallel};

use crate::terminal::failure::{Failure, Outcome};

/// Fails if two endpoints that respond in time belong to different clusters.
pub(crate) fn check_one_cluster(endpoints: &mut [Client]) -> Outcome {
    let found = in_parallel(endpoints, |one| {
        Some((one.identify().ok()?, one.endpoint().to_owned()))
    });
    let clusters = BTreeMap::from_iter(found.into_iter().flatten());
    if clusters.len() <= 1 {
        return Ok(());
    }
    let texts = clusters
        .iter()
        .map(|(cluster, name)| format!("{name} to {cluster:x}"));
    Err(Failure::error(format!(
        "the endpoints belong to different clusters ({}): correct --endpoints",
        Vec::from_iter(texts).join(", ")
    )))
}
