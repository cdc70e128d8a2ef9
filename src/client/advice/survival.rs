//! Whether a cluster, and each application behind a gateway, survives the loss of any one member.
//!
//! Voters that serve today can still depend on one member: a leader needs a connection of its own to each member of its
//! majority. The judgement rests on the members' own views of their data and their peers.

use kontiki_etcd::api::pb::etcdserverpb::Member;

use super::findings::{Finding, finding, missing_data};
use crate::metrics::Metrics;

/// Fewest voters that can survive a loss.
const VOTERS_MIN: usize = 3;
const REPAIR: &str =
    "Repair these members, or the network and the peer certificates. Stop no member until then.";

/// Voters, and what is known about them.
pub struct Survival<'a> {
    voters: Vec<Voter<'a>>,
}

/// Report of one member. An empty page tells nothing about its connections.
pub struct View<'a> {
    pub id: u64,
    pub metrics: &'a Metrics,
    /// Whether the member completes a linearizable read.
    pub serves: bool,
}

/// A TCP gateway, and the ids of the members that respond to its host.
pub struct Gateway<'a> {
    pub name: &'a str,
    pub reached: Vec<u64>,
}

struct Voter<'a> {
    id: u64,
    name: String,
    metrics: Option<&'a Metrics>,
    /// Reason why no majority can count on this voter.
    fault: Option<&'static str>,
}

