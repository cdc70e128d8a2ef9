//! Validity of a run in a comparison: missing operations, failures, and the leader's CPU. Pure.

use super::Operation;
use crate::result::{ErrorCount, RunResult};
use crate::workload::{Kind, counted};

/// gRPC code of a missing method.
const UNIMPLEMENTED: &str = "Unimplemented";

/// Returns why a run has not measured this operation; `None` if it has. For example, puts without events are no
/// measurement of watches.
pub(super) fn refusal(operation: Operation, result: &RunResult) -> Option<String> {
    let mut errors = result.each_error();
    if let Some(missing) = errors.find(|(_, code, _)| *code == UNIMPLEMENTED) {
        return Some(describe(missing));
    }
    let count = |kind: Kind| result.count_of(kind.name());
    // Without a successful put the server is overloaded, or ill.
    let silent = operation == Operation::Watch
        && count(Kind::Put) > 0
        && count(Kind::Event) == 0
        && result.partial.is_none();
    silent.then(|| match result.each_error().next() {
        Some(error) => format!("no event came; {}", describe(error)),
        None => "no event came".to_owned(),
    })
}

/// Describes the failures of a run.
pub(super) fn failures(result: &RunResult) -> String {
    let mut reasons: Vec<String> = result.partial.iter().cloned().collect();
    if let Some(first) = result.each_error().next().map(describe) {
        let errors = result.errors();
        let all = errors.saturating_add(result.count());
        reasons.push(format!(
            "{errors} of {all} operations failed, the first ones: {first}"
        ));
    }
    reasons.join("; ")
}

fn describe((operation, code, error): (&str, &str, &ErrorCount)) -> String {
    format!("{operation}: {code}: {}", error.first)
}

/// Describes the leader before and after, and the members on its CPU, because a leader is faster alone on a CPU.
pub(super) fn leader(
    before: Option<usize>,
    after: Option<usize>,
    cpus: &[Option<usize>],
) -> String {
    let one = |leader: Option<usize>| {
        let Some(member) = leader else {
            return "no leader".to_owned();
        };
        let Some(cpu) = cpus.get(member).copied().flatten() else {
            return format!("member {} on any CPU", member + 1);
        };
        let others = cpus.iter().filter(|other| **other == Some(cpu)).count() - 1;
        let company = match others {
            0 => "alone".to_owned(),
            count => format!("with {}", counted(count as u64, "other member")),
        };
        format!("member {} on CPU {cpu}, {company}", member + 1)
    };
    if before == after {
        return one(before);
    }
    format!("{}; at the end {}", one(before), one(after))
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::result::OpResult;

    /// A run with so many successes of each operation.
    pub(in crate::compare) fn result(done: &[(&str, u64)]) -> RunResult {
        let operations = done.iter().map(|(name, count)| {
            let mut operation = OpResult::new(*name);
            for _ in 0..*count {
                operation.latency.record_ns(1_000);
            }
            operation
        });
        RunResult {
            duration: Duration::from_secs(1),
            operations: operations.collect(),
            ..RunResult::begin("")
        }
    }

    /// Goal: an operation that the server does not have, or a watch without an event, is refused; failures are not.
    #[test]
    fn refused_or_not() {
        let check = |operation, run: &RunResult, expected: Option<&str>| {
            assert_eq!(refusal(operation, run).as_deref(), expected);
        };
        let mut run = result(&[("put", 5), ("watch event", 5)]);
        check(Operation::Watch, &run, None);
        run.operations[0].add_error("Unavailable", "gone");
        check(Operation::Watch, &run, None);
        assert_eq!(
            failures(&run),
            "1 of 11 operations failed, the first ones: put: Unavailable: gone"
        );
        let puts = result(&[("put", 5)]);
        check(Operation::Put, &puts, None);
        check(Operation::Watch, &puts, Some("no event came"));
        let mut overloaded = result(&[("put", 0)]);
        overloaded.operations[0].add_error("Unknown", "too many requests");
        check(Operation::Watch, &overloaded, None);
        let mut none = result(&[("put", 5), ("watch event", 0)]);
        none.operations[1].add_error("Unimplemented", "unknown method");
        let expected = "watch event: Unimplemented: unknown method";
        check(Operation::Watch, &none, Some(expected));
    }

    /// Goal: the leader's place tells whether it has its CPU alone, and whether it moved.
    #[test]
    fn places_of_leaders() {
        let check = |before, after, expected: &str| {
            let cpus = [Some(0), Some(1), Some(0), None];
            assert_eq!(leader(before, after, &cpus), expected);
        };
        check(Some(0), Some(0), "member 1 on CPU 0, with 1 other member");
        check(Some(1), Some(1), "member 2 on CPU 1, alone");
        check(Some(3), Some(3), "member 4 on any CPU");
        let moved = "member 2 on CPU 1, alone; at the end no leader";
        check(Some(1), None, moved);
    }
}
