//! Splits a command line as Go's flag package does.
//!
//! `--x=v`, `-x=v` and `--x v`; a boolean takes its value only after `=`; the first word that is no flag,
//! or `--`, ends the flags. A line with a mistake is read to its end, so that all mistakes are told at once.

use super::error::ConfigError;
use super::flags::{self, Flag, IGNORED};
use super::value::Kind;

/// Command line without the program's name.
#[derive(Default)]
pub(super) struct CommandLine {
    /// Flags in their order, with values as typed.
    pub(super) given: Vec<(&'static Flag, String)>,
    /// Errors, in their order.
    pub(super) errors: Vec<ConfigError>,
}

impl CommandLine {
    /// Splits `words`.
    pub(super) fn split(words: &[String]) -> CommandLine {
        let mut line = CommandLine::default();
        let mut rest = words.iter().peekable();
        let mut last_flag = None;
        while let Some(word) = rest.next() {
            let flag = last_flag.take();
            let Some(body) = word.strip_prefix('-').filter(|body| !body.is_empty()) else {
                // Words behind a stray one probably belong to it.
                if !matches!(line.errors.last(), Some(ConfigError::StrayText { .. })) {
                    line.errors.push(stray_text(word, flag));
                }
                continue;
            };
            let body = body.strip_prefix('-').unwrap_or(body);
            if body.is_empty() {
                // After a lone `--` nothing is expected.
                line.errors
                    .extend(rest.next().map(|word| stray_text(word, None)));
                break;
            }
            if body.starts_with(['-', '=']) {
                line.errors
                    .push(ConfigError::BadSyntax { text: word.clone() });
                continue;
            }
            let (name, inline) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (body, None),
            };
            if IGNORED.contains(&name) {
                continue;
            }
            let name = if name == "h" { "help" } else { name };
            let Some(flag) = flags::find(name) else {
                let name = name.to_owned();
                line.errors.push(ConfigError::UnknownFlag { name });
                if inline.is_none() {
                    // Probably its value, and no mistake of its own.
                    rest.next_if(|word| !word.starts_with('-'));
                }
                continue;
            };
            let text = match inline {
                Some(text) => text,
                None if flag.kind == Kind::Bool => {
                    last_flag = Some(flag);
                    "true"
                }
                None => match rest.next() {
                    Some(word) => word,
                    None => {
                        line.errors
                            .push(ConfigError::MissingValue { name: flag.name });
                        break;
                    }
                },
            };
            line.given.push((flag, text.to_owned()));
        }
        line
    }

    /// Returns the last value of the flag `name`, the one that counts.
    pub(super) fn last(&self, name: &str) -> Option<&str> {
        let mut given = self.given.iter().rev();
        given
            .find(|(flag, _)| flag.name == name)
            .map(|(_, text)| text.as_str())
    }
}

/// Returns the error for `text`, which belongs to no flag. `before` is the boolean flag before it.
fn stray_text(text: &str, before: Option<&Flag>) -> ConfigError {
    let text = text.to_owned();
    match before {
        Some(flag) if super::Value::parse(Kind::Bool, &text).is_ok() => ConfigError::DetachedBool {
            text,
            flag: flag.name,
        },
        _ if text.starts_with(['\u{2013}', '\u{2014}']) => ConfigError::TypographicDash { text },
        _ => ConfigError::StrayText { text },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(line: &[&str]) -> CommandLine {
        let words: Vec<String> = line.iter().map(ToString::to_string).collect();
        CommandLine::split(&words)
    }

    #[track_caller]
    fn check(line: &[&str], expected: &[(&str, &str)]) {
        let CommandLine { given, errors } = split(line);
        let given: Vec<_> = given
            .iter()
            .map(|(flag, text)| (flag.name, text.as_str()))
            .collect();
        assert_eq!((given.as_slice(), errors), (expected, vec![]), "{line:?}");
    }

    /// Goal: every way to write a flag that Go accepts.
    #[test]
    fn accepted() {
        check(&[], &[]);
        check(&["--name=a", "-name", "b"], &[("name", "a"), ("name", "b")]);
        check(&["--name", "--pre-vote"], &[("name", "--pre-vote")]);
        check(
            &["--name=", "--pre-vote"],
            &[("name", ""), ("pre-vote", "true")],
        );
        check(
            &["--pre-vote=false", "--name=a=b"],
            &[("pre-vote", "false"), ("name", "a=b")],
        );
        check(&["-h"], &[("help", "true")]);
        check(&["--name=a", "--"], &[("name", "a")]);
    }

    /// Goal: names of old times vanish, whether they bring a value or not.
    #[test]
    fn ignored() {
        check(
            &["-v", "--force=1", "--snapshot", "--name=a"],
            &[("name", "a")],
        );
    }

    /// Goal: each mistake has its own message, and none hides the next one.
    #[test]
    fn refused() {
        #[track_caller]
        fn check(line: &[&str], messages: &[&str]) {
            let errors = split(line).errors;
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(errors, messages, "{line:?}");
        }
        check(
            &["--pre-vote", "false"],
            &["\"false\" is not a valid flag: write --pre-vote=false"],
        );
        check(
            &["--name=a", "gateway"],
            &["\"gateway\" is not a valid flag"],
        );
        check(&["-"], &["\"-\" is not a valid flag"]);
        check(&[""], &["\"\" is not a valid flag"]);
        check(&["--", "x"], &["\"x\" is not a valid flag"]);
        check(
            &["\u{2013}name=a"],
            &["\"\u{2013}name=a\" begins with a typographic dash: type - instead"],
        );
        check(
            &["---name=a", "--=a", "--nmae", "a", "--wal", "--name"],
            &[
                "bad flag syntax: ---name=a",
                "bad flag syntax: --=a",
                "flag provided but not defined: -nmae",
                "flag provided but not defined: -wal",
                "flag needs an argument: -name",
            ],
        );
    }
}
