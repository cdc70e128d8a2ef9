//! Brings command line, environment and file together, by etcd's rules of precedence.

use std::collections::BTreeMap;

use super::args::CommandLine;
use super::error::ConfigError;
use super::flags::{self, FLAGS, Flag, Support};
use super::given::{Given, Place, Sources};
use super::report::Report;
use super::value::Value;
use super::{ConfigFile, Notice, file, gates, lists};

/// Variables with etcd's prefix that are read elsewhere.
const OTHER_VARIABLES: &[&str] = &["ETCD_CONFIG_FILE", "ETCD_UNSUPPORTED_ARCH"];
/// Flags that must not be empty, as `--flag=$UNSET` is. The member would be open, unaudited, or in another cluster.
const NEVER_EMPTY: &[&str] = &[
    "root-password-file",
    "initial-root-password-file",
    "audit-log",
    "migrate-from",
    "replicas-file",
];
pub(super) const EMPTY: &str = "it is empty: give it a value";

/// Options that were set, each checked for its kind.
#[derive(Debug, Default)]
pub(super) struct Settings {
    by_flag: BTreeMap<&'static str, Setting>,
}

/// Option that was set.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub(super) value: Value,
    pub(super) given: Given,
}

/// Returns the path of the configuration file from the command line, else from the environment.
pub(super) fn config_file<'a>(
    line: &'a CommandLine,
    environment: &'a [(String, String)],
) -> Option<&'a str> {
    let from_line = line.last("config-file").filter(|path| !path.is_empty());
    from_line.or_else(|| {
        environment
            .iter()
            .find(|(name, path)| name == "ETCD_CONFIG_FILE" && !path.is_empty())
            .map(|(_, path)| path.as_str())
    })
}

impl Settings {
    /// Merges the sources. With a file, it alone counts.
    pub(super) fn gather(
        line: CommandLine,
        environment: &[(String, String)],
        config_file: Option<&ConfigFile<'_>>,
        report: &mut Report,
    ) -> Settings {
        let mut settings = Settings::default();
        report.errors.extend(line.errors);
        for (flag, text) in line.given {
            settings.take(flag, Place::Flag(flag.name), &text, report);
        }
        if let Some(config_file) = config_file {
            report.notices.push(Notice::info(
                "Loaded server configuration from a file; all other flags and environment variables are ignored",
                &[("path", config_file.path)],
            ));
            report_replaced(&settings, environment, report);
            let by_flag = file::parse(config_file, report).into_iter();
            settings.by_flag = by_flag
                .map(|(flag, setting)| (flag.name, setting))
                .collect();
        } else {
            settings.take_environment(environment, report);
        }
        let ignored = report.ignored.drain(..);
        let unset = ignored.filter(|(flag, _)| !settings.is_set(flag.name));
        report.errors.extend(unset.map(|(_, error)| error));
        settings.rename();
        settings.tidy_lists(report);
        settings.check_support(report);
        settings
    }

    fn take(&mut self, flag: &'static Flag, place: Place, text: &str, report: &mut Report) {
        if text.is_empty() && NEVER_EMPTY.contains(&flag.name) {
            self.by_flag.remove(flag.name);
            return report.ignore(flag, place, EMPTY);
        }
        let given = Given {
            place,
            text: flag.shown(text),
        };
        if text.starts_with(['"', '\'']) {
            report.errors.push(ConfigError::Quoted { given });
            return;
        }
        match Value::parse(flag.kind, text) {
            Ok(value) => {
                self.by_flag.insert(flag.name, Setting { value, given });
            }
            Err(reason) => report
                .errors
                .push(ConfigError::InvalidValue { given, reason }),
        }
    }

    /// Takes the non-empty variables of the two prefixes.
    fn take_environment(&mut self, environment: &[(String, String)], report: &mut Report) {
        for (name, text) in environment.iter().filter(|(_, text)| !text.is_empty()) {
            let Some(flag) = flags::find_variable(name) else {
                if let Some(meant) = flags::find_meant(name) {
                    let reason = format!("it is unknown: write {} instead", meant.variable());
                    report.ignore(meant, Place::Variable(name.clone()), reason);
                }
                let ours = name.starts_with("ETCD_") || name.starts_with("KONTIKI_");
                if ours && !OTHER_VARIABLES.contains(&name.as_str()) && !is_ignored(name) {
                    report.notices.push(Notice::warning(
                        "unrecognized environment variable",
                        &[("environment-variable", name)],
                    ));
                }
                continue;
            };
            if self.by_flag.contains_key(flag.name) {
                report.errors.push(ConfigError::Shadowed {
                    name: flag.name,
                    variable: name.clone(),
                });
                continue;
            }
            self.take(flag, Place::Variable(name.clone()), text, report);
        }
    }

    /// Moves the values of older names to the names that replace them, unless those are set, too.
    fn rename(&mut self) {
        for flag in FLAGS {
            if let Support::Renamed(newer) = flag.support
                && let Some(setting) = self.by_flag.remove(flag.name)
            {
                self.by_flag.entry(newer).or_insert(setting);
            }
        }
    }

