//! Asks the pods for their member lists, all at the same time, over the peer port and its TLS.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use kontiki_engine::base::ClusterId;
use kontiki_engine::base::limits::PEER_PROBE_TIMEOUT;

use super::plan::{History, Listed, Obstacle, Pod, View};
use crate::config::StatefulSet;
use crate::io::dns::{is_unknown_name, resolve};
use crate::io::executor::timeout;
use crate::tls::Tls;
use crate::transport::join::{ClusterView, JoinError, probe};

/// Time for one pod. Connections have shorter timeouts, so only a lookup takes this long.
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);

/// Responses of the first pods, by ordinal.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) pods: Vec<Pod>,
    pub(super) responses: Vec<Result<ClusterView, JoinError>>,
}

impl Survey {
    /// Asks the pods with the ordinals below `count`.
    pub(super) async fn take(set: &StatefulSet, tls: &Tls, count: usize) -> Survey {
        let ask = async |ordinal| {
            let url = set.peer_url(ordinal);
            let response =
                timeout(PROBE_TIME_MAX, probe(&url, Some(tls), PEER_PROBE_TIMEOUT)).await;
            let response =
                response.unwrap_or_else(|late| Err(JoinError::Resolve(io::Error::other(late))));
            let pod = classify(set, ordinal, &response);
            if pod == Pod::Unreachable {
                let lookup = async |name: String| resolve(&name, 0).await.map(drop);
                let absence = absence(&set.hosts[ordinal], &set.hosts[set.ordinal], lookup);
                if let Ok(Some(error)) = timeout(PROBE_TIME_MAX, absence).await {
                    return (Pod::Unresolved, Err(JoinError::Resolve(error)));
                }
            }
            (pod, response)
        };
        let (pods, responses) = join_all((0..count).map(ask)).await.into_iter().unzip();
        Survey { pods, responses }
    }

    /// Returns the text of an obstacle, with the error of a silent pod.
    pub(super) fn explain(&self, obstacle: Obstacle) -> String {
        if let Obstacle::Silent(ordinal) = obstacle
            && let Some(Err(error)) = self.responses.get(ordinal)
        {
            return format!("{obstacle} ({error})");
        }
        obstacle.to_string()
    }
}

/// Returns the error for `host` if it is unknown as an absolute name. A search domain may fail, or give an address even to
/// pods that do not exist. If this pod's `own` host is no absolute name either, the error proves nothing.
async fn absence(
    host: &str,
    own: &str,
    lookup: impl AsyncFn(String) -> io::Result<()>,
) -> Option<io::Error> {
    let absolute = |host: &str| format!("{}.", host.trim_end_matches('.'));
    let error = lookup(absolute(host)).await.err().filter(is_unknown_name)?;
    lookup(absolute(own)).await.is_ok().then_some(error)
}

fn classify(set: &StatefulSet, ordinal: usize, response: &Result<ClusterView, JoinError>) -> Pod {
    let view = match response {
        Ok(view) => view,
        Err(JoinError::Resolve(error)) if is_unknown_name(error) => return Pod::Unresolved,
        Err(_) => return Pod::Unreachable,
    };
    if view.first_members.is_empty() {
        // A cached name may lead to an address that another pod has by now. All pods have the same certificate.
        let own = ClusterView::of_waiting(set.peer_url(ordinal), view.cluster());
        return match (*view == own, view.cluster()) {
            (false, _) => Pod::Unreachable,
            (true, ClusterId(0)) => Pod::Empty,
            (true, _) => Pod::Removed,
        };
    }
    let members = view.members.iter().map(|member| Listed {
        id: member.id(),
        ordinal: set.ordinal_of(&member.peer_urls),
        has_started: member.has_started,
    });
    Pod::Member(View {
        history: History {
            cluster: view.cluster(),
            restored_from: view.restored_from,
        },
        index: view.index,
        members: members.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a pod that only a wildcard resolves is absent. Pods whose names need a search domain, or whose lookup
    /// fails, are not.
    #[test]
    fn wildcard_in_search_domain() {
        let lookup = async |name: String| {
            let exists = !name.ends_with('.') || ["a-0.b.local.", "a-1.b.local."].contains(&&*name);
            let text = match &*name {
                "a-3.b.local." => "Temporary failure in name resolution",
                _ => "Name or service not known",
            };
            exists.then_some(()).ok_or(io::Error::other(text))
        };
        let is_absent =
            |host, own| futures_lite::future::block_on(absence(host, own, &lookup)).is_some();
        assert!(is_absent("a-2.b.local", "a-0.b.local"));
        assert!(!is_absent("a-1.b.local", "a-0.b.local"));
        assert!(!is_absent("a-3.b.local", "a-0.b.local"));
        assert!(!is_absent("a-1.b", "a-0.b"));
    }
}
