//! Values of the flags that need no check beyond their kind. Such a flag needs only its row in the table.

use std::collections::BTreeMap;

use super::flags::{FLAGS, Support};
use super::sources::Settings;
use super::value::{Kind, Value};

/// Value or default of each working switch, number and duration. Texts are left out, because some are passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlagValues(BTreeMap<&'static str, Value>);

impl FlagValues {
    pub(super) fn new(settings: &Settings) -> FlagValues {
        let flags = FLAGS
            .iter()
            .filter(|flag| flag.support == Support::Works && flag.kind != Kind::Text);
        FlagValues(
            flags
                .map(|flag| (flag.name, settings.value(flag.name)))
                .collect(),
        )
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
