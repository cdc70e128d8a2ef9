//! Settings of the members, and those that differ between compared runs.

use std::collections::{BTreeMap, BTreeSet};

use crate::report::{Block, Facts, Table};
use crate::result::RunResult;

/// Values of each setting, among all members of some runs.
/// The second part has the names of those that some member has changed, or may have.
pub(crate) struct Settings<'a>(BTreeMap<&'a str, BTreeSet<&'a str>>, BTreeSet<&'a str>);

impl<'a> Settings<'a> {
    pub(crate) fn of(runs: impl IntoIterator<Item = &'a RunResult>) -> Settings<'a> {
        let mut all = Settings(BTreeMap::new(), BTreeSet::new());
        let members = runs.into_iter().flat_map(|run| &run.members);
        for member in members {
            for (name, value) in &member.settings {
                let values = all.0.entry(name).or_default();
                values.insert(if value.is_empty() { "unset" } else { value });
                all.1
                    .extend((!member.defaults.contains(name)).then_some(name.as_str()));
            }
        }
        all
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (String, String)> {
        self.0
            .keys()
            .map(|name| ((*name).to_owned(), self.shown(name)))
    }

    /// Lists the settings that are not defaults.
    pub(super) fn list(&self) -> Vec<Block> {
        let facts = self.all().filter(|(name, _)| self.1.contains(&**name));
        let list = (!self.1.is_empty()).then(|| Block::Facts(Facts(facts.collect())));
        let note = "All other flags in the metrics have their defaults.";
        let note = (self.1.len() < self.0.len()).then(|| Block::Text(note.to_owned()));
        list.into_iter().chain(note).collect()
    }

    fn shown(&self, name: &str) -> String {
        self.0.get(name).map_or("-".into(), |values| {
            Vec::from_iter(values.iter().copied()).join(" or ")
        })
    }
}

/// Returns the table of the settings that differ. A setting that a side does not tell is no difference.
pub(super) fn differences(sides: &[(&str, Settings<'_>)]) -> Option<Block> {
    let names = BTreeSet::from_iter(sides.iter().flat_map(|(_, side)| side.0.keys().copied()));
    let differs = |name: &&str| {
        BTreeSet::from_iter(sides.iter().filter_map(|(_, side)| side.0.get(name))).len() > 1
    };
    let names = Vec::from_iter(names.into_iter().filter(differs));
    let mut table = Table::of(&names).name("setting that differs", |name| *name);
    for (heading, side) in sides {
        table = table.name(heading, |name| side.shown(name));
    }
    (!names.is_empty()).then(|| table.block())
}