    fn tidy_lists(&mut self, report: &mut Report) {
        for (name, setting) in &mut self.by_flag {
            if let Value::Text(text) = &mut setting.value
                && let Some(tidy) = lists::tidy(row(name), text, &setting.given, report)
            {
                *text = tidy;
            }
        }
    }

    /// Refuses features that are not built; notes what has no meaning.
    fn check_support(&self, report: &mut Report) {
        for flag in FLAGS {
            let Some(Setting { value, given }) = self.by_flag.get(flag.name) else {
                continue;
            };
            match flag.support {
                Support::Works | Support::Renamed(_) => {}
                Support::NoMeaning(why) => report.notices.push(no_effect(given, why)),
                Support::NotYet(remedy) if !asks_for_nothing(flag, value) => {
                    let given = given.clone();
                    report.errors.push(ConfigError::NotYet { given, remedy });
                }
                Support::NotYet(_) => {}
                Support::Gates => gates::check(given, report),
            }
        }
    }

    /// Returns whether `name` is set.
    pub(super) fn is_set(&self, name: &'static str) -> bool {
        self.by_flag.contains_key(name)
    }

    /// Returns the place where `name` is set, by default its flag.
    pub(super) fn place(&self, name: &'static str) -> Place {
        let setting = self.by_flag.get(name);
        setting.map_or(Place::Flag(name), |setting| setting.given.place.clone())
    }

    /// Returns the option `name` as typed, or its default.
    pub(super) fn given(&self, name: &'static str) -> Given {
        let setting = self.by_flag.get(name);
        setting.map_or_else(
            || Given {
                place: Place::Flag(name),
                text: row(name).default.to_owned(),
            },
            |setting| setting.given.clone(),
        )
    }

    /// Returns the set options among `names`.
    pub(super) fn sources(&self, names: &[&'static str]) -> Sources {
        let set = names.iter().filter(|name| self.is_set(name));
        Sources(set.map(|name| self.given(name)).collect())
    }

    /// Returns the value of a text flag.
    pub(super) fn text(&self, name: &'static str) -> String {
        match self.value(name) {
            Value::Text(text) => text,
            other => panic!("--{name} is not a text flag but has the value {other:?}"),
        }
    }

    /// Returns the value of a boolean flag.
    pub(super) fn bool(&self, name: &'static str) -> bool {
        match self.value(name) {
            Value::Bool(value) => value,
            other => panic!("--{name} is not a boolean flag but has the value {other:?}"),
        }
    }

    /// Returns the value of a signed flag.
    pub(super) fn int(&self, name: &'static str) -> i64 {
        match self.value(name) {
            Value::Int(value) => value,
            other => panic!("--{name} is not a signed flag but has the value {other:?}"),
        }
    }

    /// Returns the value of an unsigned flag.
    pub(super) fn uint(&self, name: &'static str) -> u64 {
        match self.value(name) {
            Value::Uint(value) => value,
            other => panic!("--{name} is not an unsigned flag but has the value {other:?}"),
        }
    }

    /// Returns the value of a duration flag, in nanoseconds.
    pub(super) fn nanos(&self, name: &'static str) -> i64 {
        match self.value(name) {
            Value::Duration(nanos) => nanos,
            other => panic!("--{name} is not a duration flag but has the value {other:?}"),
        }
    }

    pub(super) fn value(&self, name: &'static str) -> Value {
        match self.by_flag.get(name) {
            Some(setting) => setting.value.clone(),
            None => default_of(row(name)),
        }
    }
}

/// Reports those of Kontiki's own flags and variables that a configuration file replaces.
fn report_replaced(line: &Settings, environment: &[(String, String)], report: &mut Report) {
    let on_line = line
        .by_flag
        .keys()
        .map(|name| (row(name), Place::Flag(name)));
    let variables = environment.iter().filter(|(_, text)| !text.is_empty());
    let variables = variables.filter_map(|(name, _)| {
        let flag = flags::find_variable(name).or_else(|| flags::find_meant(name))?;
        Some((flag, Place::Variable(name.clone())))
    });
    for (flag, place) in on_line.chain(variables).filter(|(flag, _)| flag.is_own()) {
        let reason = format!(
            "only the configuration file counts: move it into the file, as {}",
            flag.name
        );
        report.ignore(flag, place, reason);
    }
}

/// Returns the log line for an option without effect.
pub(super) fn no_effect(given: &Given, why: &str) -> Notice {
    Notice::warning(
        "option is accepted and has no effect",
        &[("option", &given.to_string()), ("reason", why)],
    )
}

fn row(name: &'static str) -> &'static Flag {
    flags::find(name).unwrap_or_else(|| panic!("--{name} is read but is not in the table of flags"))
}

fn default_of(flag: &Flag) -> Value {
    Value::parse(flag.kind, flag.default).expect("a test keeps every default of its flag's kind")
}

/// Returns whether `value` leaves a missing feature off.
fn asks_for_nothing(flag: &Flag, value: &Value) -> bool {
    *value == default_of(flag)
}

/// Returns whether `name` is the variable of an ignored flag.
fn is_ignored(name: &str) -> bool {
    let flag = name.strip_prefix("ETCD_").unwrap_or_default();
    let ignored = flags::IGNORED.iter();
    ignored
        .copied()
        .any(|ignored| flags::in_capitals(ignored) == flag)
}
