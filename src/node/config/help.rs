//! `--help`, `--version`, the manual page and the completion of shells, from the table of flags.

use std::fmt::Write as _;

use super::flags::{FLAGS, Flag, Group, Support};
use super::gates::{Effect, GATES};

/// Version of etcd's API that members claim, in `--version`, Status and `/version` alike.
pub const ETCD_VERSION: &str = "3.7.4";
/// Version of kontiki.
pub const KONTIKI_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Text of `--version`. Tools read the line with etcd's name.
#[must_use]
pub fn version() -> String {
    format!(
        "kontiki {KONTIKI_VERSION}\netcd Version: {ETCD_VERSION}\nRust Version: {}\nOS/Arch: {}/{}\n",
        env!("CARGO_PKG_RUST_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH,
    )
}

/// Word, arguments and purpose of each command.
#[rustfmt::skip]
const COMMANDS: &[(&str, &str, &str)] = &[
    ("", "[flags]", "Run a member."),
    ("ctl", " COMMAND", "The commands of etcdctl and etcdutl, top and explain; see `kontiki ctl --help`."),
    ("preflight", " [--fix]", "Check this host, and measure its disk."),
    ("deploy", " FILE", "Install, upgrade or change a cluster over ssh; see `kontiki deploy --help`."),
    ("tune", " [--prove]", "Advise timeouts for a running cluster."),
    ("local-cluster", " [flags]", "Run a cluster on this machine; see `kontiki local-cluster --help`."),
    ("read-mode", " [index|lease]", "Print or change how linearizable reads are confirmed; see `kontiki read-mode --help`."),
    ("backup", " DIRECTORY", "Save a snapshot of each shard of a running member; see `kontiki backup --help`."),
    ("restore", " FILE", "Make a data directory from a snapshot; see `kontiki restore --help`."),
    ("inspect", " [flags]", "Show what the data directory of a stopped member holds."),
    ("verify", " [flags]", "The same; the exit code is 1 if something is damaged and lost."),
    ("recover", " --salvage DIRECTORY|--accept-cut [flags]", "Copy all that holds of damaged data into a new directory, or delete the damaged end of the log."),
    ("manual", "", "Print the manual page, for man."),
    ("completion", "", "Print the completion for bash, and for zsh with bashcompinit."),
];

const VARIABLES: &str = "Every flag has an environment variable: ETCD_ (KONTIKI_ for our own) and its name in capitals,\n\
                         with _ for -. A flag and its variable must not both be set.\n";

fn working_flags() -> impl Iterator<Item = &'static Flag> {
    FLAGS
        .iter()
        .filter(|flag| matches!(flag.support, Support::Works | Support::Gates))
}

/// The manual page, in roff.
#[must_use]
pub fn manual() -> String {
    let mut text = format!(".TH KONTIKI 1 \"\" \"kontiki {KONTIKI_VERSION}\"\n.nh\n.ad l\n");
    text.push_str(".SH NAME\nkontiki - replicated store with etcd's v3 API\n.SH COMMANDS\n");
    for (word, arguments, purpose) in COMMANDS {
        let _ = writeln!(text, ".TP\n\\fBkontiki {word}\\fR{arguments}\n{purpose}");
    }
    let _ = write!(text, ".SH OPTIONS\n{VARIABLES}");
    let mut group = None;
    for flag in working_flags() {
        if group.replace(flag.group) != Some(flag.group) {
            let _ = writeln!(text, ".SS {}", flag.group.title());
        }
        let _ = writeln!(
            text,
            ".TP\n\\fB--{}\\fR {}\n\\&{}",
            flag.name, flag.default, flag.help
        );
    }
    text.replace('-', "\\-")
}

/// A line for bash that completes commands, flags of members, and files.
#[must_use]
pub fn completion() -> String {
    let commands = COMMANDS.iter().map(|(word, ..)| (*word).to_owned());
    let words: Vec<String> = commands
        .chain(working_flags().map(|flag| format!("--{}", flag.name)))
        .collect();
    format!("complete -o default -W '{}' kontiki\n", words.join(" "))
}

/// Text of `--help`.
#[must_use]
pub fn usage() -> String {
    let mut text = String::from("Usage:\n");
    for (word, arguments, purpose) in COMMANDS {
        let _ = writeln!(text, "  kontiki {word}{arguments}\n    {purpose}\n");
    }
    text.push_str(VARIABLES);
    let mut group = None;
    for flag in working_flags() {
        if group != Some(flag.group) {
            group = Some(flag.group);
            let _ = write!(text, "\n{}:\n", flag.group.title());
        }
        let _ = write!(
            text,
            "  --{} '{}'\n    {}\n",
            flag.name, flag.default, flag.help
        );
    }
    text.push_str("\nNot built yet (accepted only with these values):\n");
    for flag in FLAGS {
        if let Support::NotYet(_) = flag.support {
            let _ = writeln!(text, "  --{} '{}'", flag.name, flag.default);
        }
    }
    text.push_str("\nAccepted without effect:\n");
    for flag in FLAGS {
        if matches!(flag.support, Support::NoMeaning(_)) && flag.group != Group::Older {
            let _ = writeln!(text, "  --{} '{}'", flag.name, flag.default);
        }
    }
    text.push_str("  --experimental-* names of etcd 3.5 and 3.6\n");
    text
}

/// The tables of flags and gates for `docs/reference/configuration.md`; a test keeps the page current.
#[must_use]
pub fn markdown() -> String {
    let mut text = String::from("| flag | default | state | meaning |\n|---|---|---|---|\n");
    for flag in FLAGS.iter().filter(|flag| flag.group != Group::Older) {
        let default = if flag.default.is_empty() {
            "\"\""
        } else {
            flag.default
        };
        let (state, help) = described(flag);
        let _ = writeln!(text, "| `{}` | `{default}` | {state} | {help} |", flag.name);
    }
    text.push_str("\n### Feature gates\n\n| gate | state | meaning |\n|---|---|---|\n");
    for gate in GATES {
        let (state, help) = match gate.effect {
            Effect::NoMeaning(why) => ("no effect", why),
            Effect::NotYet(remedy) => ("not yet", remedy),
        };
        let _ = writeln!(text, "| `{}` | {state} | {} |", gate.name, escaped(help));
    }
    text.push_str(
        "\n### Names of older etcd versions\n\n| flag | state | meaning |\n|---|---|---|\n",
    );
    for flag in FLAGS.iter().filter(|flag| flag.group == Group::Older) {
        let (state, help) = described(flag);
        let _ = writeln!(text, "| `{}` | {state} | {help} |", flag.name);
    }
    text
}

/// State and meaning of a flag, for a table.
fn described(flag: &Flag) -> (&'static str, String) {
    let state = match flag.support {
        Support::Works | Support::Gates => "works",
        Support::NoMeaning(_) => "no effect",
        Support::NotYet(_) => "not yet",
        Support::Renamed(newer) => return ("works", format!("Older name of `{newer}`.")),
    };
    (state, escaped(flag.help))
}

fn escaped(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "&lt;")
}
