//! Help, hints, the manual page and shell completions, all from the tree of commands and the table of a member's flags.

use std::io::{self, Write};

use clap::{Arg, ArgAction, ValueEnum};
use clap_complete::aot;
use clap_mangen::Man;
use kontiki_node::config::flags::{self, FLAGS, Flag, Group, Support};
use kontiki_node::config::{ConfigError, KONTIKI_VERSION, Kind};

use crate::command::tree;

/// End of `kontiki --help`.
pub(crate) const NOTES: &str = "\
Every flag of a member has an environment variable: ETCD_ (KONTIKI_ for Kontiki's own flags) and its name in capitals,
with _ for -. A flag and its variable must not both be set. Flags of etcd that are not listed here are accepted and logged
with the reason why they have no effect; those that enable a missing feature are rejected.

Examples:
  kontiki --data-dir /var/lib/kontiki/data
  kontiki ctl put greeting hello
  kontiki help restore";

/// Lowest Jaro similarity between a mistyped flag and its suggestion.
const SIMILARITY_MIN: f64 = 0.8;

/// Shell that has a completion script.
#[derive(Clone, Copy, ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Returns the text of `kontiki --help`.
pub fn usage() -> String {
    usage_of(None)
}

/// Returns the help of a command, or of the program.
pub(crate) fn usage_of(name: Option<&str>) -> String {
    let mut tree = tree();
    tree.build();
    let command = name.and_then(|name| tree.find_subcommand(name)).cloned();
    command.unwrap_or(tree).render_help().to_string()
}

/// Returns the completion script for a shell.
pub fn completion(shell: Shell) -> String {
    let shell = match shell {
        Shell::Bash => aot::Shell::Bash,
        Shell::Zsh => aot::Shell::Zsh,
        Shell::Fish => aot::Shell::Fish,
    };
    rendered(|script| {
        aot::generate(shell, &mut tree(), "kontiki", script);
        Ok(())
    })
}

/// Returns the manual page in roff: the flags of a member, then a section for each command.
pub fn manual() -> String {
    let mut tree = tree().disable_help_subcommand(true);
    tree.build();
    let man = Man::new(tree.clone()).source(format!("kontiki {KONTIKI_VERSION}"));
    let mut page = rendered(|page| man.render(page));
    for command in tree.get_subcommands() {
        let man = Man::new(command.clone());
        let section = rendered(|section| {
            man.render_description_section(section)?;
            man.render_synopsis_section(section)?;
            if command.has_subcommands() {
                man.render_subcommands_section(section)?;
            }
            man.render_options_section(section)?;
            man.render_extra_section(section)
        });
        let title = format!(".SH KONTIKI {}", command.get_name().to_uppercase());
        page += &section
            .replace("\n.SH", "\n.SS")
            .replace(".SS DESCRIPTION", &title);
    }
    // clap_mangen refers to a page for each command, but there is only this page.
    let line = |line: &str| match line.strip_suffix("(1)") {
        Some(name) if name.starts_with("kontiki\\-") => {
            let name = name.replacen("kontiki\\-", "kontiki ", 1);
            format!("\\fB{}\\fR\n", name.replacen("ctl\\-", "ctl ", 1))
        }
        _ => format!("{}\n", line.replace(" EXTRA", " NOTES")),
    };
    page.lines().map(line).collect()
}

/// Returns what the user probably meant by a wrong word among the flags of a member.
pub(crate) fn hint(error: &ConfigError) -> Option<String> {
    match error {
        ConfigError::UnknownFlag { name } => {
            let similarity = |flag: &Flag| strsim::jaro(&name.to_lowercase(), flag.name);
            let similar = FLAGS
                .iter()
                .filter(|flag| similarity(flag) >= SIMILARITY_MIN);
            let best = similar.max_by(|a, b| similarity(a).total_cmp(&similarity(b)))?;
            Some(format!("did you mean --{}?", best.name))
        }
        ConfigError::StrayText { text } if tree().find_subcommand(text).is_some() => {
            Some(format!("a command comes first: kontiki {text} ..."))
        }
        ConfigError::StrayText { text } => ctl_hint(text),
        _ => None,
    }
}

/// Returns a pointer to `kontiki ctl`, if `word` is one of its commands.
pub(crate) fn ctl_hint(word: &str) -> Option<String> {
    tree().find_subcommand("ctl")?.find_subcommand(word)?;
    Some(format!(
        "{word} is a client command: run `kontiki ctl {word} ...`"
    ))
}

/// Describes the flags of a member that have an effect.
pub(crate) fn member_flags() -> impl Iterator<Item = Arg> {
    let is_shown = |flag: &&Flag| {
        matches!(flag.support, Support::Works | Support::Gates)
            && flag.group != Group::Older
            && flag.name != "help"
    };
    let shown = FLAGS.iter().filter(is_shown);
    shown.map(|flag| described(flag).help_heading(flag.group.title()))
}

/// Describes the flags of a member that locate its data.
pub(crate) fn directory_flags() -> impl Iterator<Item = Arg> {
    let names = ["data-dir", "wal-dir", "name", "config-file"];
    names.into_iter().filter_map(flags::find).map(described)
}

fn described(flag: &Flag) -> Arg {
    let arg = Arg::new(flag.name)
        .long(flag.name)
        .help(flag.help.trim_end_matches('.'))
        .next_line_help(true);
    let arg = match flag.kind {
        Kind::Bool if flag.default == "false" => return arg.action(ArgAction::SetTrue),
        Kind::Bool => arg.value_name("BOOL").num_args(0..=1).require_equals(true),
        Kind::Text => arg.value_name("TEXT"),
        Kind::Int | Kind::Uint | Kind::Uint32 => arg.value_name("NUMBER"),
        Kind::Size | Kind::SignedSize => arg.value_name("SIZE"),
        Kind::Duration => arg.value_name("DURATION"),
    };
    arg.default_values(Some(flag.default).filter(|default| !default.is_empty()))
}

fn rendered(render: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> String {
    let mut bytes = Vec::new();
    render(&mut bytes).expect("writes to memory succeed");
    String::from_utf8_lossy(&bytes).into_owned()
}
