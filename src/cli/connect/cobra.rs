//! Rewrites a command line that cobra, the parser of etcdctl, accepts into one that means the same to clap.
//!
//! Rejects nothing: an invalid word stays, so that clap reports it.

use std::any::TypeId;
use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};
use kontiki_node::config::{Kind, Value};

use crate::etcd_names::Program;

/// Flags for which an empty value selects the default.
const OPTIONAL_FLAGS: [&str; 6] = [
    "dest-cacert",
    "dest-cert",
    "dest-key",
    "dest-prefix",
    "order",
    "sort-by",
];

/// Moves the names of the subcommands to the front, so that their flags may stand anywhere.
pub(crate) fn normalize(root: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let (mut command, mut normal) = (root, Vec::new());
    let mut flags = Vec::from_iter(root.get_arguments());
    while let Some((index, next)) = find_subcommand(command, &flags, &words) {
        normal.push(words.remove(index));
        if !matches!(Program::current(), Program::Etcdctl) {
            drop_overridden_endpoints(&mut words, index);
        }
        flags.extend(next.get_arguments());
        command = next;
    }
    normal.extend(normalize_arguments(&flags, words));
    normal
}

/// Lets `--endpoints` after a command replace those before it, such as those of an alias. etcdctl adds them up.
fn drop_overridden_endpoints(words: &mut Vec<OsString>, command_index: usize) {
    let is_flag = |word: &OsString| word.to_string_lossy().split('=').next() == Some("--endpoints");
    let mut later = words[command_index..]
        .iter()
        .take_while(|word| *word != "--");
    if later.any(is_flag) {
        for index in (0..command_index).rev() {
            if is_flag(&words[index]) && words.remove(index) == "--endpoints" {
                words.remove(index);
            }
        }
    }
}

/// As in cobra, a flag that is not known yet is taken to have a value.
fn find_subcommand<'a>(
    parent: &'a Command,
    flags: &[&Arg],
    words: &[OsString],
) -> Option<(usize, &'a Command)> {
    let words = words.iter().map(|word| word.to_string_lossy());
    let mut words = words.take_while(|word| word != "--").enumerate();
    loop {
        let (index, word) = words.next()?;
        if !word.starts_with('-') {
            let all = parent.get_subcommands();
            let mut longer = all.filter(|command| command.get_name().starts_with(&*word));
            let only = longer.next().filter(|_| longer.next().is_none());
            return Some((index, parent.find_subcommand(&*word).or(only)?));
        }
        let is_bare = word.len() == 2 || word.starts_with("--") && !word.contains('=');
        if is_bare && !find_flag(flags, &word).is_some_and(is_switch) {
            words.next();
        }
    }
}

/// Writes numbers in decimal, and drops the flags that are turned off, which would conflict with others.
fn normalize_arguments(flags: &[&Arg], words: Vec<OsString>) -> impl Iterator<Item = OsString> {
    let mut normal: Vec<(Option<&str>, OsString)> = Vec::new();
    let mut words = words.into_iter();
    while let Some(mut word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let name = text.split('=').next().unwrap_or_default();
        let Some(flag) = find_flag(flags, name) else {
            normal.push((None, word));
            if text.starts_with("--") {
                break;
            }
            continue;
        };
        if name == text
            && !is_switch(flag)
            && let Some(value) = words.next()
        {
            word.extend(["=".into(), value]);
        }
        let long = flag.get_long();
        let value = word.to_str().and_then(|word| word.get(name.len() + 1..));
        if value.is_some_and(|value| turns_off(flag, value)) {
            normal.retain(|earlier| earlier.0 != long);
        } else if let Some(number) = value.and_then(|value| number(flag, value)) {
            normal.push((long, format!("{name}={number}").into()));
        } else {
            normal.push((long, word));
        }
    }
    normal.into_iter().map(|(_, word)| word).chain(words)
}

fn find_flag<'a>(flags: &[&'a Arg], name: &str) -> Option<&'a Arg> {
    flags
        .iter()
        .copied()
        .rfind(|flag| match name.strip_prefix("--") {
            Some(long) => flag.get_long() == Some(long),
            None => flag
                .get_short()
                .is_some_and(|short| name == format!("-{short}")),
        })
}

pub(crate) fn is_switch(flag: &Arg) -> bool {
    matches!(flag.get_action(), ArgAction::SetTrue)
        || flag.is_global_set() && flag.is_require_equals_set()
}

fn turns_off(flag: &Arg, value: &str) -> bool {
    if !is_switch(flag) {
        return value.is_empty() && OPTIONAL_FLAGS.contains(&flag.get_long().unwrap_or_default());
    }
    // A global switch must still override its variable.
    let is_off_by_default = !flag.is_global_set() && flag.get_default_values().is_empty();
    is_off_by_default && matches!(Value::parse(Kind::Bool, value), Ok(Value::Bool(false)))
}

/// Parses the value of a numeric flag as Go does, such as `0x10` or `1_000`. Leading zeros do not mean octal,
/// because the names of segments have padded revisions.
fn number(flag: &Arg, value: &str) -> Option<i64> {
    let kind = flag.get_value_parser().type_id();
    let is_numeric = kind == TypeId::of::<i64>()
        || kind == TypeId::of::<u64>()
        || matches!(flag.get_long(), Some("bump-revision" | "max-txn-ops"));
    match Value::parse(Kind::Int, &value.replace('_', "")) {
        Ok(Value::Int(number)) if is_numeric && value.parse::<i64>().is_err() => Some(number),
        _ => None,
    }
}
