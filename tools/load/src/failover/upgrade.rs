//! Upgrade under load: one build of the server replaces another, member after member, and gives way to it again.
//!
//! The older build can return while at least one member runs it. After that the cluster may write what only the newer
//! one can read, so all members are upgraded only at the end. Owns the order; must never start a member.

use serde::{Deserialize, Serialize};

/// Number of times that all members but one are upgraded and taken back, before the whole upgrade.
const RETURNS: usize = 3;

/// Direction of a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// From the older build to the newer one.
    Upgrade,
    /// Back to the older build.
    Downgrade,
}

impl Change {
    pub fn name(self) -> &'static str {
        match self {
            Change::Upgrade => "upgrade",
            Change::Downgrade => "downgrade",
        }
    }
}

/// Returns the replacements of a whole upgrade, one for each trial.
pub(super) fn changes(members: usize) -> Vec<Change> {
    let there = vec![Change::Upgrade; members - 1];
    let back = vec![Change::Downgrade; members - 1];
    let mut changes = [there, back].concat().repeat(RETURNS);
    changes.extend(vec![Change::Upgrade; members]);
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the newer build runs on all members at the end, and never before, because the older one could not return.
    #[test]
    fn last_member_is_upgraded_last() {
        for members in 3..=7 {
            let mut upgraded = 0;
            let mut counts = Vec::new();
            for change in changes(members) {
                match change {
                    Change::Upgrade => upgraded += 1,
                    Change::Downgrade => upgraded -= 1,
                }
                counts.push(upgraded);
            }
            let whole = counts.iter().position(|count| *count == members);
            assert_eq!(whole, Some(counts.len() - 1), "{counts:?}");
        }
    }
}
