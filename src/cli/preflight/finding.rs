//! Result of one check, with its remedy.

use std::fmt;

use super::machine::Machine;

/// Width of the verdict and the topic in a line.
const INDENT: usize = 21;
/// Settings that a remedy lists. A large machine has hundreds of idle states.
const PATHS_SHOWN_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Good,
    Fixed,
    /// The kernel does not show the setting, as in many virtual machines.
    Unknown,
    /// A member runs, but slower or less evenly.
    Warning,
    /// A member does not start, or may lose acknowledged writes.
    Failure,
}

pub(super) struct Finding {
    pub(super) topic: &'static str,
    pub(super) verdict: Verdict,
    text: String,
    remedy: Option<Remedy>,
}

enum Remedy {
    /// Step that the operator must decide on.
    Manual(String),
    /// Value that `--fix` writes to kernel settings.
    Write {
        value: &'static str,
        paths: Vec<String>,
    },
}

impl Finding {
    pub(super) fn new(topic: &'static str, verdict: Verdict, text: impl Into<String>) -> Finding {
        Finding {
            topic,
            verdict,
            text: text.into(),
            remedy: None,
        }
    }

    pub(super) fn good(topic: &'static str, text: impl Into<String>) -> Finding {
        Finding::new(topic, Verdict::Good, text)
    }

    pub(super) fn unknown(topic: &'static str) -> Finding {
        Finding::new(topic, Verdict::Unknown, "not shown by this kernel")
    }

    pub(super) fn warn_if(self, is_wrong: bool, remedy: &str) -> Finding {
        self.object(is_wrong, Verdict::Warning, Remedy::Manual(remedy.into()))
    }

    pub(super) fn fail_if(self, is_wrong: bool, remedy: &str) -> Finding {
        self.object(is_wrong, Verdict::Failure, Remedy::Manual(remedy.into()))
    }

    /// Warns if there are `paths`: the settings that should have `value`.
    pub(super) fn wants(
        self,
        value: &'static str,
        paths: impl IntoIterator<Item = impl Into<String>>,
    ) -> Finding {
        let paths: Vec<String> = paths.into_iter().map(Into::into).collect();
        self.object(
            !paths.is_empty(),
            Verdict::Warning,
            Remedy::Write { value, paths },
        )
    }

    /// Applies the remedy if it is safe. A refused write is a failure.
    pub(super) fn fix(&mut self, machine: &Machine) {
        let Some(Remedy::Write { value, paths }) = &self.remedy else {
            return;
        };
        for path in paths {
            if let Err(error) = machine.write(path, value) {
                self.verdict = Verdict::Failure;
                self.text += &format!("\ncannot write {path}: {error}");
                return;
            }
        }
        self.verdict = Verdict::Fixed;
    }

    fn object(mut self, is_wrong: bool, verdict: Verdict, remedy: Remedy) -> Finding {
        if is_wrong {
            (self.verdict, self.remedy) = (verdict, Some(remedy));
        }
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::Good => "ok",
            Verdict::Fixed => "fixed",
            Verdict::Unknown => "?",
            Verdict::Warning => "WARN",
            Verdict::Failure => "FAIL",
        };
        let mut text = self.text.clone();
        match &self.remedy {
            None => {}
            Some(Remedy::Manual(step)) => text += &format!("\nremedy: {step}"),
            Some(Remedy::Write { value, paths }) => {
                for path in paths.iter().take(PATHS_SHOWN_MAX) {
                    text += &format!("\n--fix: echo {value} >{path}");
                }
                if paths.len() > PATHS_SHOWN_MAX {
                    text += &format!(" # and {} more", paths.len() - PATHS_SHOWN_MAX);
                }
            }
        }
        let head = format!("{verdict:6}{}", self.topic);
        let text = text.replace('\n', &format!("\n{:INDENT$}", ""));
        write!(f, "{head:INDENT$}{text}")
    }
}
