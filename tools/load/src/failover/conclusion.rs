//! Choice between the present timeouts and the best pair of a sweep. Pure.

use kontiki_client::advice::choice::{Alternative, is_clearly_faster, present_name};

use super::opening::{failover_ns, spurious};
use super::report::Times;
use super::{Cell, Failovers};
use crate::cluster::Settings;
use crate::report::number::{counted, time};

/// Returns the sentence for a complete sweep; `None` unless it has measured the present timeouts. `method` ends it.
pub(super) fn sentence(found: &Failovers, method: &str) -> Option<String> {
    let (first, rest) = found.cells.split_first()?;
    let (source, present) = (first.present_source.as_ref()?, Cost::of(first)?);
    let name = present_name(source, present.settings.election_ms);
    // A sweep is too short to meet the rare delays that the advice allows for.
    let others = rest.iter().filter_map(Cost::of).filter(|other| {
        Some(other.settings.election_ms) >= found.advice_ms && other.settings != present.settings
    });
    let Some(best) = others.min_by_key(|other| (other.elections, other.settings.election_ms))
    else {
        return Some(format!(
            "Keep {name} ({present}), because no alternative was measured; {method}."
        ));
    };
    let alternative = Alternative {
        heartbeat_ms: best.settings.heartbeat_ms,
        election_ms: best.settings.election_ms,
        cost: best.to_string(),
    };
    let choice = alternative.sentence(&format!("{name} ({present})"), !best.is_below(&present));
    Some(format!("{choice}; {method}."))
}

struct Cost {
    settings: Settings,
    median_ns: u64,
    elections: u64,
}

impl Cost {
    fn of(cell: &Cell) -> Option<Cost> {
        let failovers = Times::new(cell.timed().map(failover_ns));
        Some(Cost {
            settings: cell.settings?,
            median_ns: failovers.quantile(0.5)??,
            elections: spurious(cell)?,
        })
    }

    fn is_below(&self, other: &Cost) -> bool {
        // If a shorter timeout had fewer elections, or a longer timeout faster failovers, that was chance.
        if self.settings.election_ms >= other.settings.election_ms {
            return self.elections < other.elections;
        }
        self.elections == 0 && is_clearly_faster(self.median_ns, other.median_ns)
    }
}

impl std::fmt::Display for Cost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "failover in {}, {}",
            time(self.median_ns),
            counted(self.elections, "spurious election")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::opening::tests::cell;
    use super::*;

    /// Takes the timeout and the spurious elections of each cell, the present setting first.
    fn check(cells: &[(u64, u64)], advice_ms: u64, expected: &str) {
        let mut found = Failovers {
            advice_ms: Some(advice_ms),
            cells: cells
                .iter()
                .map(|&(ms, elections)| cell(ms, &[ms + 10], elections))
                .collect(),
            ..Failovers::default()
        };
        assert_eq!(sentence(&found, ""), None);
        found.cells[0].present_source = Some("adaptive".to_owned());
        let text = sentence(&found, "").expect("a conclusion");
        assert!(text.contains(expected), "{text}");
    }

    /// Goal: only fewer elections or a clearly faster failover replace the present setting, and never below the advice.
    #[test]
    fn keeps_or_replaces() {
        check(
            &[(250, 0), (1_045, 0), (2_090, 0)],
            2_090,
            "Keep the adaptive timeout, now 250 ms (failover in 260 ms, 0 spurious elections) rather than a fixed 2090 ms \
             (failover in 2.10 s, 0 spurious elections)",
        );
        check(
            &[(250, 2), (500, 1), (1_000, 0)],
            500,
            "--election-timeout 1000`",
        );
        check(
            &[(1_000, 0), (125, 0), (250, 0)],
            250,
            "--election-timeout 250`",
        );
        check(&[(1_000, 0), (250, 1)], 250, "Keep");
        check(&[(314, 0), (250, 0)], 250, "Keep");
        check(&[(315, 0), (250, 0)], 250, "Run");
        check(&[(250, 0)], 250, "no alternative");
    }
}
