//! Generator of the tables at the end of docs/reference/configuration.md.

use kontiki_node::config::flags::{FLAGS, Flag, Group, Support};
use kontiki_node::config::gates::{Effect, GATES};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/configuration.md"
);
/// Heading from which on the page is generated.
const FIRST_HEADING: &str = "## All flags\n";

/// Goal: the page lists the flags as they are.
#[test]
fn the_page_is_current() {
    let page = std::fs::read_to_string(PAGE).expect("the page exists");
    let (prose, _) = page.split_once(FIRST_HEADING).expect("the heading");
    let current = format!("{prose}{FIRST_HEADING}{}", tables());
    if std::env::var_os("REWRITE").is_some() {
        return std::fs::write(PAGE, current).expect("the page is writable");
    }
    assert!(
        page == current,
        "docs/reference/configuration.md is stale: run with REWRITE=1 and commit the result"
    );
}

fn tables() -> String {
    let mut text = String::new();
    let mut groups: Vec<Group> = FLAGS.iter().map(|flag| flag.group).collect();
    groups.dedup();
    for group in groups {
        text += &format!("\n### {}\n\n", group.title());
        text += "| flag | default | meaning |\n|---|---|---|\n";
        let flags = FLAGS.iter().filter(|flag| flag.group == group);
        text.extend(flags.filter_map(working_row));
    }

    let (mut rejected, mut accepted) = (Vec::new(), Vec::new());
    for flag in FLAGS {
        match flag.support {
            Support::NotYet(remedy) => rejected.push((format!("`--{}`", flag.name), remedy)),
            Support::NoMeaning(why) => accepted.push((format!("`--{}`", flag.name), why)),
            Support::Works | Support::Gates | Support::Renamed(_) => {}
        }
    }
    for gate in GATES {
        let name = format!("gate `{}`", gate.name);
        match gate.effect {
            Effect::Works => {}
            Effect::NoMeaning(why) => accepted.push((name, why)),
        }
    }
    text += "\n## Features that are not implemented\n\nA value that enables one of these is rejected.\n\n";
    text += &by_reason(&rejected);
    text += "\n## Appendix: settings without effect\n\n";
    text += &format!(
        "These {} flags and feature gates are accepted, and logged once with the reason.\n\n",
        accepted.len()
    );
    text + &by_reason(&accepted)
}

fn working_row(flag: &Flag) -> Option<String> {
    let meaning = match flag.support {
        Support::Works | Support::Gates => escaped(flag.help),
        Support::Renamed(newer) => format!("Older name of `--{newer}`."),
        Support::NoMeaning(_) | Support::NotYet(_) => return None,
    };
    let default = match flag.default {
        "" => String::new(),
        value => format!("`{value}`"),
    };
    Some(format!("| `--{}` | {default} | {meaning} |\n", flag.name))
}

/// Returns a table with one row for all settings of each reason.
fn by_reason(settings: &[(String, &str)]) -> String {
    let mut rows: Vec<(Vec<&str>, &str)> = Vec::new();
    for (name, reason) in settings {
        match rows.iter_mut().find(|(_, known)| known == reason) {
            Some((names, _)) => names.push(name),
            None => rows.push((vec![name], reason)),
        }
    }
    let mut text = String::from("| settings | reason |\n|---|---|\n");
    for (names, reason) in rows {
        text += &format!("| {} | {} |\n", names.join(", "), escaped(reason));
    }
    text
}

fn escaped(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "&lt;")
}