impl<'a> Survival<'a> {
    /// Learners are ignored. A voter without a view is judged by the views of its peers.
    pub fn new<'m>(
        members: impl IntoIterator<Item = &'m Member>,
        views: &[View<'a>],
    ) -> Survival<'a> {
        let voter = |member: &Member| {
            let view = views.iter().find(|view| view.id == member.id);
            let metrics = view.map(|view| view.metrics);
            Voter {
                id: member.id,
                name: match member.name.as_str() {
                    "" => format!("{:x}", member.id),
                    name => name.to_owned(),
                },
                // A proxy or a migration may have led to another member.
                metrics: metrics.filter(|metrics| metrics.member_id() == Some(member.id)),
                fault: match view {
                    Some(view) if !view.serves => Some("does not serve"),
                    _ => metrics.and_then(missing_data).map(|_| "has lost its files"),
                },
            }
        };
        let voters = members.into_iter().filter(|member| !member.is_learner);
        Survival {
            voters: voters.map(voter).collect(),
        }
    }

    /// Returns false if the voters are too few to survive a loss in any state.
    #[must_use]
    pub fn has_enough_voters(&self) -> bool {
        self.voters.len() >= VOTERS_MIN
    }

    /// Returns the risk if the other voters have no majority without this member.
    #[must_use]
    pub fn risk_without(&self, id: u64) -> Option<Finding> {
        self.risk_of_stop(self.voters.iter().filter(|voter| voter.id == id))
    }

    /// Returns the risks of the cluster and of each gateway. Too few voters are no risk here, since no repair helps.
    #[must_use]
    pub fn risks(&self, gateways: &[Gateway]) -> Vec<Finding> {
        let of_gateways = gateways.iter().filter_map(|gateway| self.risk_of(gateway));
        let of_cluster = self.risk_of_stop(self.voters.iter());
        of_cluster.into_iter().chain(of_gateways).collect()
    }

    /// Returns the risk if these voters, which remain after a removal, cannot elect a leader.
    #[must_use]
    pub fn risk_of_remainder(&self) -> Option<Finding> {
        (!self.voters.is_empty() && self.serving_without(None).is_empty()).then(|| {
            let causes = self.causes().join("; ");
            finding(
                format!("the removal of the retired hosts would stop the cluster: {causes}"),
                REPAIR,
            )
        })
    }

    /// Returns a warning if a voter counts as working only because its peers are connected to it.
    #[must_use]
    pub fn unchecked(&self) -> Option<String> {
        let is_connected = |voter: &&Voter| {
            self.voters
                .iter()
                .any(|peer| peer.id != voter.id && peer.is_linked(voter))
        };
        let silent = self
            .voters
            .iter()
            .filter(|voter| voter.metrics.is_none())
            .filter(is_connected);
        let names = Vec::from_iter(silent.map(|voter| voter.name.as_str())).join(", ");
        (self.has_enough_voters() && !names.is_empty()).then(|| {
            format!(
                "no metrics of {names} were read, so the check of a member's loss is incomplete"
            )
        })
    }

    fn risk_of_stop<'v>(&'v self, lost: impl Iterator<Item = &'v Voter<'v>>) -> Option<Finding> {
        let critical = self.critical(lost, |serving| serving.is_empty())?;
        Some(finding(
            format!(
                "the loss of {critical} would stop the cluster: {}",
                self.causes().join("; ")
            ),
            REPAIR,
        ))
    }

    fn risk_of(&self, gateway: &Gateway) -> Option<Finding> {
        let is_reached = |voter: &Voter| gateway.reached.contains(&voter.id);
        let is_stranded = |serving: &[&Voter]| {
            !serving.is_empty() && !serving.iter().any(|voter| is_reached(voter))
        };
        let critical = self.critical(self.voters.iter(), is_stranded)?;
        let unreached = self.voters.iter().filter(|voter| !is_reached(voter));
        let unreached = Vec::from_iter(unreached.map(|voter| voter.name.as_str()));
        Some(finding(
            format!(
                "the loss of {critical} would cut off the gateway on {}, which does not reach {}",
                gateway.name,
                unreached.join(", ")
            ),
            "Check the network from that host to the client ports, and that the gateway lists all members.",
        ))
    }

    /// Names the critical voters among `lost`. For each loss, `is_harmful` gets the voters that would still serve.
    fn critical<'v>(
        &'v self,
        lost: impl Iterator<Item = &'v Voter<'v>>,
        is_harmful: impl Fn(&[&Voter]) -> bool,
    ) -> Option<String> {
        let critical = lost.filter(|lost| is_harmful(&self.serving_without(Some(lost.id))));
        let names = Vec::from_iter(critical.map(|voter| voter.name.as_str()));
        (self.has_enough_voters() && !names.is_empty()).then(|| names.join(" or "))
    }

    /// Returns the voters that can lead after a loss, or that are connected to such a voter.
    fn serving_without(&self, lost: Option<u64>) -> Vec<&Voter<'a>> {
        let is_usable = |voter: &&Voter| Some(voter.id) != lost && voter.fault.is_none();
        let usable = Vec::from_iter(self.voters.iter().filter(is_usable));
        let can_lead = |leader: &Voter| {
            let followers = usable.iter().filter(|voter| leader.is_linked(voter));
            2 * followers.count() > self.voters.len()
        };
        let serves = |voter: &&Voter| {
            usable
                .iter()
                .any(|leader| leader.is_linked(voter) && can_lead(leader))
        };
        usable.iter().copied().filter(serves).collect()
    }

    fn causes(&self) -> Vec<String> {
        let mut causes = Vec::new();
        for (place, voter) in self.voters.iter().enumerate() {
            if let Some(fault) = voter.fault {
                causes.push(format!("{} {fault}", voter.name));
                continue;
            }
            let later = self.voters[place + 1..].iter();
            let cut = later.filter(|peer| peer.fault.is_none() && !voter.is_linked(peer));
            causes.extend(
                cut.map(|peer| format!("{} and {} are not connected", voter.name, peer.name)),
            );
        }
        causes
    }
}

