//! Report of `kontiki recover --salvage` about a shard: the repaired and the lost parts, and the number of keys.

use std::fmt::Write as _;

use kontiki_datadir::partial::require_whole;
use kontiki_engine::base::limits::SALVAGE_LEASE_SECONDS;

use super::Salvaged;

/// Lost parts of a log that a report lists.
const SALVAGE_GAPS_SHOWN_MAX: usize = 20;

impl Salvaged {
    /// Appends the report to `lines`.
    pub(super) fn describe(&self, log_damage: Option<&str>, lines: &mut String) {
        if let Some((path, losses)) = &self.checkpoint {
            let (path, repaired, lost) = (path.display(), losses.mended_blocks, losses.lost_blocks);
            if repaired > 0 {
                let _ = writeln!(
                    lines,
                    "repaired    {path}: blocks with one flipped bit: {repaired}"
                );
            }
            if lost > 0 {
                let _ = writeln!(lines, "LOST        {path}: blocks of 64 KiB: {lost}");
            } else if !losses.is_whole {
                let _ = writeln!(
                    lines,
                    "LOST        {path}: it is truncated, or has parts of another checkpoint"
                );
            }
        }
        if let Some(damage) = log_damage {
            let _ = writeln!(lines, "LOST        a part of the log: {damage}");
        }
        for gap in self.gaps.iter().take(SALVAGE_GAPS_SHOWN_MAX) {
            let _ = writeln!(
                lines,
                "LOST        entries {} to {} of the log",
                gap.start(),
                gap.end()
            );
        }
        if let further @ 1.. = self.gaps.len().saturating_sub(SALVAGE_GAPS_SHOWN_MAX) {
            let _ = writeln!(lines, "LOST        further parts of the log: {further}");
        }
        if let count @ 1.. = self.state.lost_leases().len() {
            let _ = writeln!(
                lines,
                "LOST        grants of leases: {count}. Their keys are deleted {SALVAGE_LEASE_SECONDS} s after the start, unless \
                 clients renew them"
            );
        }
        for (key, has_value) in self.state.outdated_keys() {
            let (mark, cause) = match has_value {
                true => ("OUTDATED", "it has an earlier value"),
                false => ("LOST", "no value is left"),
            };
            let _ = writeln!(lines, "{mark:12}key \"{}\": {cause}", key.escape_ascii());
        }
        let (migration, revision) = self.state.migration();
        let loaded = require_whole(migration, revision);
        if let Err(partial) = &loaded {
            let _ = writeln!(lines, "LOST        {partial}");
        }
        let is_whole = self.has_whole_checkpoint() && self.gaps.is_empty() && log_damage.is_none();
        let outcome = if is_whole && loaded.is_ok() && self.state.outdated_keys().next().is_none() {
            "none is known to be lost"
        } else {
            "any keys, leases and permissions may be missing, out of date, or back after their deletion"
        };
        let _ = writeln!(lines, "keys        {}; {outcome}", self.state.key_count());
        if let Some(count) = self.state.v2_count() {
            let _ = writeln!(lines, "v2 keys     {count}");
        }
    }
}
