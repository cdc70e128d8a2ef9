//! Values of the flags that need no check beyond their kind. Such a flag needs only its row in the table.

use std::collections::BTreeMap;
use std::time::Duration;

use super::flags::{FLAGS, Flag, Group, Support};
use super::sources::Settings;
use super::value::{Kind, Value};

/// Texts that affect performance, and hold no secret, name or path.
const PUBLIC_TEXTS: [&str; 7] = [
    "auto-compaction-mode",
    "auto-compaction-retention",
    "cores",
    "feature-gates",
    "log-level",
    "metrics",
    "wal-write",
];
/// Flags with a private text. The metrics show only whether they are set.
const PRIVATE_TEXTS: [&str; 5] = [
    "audit-log",
    "cert-file",
    "peer-cert-file",
    "shard-prefixes",
    "wal-dir",
];

/// Value or default of each working switch, number and duration. Most texts are left out, because some are passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlagValues(BTreeMap<&'static str, Value>);

impl FlagValues {
    pub(super) fn new(settings: &Settings) -> FlagValues {
        let kept = |flag: &Flag| {
            let value = match flag.kind {
                Kind::Text if PUBLIC_TEXTS.contains(&flag.name) => settings.value(flag.name),
                Kind::Text if PRIVATE_TEXTS.contains(&flag.name) => {
                    let is_set = !settings.text(flag.name).is_empty();
                    Value::Text(if is_set { "set" } else { "" }.to_owned())
                }
                Kind::Text => return None,
                _ => (flag.support == Support::Works).then(|| settings.value(flag.name))?,
            };
            Some((flag.name, value))
        };
        FlagValues(FLAGS.iter().filter_map(kept).collect())
    }

    /// Returns the flags, their values and their defaults for the metrics.
    pub(crate) fn published(&self) -> Vec<(&'static str, [String; 2])> {
        let defaults = FlagValues::default();
        let both = self.texts().zip(defaults.texts());
        both.map(|((name, value), (_, default))| (name, [value, default]))
            .collect()
    }

    /// Returns the flags and values that may be published. None of them tells which security checks are off.
    fn texts(&self) -> impl Iterator<Item = (&'static str, String)> {
        FLAGS.iter().filter_map(|flag| {
            let is_hidden = matches!(flag.group, Group::Member | Group::Security)
                || flag.name.starts_with("discovery");
            let text = match self.0.get(flag.name)? {
                Value::Text(text) => text.clone(),
                _ if is_hidden => return None,
                Value::Bool(is_on) => is_on.to_string(),
                Value::Int(number) => number.to_string(),
                Value::Uint(number) => number.to_string(),
                Value::Duration(ns) => format!(
                    "{:?}",
                    Duration::from_nanos(u64::try_from(*ns).unwrap_or(0))
                ),
            };
            Some((flag.name, text))
        })
    }

    /// # Panics
    /// The table has no such switch, number or duration.
    #[must_use]
    pub fn value(&self, name: &'static str) -> &Value {
        &self.0[name]
    }

    /// # Panics
    /// The table has no such switch.
    #[must_use]
    pub fn is_on(&self, name: &'static str) -> bool {
        match self.value(name) {
            Value::Bool(is_on) => *is_on,
            other => panic!("--{name} is not a boolean flag but has the value {other:?}"),
        }
    }
}

impl Default for FlagValues {
    fn default() -> FlagValues {
        FlagValues::new(&Settings::default())
    }
}
