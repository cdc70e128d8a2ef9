//! Effect of a fault on the clients of each member, which do not change to another endpoint.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Failovers;
use super::report::Times;
use super::stream::CLIENTS_FROM;
use super::trial::longest_gap_ns;
use crate::history::{Operation, Request};
use crate::report::{Block, Table};
use crate::result::sum;

/// Puts through one member, from the fault until the end of the trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientView {
    pub member: String,
    /// Longest time without an acknowledgement.
    pub longest_gap_ns: Option<u64>,
    /// Longest response time of an acknowledged put.
    pub slowest_put_ns: Option<u64>,
    pub acknowledged: u64,
    /// Puts with an error or without a response. No put is sent while the member accepts no connection.
    pub failed: u64,
}

impl ClientView {
    pub(super) fn of(
        operations: &[Operation],
        member: usize,
        name: &str,
        fault_ns: u64,
    ) -> ClientView {
        let is_own = |each: &&Operation| {
            each.client == CLIENTS_FROM + member as u32 && matches!(each.request, Request::Put(_))
        };
        let puts = operations.iter().filter(is_own);
        let later = puts.clone().filter(|put| put.returned >= fault_ns);
        let (good, bad): (Vec<_>, Vec<_>) = later.partition(|put| put.revision().is_some());
        ClientView {
            member: name.to_owned(),
            longest_gap_ns: longest_gap_ns(puts, fault_ns, u64::MAX),
            slowest_put_ns: good.iter().map(|put| put.returned - put.invoked).max(),
            acknowledged: good.len() as u64,
            failed: bad.len() as u64,
        }
    }
}

/// Returns a table with the trials in which a member failed apart from its other trials; nothing for older results.
pub(super) fn blocks(found: &Failovers) -> Vec<Block> {
    let mut groups: BTreeMap<_, Vec<&ClientView>> = BTreeMap::new();
    for cell in &found.cells {
        for trial in &cell.trials {
            for (member, view) in trial.clients.iter().enumerate() {
                groups
                    .entry((cell.settings, member == trial.member, view.member.as_str()))
                    .or_default()
                    .push(view);
            }
        }
    }
    if groups.is_empty() {
        return Vec::new();
    }
    let rows = Vec::from_iter(groups);
    let gaps = |views: &[&ClientView]| Times::new(views.iter().map(|view| view.longest_gap_ns));
    let mut table = Table::of(&rows);
    if found.cells.len() > 1 {
        table = table.name("heartbeat, timeout", |((both, ..), _)| {
            both.map_or_default(|both| both.to_string())
        });
    }
    let table = table
        .name("clients of", |((.., name), _)| *name)
        .name("fault at", |((_, has_failed, _), _)| {
            if *has_failed {
                "this member"
            } else {
                "another member"
            }
        })
        .count("trials", |(_, views)| views.len() as u64)
        .number("gap p50", |(_, views)| gaps(views).percentile(0.5))
        .number("max", |(_, views)| gaps(views).at(1.0))
        .time("slowest put", |(_, views)| {
            views.iter().filter_map(|view| view.slowest_put_ns).max()
        })
        .count("acknowledged", |(_, views)| {
            sum(views.iter().map(|view| view.acknowledged))
        })
        .count("failed", |(_, views)| {
            sum(views.iter().map(|view| view.failed))
        });
    let text = "A gap is the longest time without an acknowledged put. At the failed member it includes fault and rejoin.";
    vec![table.block(), Block::Text(text.to_owned())]
}

#[cfg(test)]
mod tests {
    use super::super::check::tests::put;
    use super::*;

    /// Goal: the puts of other members neither shorten a gap nor count, and neither do those before the fault.
    #[test]
    fn view_of_one_member() {
        let puts = [
            (1, (0, 1), None),
            (1, (0, 9), Some(1)),
            (0, (20, 30), Some(2)),
            (1, (11, 40), None),
            (1, (45, 50), Some(3)),
        ];
        let puts = puts.map(|(member, times, revision)| Operation {
            client: CLIENTS_FROM + member,
            ..put("a", times, revision)
        });
        let view = ClientView::of(&puts, 1, "m2", 10);
        assert_eq!(
            (
                view.longest_gap_ns,
                view.slowest_put_ns,
                view.acknowledged,
                view.failed
            ),
            (Some(41), Some(5), 1, 1)
        );
    }
}
