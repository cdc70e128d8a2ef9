//! Whether the cluster of an inventory survives the loss of one rack. Pure.

use std::collections::BTreeMap;

use super::inventory::Inventory;

/// Returns a warning if some rack leaves no majority outside it. A host without a rack counts as a rack of its own.
/// Below three members, no choice of racks helps.
pub(super) fn risk(inventory: &Inventory) -> Option<String> {
    let mut racks = BTreeMap::<_, (&str, Vec<&str>)>::new();
    for host in inventory.members() {
        if let Some(rack) = host.rack.as_deref().map(str::trim) {
            // Another spelling must not hide the risk.
            let (_, names) = racks
                .entry(rack.to_lowercase())
                .or_insert((rack, Vec::new()));
            names.push(&host.name);
        }
    }
    let count = inventory.members().count();
    let critical = racks.values().filter(|(_, names)| 2 * names.len() >= count);
    let critical =
        Vec::from_iter(critical.map(|(rack, names)| format!("rack {rack} ({})", names.join(", "))));
    (count >= 3 && !critical.is_empty()).then(|| {
        format!(
            "the loss of {} would stop the cluster; put fewer than half of the members into each rack",
            critical.join(" or ")
        )
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Returns the risk or the error of the hosts a, b and so on, each with these further keys.
    fn judged(keys: &[&str], more: &str) -> String {
        let line = |(name, keys)| {
            format!(
                "- {{name: {name}, address: 127.0.0.{}, {keys}}}\n",
                name as u8
            )
        };
        let hosts = String::from_iter(('a'..).zip(keys).map(line));
        let text = format!("cluster: test\npackage: k.deb\nhosts:\n{hosts}{more}");
        match Inventory::read(text.as_bytes(), Path::new("file")) {
            Ok(inventory) => risk(&inventory).unwrap_or_default(),
            Err(fault) => fault.to_string(),
        }
    }

    /// Goal: a rack with half of the members is named, in any spelling. Retired hosts and missing racks do not count.
    #[test]
    fn names_the_critical_racks() {
        let check = |keys: &[&str], expected: &str| {
            let text = judged(keys, "");
            let named = text
                .trim_start_matches("the loss of ")
                .split(" would")
                .next();
            assert_eq!(named, Some(expected));
        };
        let [one, two, three] = ["rack: 1", "rack: 2", "rack: 3"];
        check(&["", "", ""], "");
        check(&[one], "");
        check(&[one, two], "");
        check(&[one, two, three], "");
        check(&[one, "", ""], "");
        check(&[one, one, two, two, three], "");
        check(&[one, two, three, "rack: 1, retired: true"], "");
        check(&[one, two, one], "rack 1 (a, c)");
        check(&["rack: Row 7", "rack: 'row 7 '", ""], "rack Row 7 (a, b)");
        check(&[one, one, two, two], "rack 1 (a, b) or rack 2 (c, d)");
    }

    /// Goal: a rack without a name, or without an effect, is an error.
    #[test]
    fn rejects_useless_racks() {
        let client = "clients: [{name: app, address: 127.0.0.1, rack: r}]";
        for (keys, more, expected) in [
            ("rack: ' '", "", "rack needs a name"),
            ("rack: \"a\\nb\"", "", "control character"),
            ("", client, "a client host takes no"),
        ] {
            assert!(judged(&[keys], more).contains(expected), "{keys}");
        }
    }
}
