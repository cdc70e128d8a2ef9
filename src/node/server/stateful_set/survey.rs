//! Asks the pods for their member lists, all at the same time, over the peer port and its TLS.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use kontiki_engine::base::ClusterId;
use kontiki_host::dial::dns::is_unknown_name;
use kontiki_replica::transport::join::{ClusterView, JoinError, probe};
use kontiki_runtime::io::dns::{find_absolute, search_domains};
use kontiki_runtime::io::executor::timeout;
use kontiki_runtime::tls::Tls;

use super::plan::{History, Listed, Obstacle, Pod, View};
use crate::config::StatefulSet;
use crate::limits::PEER_PROBE_TIMEOUT;

/// Time for one pod. Connections have shorter timeouts, so only a lookup takes this long. With the default options, each
/// silent search domain takes 10 s.
const PROBE_TIME_MAX: Duration = Duration::from_secs(25);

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
            if pod != Pod::Unreachable {
                return (pod, response);
            }
            let seems_unknown =
                matches!(&response, Err(JoinError::Resolve(error)) if is_unknown_name(error));
            let check = async {
                let (host, own) = (&set.hosts[ordinal], &set.hosts[set.ordinal]);
                find_name(host, own, &search_domains().await?, find_absolute).await
            };
            match timeout(PROBE_TIME_MAX, check).await {
                Ok(Ok(Name::Absent(error))) => (Pod::Unresolved, Err(JoinError::Resolve(error))),
                Ok(Ok(Name::NotInDns)) if seems_unknown => (Pod::Unresolved, response),
                Ok(Err(error)) if seems_unknown => (pod, Err(JoinError::Resolve(error))),
                _ => (pod, response),
            }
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

/// State of a pod's name in DNS.
#[derive(Debug)]
enum Name {
    Present,
    /// Unknown in the domain that has this pod's own name.
    Absent(io::Error),
    /// Unknown in all domains, like this pod's own name. A hosts file may have both.
    NotInDns,
}

/// Looks `host` up as an absolute name, and then in each search domain. Only the domain that has this pod's `own` host
/// proves an absence. Another one may fail, or give an address even to pods that do not exist.
async fn find_name(
    host: &str,
    own: &str,
    search: &[String],
    lookup: impl AsyncFn(String) -> io::Result<()>,
) -> io::Result<Name> {
    let mut outcome = Ok(Name::NotInDns);
    let search = search.iter().filter(|_| !host.ends_with('.'));
    for domain in std::iter::once("").chain(search.map(String::as_str)) {
        let absolute = |host| format!("{}.", format!("{host}.{domain}").trim_end_matches('.'));
        match lookup(absolute(host)).await {
            Ok(()) => return Ok(Name::Present),
            Err(error) if !is_unknown_name(&error) => outcome = Err(error),
            Err(error) if lookup(absolute(own)).await.is_ok() => return Ok(Name::Absent(error)),
            Err(_) => {}
        }
    }
    outcome
}

fn classify(set: &StatefulSet, ordinal: usize, response: &Result<ClusterView, JoinError>) -> Pod {
    let Ok(view) = response else {
        return Pod::Unreachable;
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
    use kontiki_host::dial::dns::unknown_name;

    use super::*;

    /// Goal: for long and short names, only the pods' own domain decides. A wildcard or a failure elsewhere does not,
    /// and a failure there is no absence.
    #[test]
    fn search_domains_prove_nothing() {
        let lookup = async |name: String| {
            let exists =
                name.ends_with(".wild.") || ["a-0.b.local.", "a-1.b.local."].contains(&&*name);
            let error = match name == "a-3.b.local." || name.ends_with(".broken.") {
                true => io::Error::other("the server has failed"),
                false => unknown_name(&name),
            };
            exists.then_some(()).ok_or(error)
        };
        let find = |ordinal: usize, domain: &str, search: &str| {
            let [host, own] = [ordinal, 0].map(|ordinal| format!("a-{ordinal}.{domain}"));
            let search: Vec<_> = search.split(' ').map(str::to_owned).collect();
            futures_lite::future::block_on(find_name(&host, &own, &search, &lookup))
        };
        for domain in ["b", "b.local", "b.local."] {
            let search = "broken local. wild";
            assert!(matches!(find(1, domain, search), Ok(Name::Present)));
            assert!(matches!(find(2, domain, search), Ok(Name::Absent(_))));
            assert!(find(3, domain, "local other").is_err());
        }
        assert!(matches!(find(1, "c", "local ."), Ok(Name::NotInDns)));
    }
}
