//! Adapts clap to the syntax of Go programs: `-name` for `--name`.

use crate::command::tree;
use crate::connect::cobra::is_switch;

/// Gives each flag of the command `words[0]` two dashes. Values, and all words after `--`, stay as typed.
pub(crate) fn normalize(words: &[String]) -> Vec<String> {
    let tree = tree();
    let command = tree.find_subcommand(&words[0]).expect("a known command");
    let mut normal = Vec::new();
    let mut rest = words.iter().cloned();
    while let Some(word) = rest.next() {
        match word.strip_prefix("--").or(word.strip_prefix('-')) {
            None => normal.push(word),
            Some("") => normal.extend([word].into_iter().chain(&mut rest)),
            Some(flag) if matches!(flag.split('=').next(), Some("h" | "help")) => {
                normal.push("--help".to_owned());
            }
            Some(flag) if flag.len() == 1 => normal.push(word),
            Some(flag) => {
                normal.push(format!("--{flag}"));
                let mut known = command.get_arguments();
                if known.any(|known| known.get_long() == Some(flag) && !is_switch(known)) {
                    normal.extend(rest.next());
                }
            }
        }
    }
    normal
}

/// Splits a command line into the command with its own flags, and the flags of a member.
pub(crate) fn split_member_flags(words: &[String]) -> (Vec<String>, Vec<String>) {
    let (mut own, mut member_flags) = (words[..1].to_vec(), Vec::new());
    let mut rest = words[1..].iter().cloned();
    while let Some(word) = rest.next() {
        let takes_value = matches!(
            word.split('=').next(),
            Some("--salvage" | "--write-out" | "-w")
        );
        match word.as_str() {
            "--accept-cut" => own.push(word),
            _ if takes_value && word.contains('=') => own.push(word),
            _ if takes_value => own.push(format!("{word}={}", rest.next().unwrap_or_default())),
            _ => member_flags.push(word),
        }
    }
    (own, member_flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: only flags get a second dash, and never their values or the flags of members.
    #[test]
    fn normalizes_flags_only() {
        let check = |line: &str, expected: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(normalize(&words).join(" "), expected);
        };
        check("restore -name=a f -h", "restore --name=a f --help");
        check("restore -name -h f", "restore --name -h f");
        check("restore -name -- -nmae", "restore --name -- --nmae");
        check(
            "local-cluster -tls -port 1 -- -debug",
            "local-cluster --tls --port 1 -- -debug",
        );
    }
}