impl Voter<'_> {
    /// Returns false if either end reports no connection.
    fn is_linked(&self, peer: &Voter) -> bool {
        let reports = |one: &Voter, other: &Voter| {
            one.metrics
                .is_none_or(|page| page.is_connected_to(other.id))
        };
        self.id == peer.id || (reports(self, peer) && reports(peer, self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `judge` on members named by the hex digits in `names`. In `state`, "ab" is a cut that only a reports. A member
    /// may also be "a:silent", "a:down", "a:deleted" or "a:learner".
    fn with<T>(names: &str, state: &str, judge: impl Fn(&Survival) -> T) -> T {
        let has = |word: String| state.split(' ').any(|found| found == word);
        let members = Vec::from_iter(names.chars().map(|name| Member {
            id: id(name),
            name: name.into(),
            is_learner: has(format!("{name}:learner")),
            ..Member::default()
        }));
        let pages = Vec::from_iter(names.chars().map(|own| {
            let is_deleted = u8::from(has(format!("{own}:deleted")));
            let mut page = format!(
                "etcd_server_id{{server_id=\"{own}\"}} 1\nkontiki_data_missing{{reason=\"deleted\"}} {is_deleted}\n"
            );
            for peer in names.chars() {
                let is_up = u8::from(!has(format!("{own}{peer}")));
                page += &format!("etcd_network_active_peers{{Local=\"{own}\",Remote=\"{peer}\"}} {is_up}\n");
            }
            (own, Metrics(page))
        }));
        let heard = pages
            .iter()
            .filter(|(own, _)| !has(format!("{own}:silent")));
        let views = Vec::from_iter(heard.map(|(own, metrics)| View {
            id: id(*own),
            metrics,
            serves: !has(format!("{own}:down")),
        }));
        judge(&Survival::new(&members, &views))
    }

    fn id(name: char) -> u64 {
        name.to_digit(16).unwrap().into()
    }

    /// `reached` names the members that a gateway reaches.
    #[track_caller]
    fn check(names: &str, state: &str, reached: &str, expected: &[&str]) {
        let reached = reached.chars().map(id).collect();
        let gateways = [Gateway {
            name: "app",
            reached,
        }];
        let risks = with(names, state, |survival| survival.risks(&gateways));
        let facts = risks
            .iter()
            .map(|risk| risk.fact.trim_start_matches("the loss of "));
        assert_eq!(Vec::from_iter(facts), expected);
    }

    /// Goal: a cut or a faulty member is a risk exactly if some loss then leaves no leader with a majority.
    #[test]
    fn names_the_critical_members() {
        let cut = "a would stop the cluster: b and c are not connected";
        check("abc", "", "abc", &[]);
        check("abc", "bc", "abc", &[cut]);
        check("abc", "cb b:silent", "abc", &[cut]);
        check("abcd", "bc d:learner", "abc", &[cut]);
        check(
            "abc",
            "c:down",
            "abc",
            &["a or b would stop the cluster: c does not serve"],
        );
        check(
            "abc",
            "a:deleted",
            "abc",
            &["b or c would stop the cluster: a has lost its files"],
        );
        check("abcde", "e:down bc", "abcd", &[]);
        check(
            "abcde",
            "bc bd be cd ce",
            "abcde",
            &[
                "a would stop the cluster: b and c are not connected; b and d are not connected; b and e are not \
             connected; c and d are not connected; c and e are not connected",
            ],
        );
        check("ab", "ab", "a", &[]);
    }

    /// Goal: a gateway needs a second member, and that member must reach a leader without the first.
    #[test]
    fn names_the_members_that_a_gateway_needs() {
        let stranded = "a would cut off the gateway on app, which does not reach";
        check("abc", "", "ab", &[]);
        check("abc", "", "a", &[&format!("{stranded} b, c")]);
        check("abcde", "bc bd be", "ab", &[&format!("{stranded} c, d, e")]);
    }

    /// Goal: only the restart of a critical member is a risk, and a connected voter without a report is named.
    #[test]
    fn judges_one_restart() {
        let is_risky = |name| with("abc", "bc", |all| all.risk_without(id(name)).is_some());
        assert_eq!(['a', 'b', 'c'].map(is_risky), [true, false, false]);
        assert_eq!(with("abc", "b:silent ab cb", |all| all.unchecked()), None);
        let warning = with("abc", "b:silent", |all| all.unchecked());
        assert!(warning.unwrap().contains("no metrics of b were read"));
    }

    /// Goal: a removal is a risk only if the remaining voters cannot elect a leader.
    #[test]
    fn judges_a_removal() {
        let is_risky = |names, state| with(names, state, |rest| rest.risk_of_remainder().is_some());
        assert!(is_risky("ab", "ab"));
        assert!(!is_risky("ab", "") && !is_risky("a", "") && !is_risky("abc", "ab"));
    }
}
