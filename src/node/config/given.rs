//! Options as the operator wrote them, for messages.

use std::fmt;

/// Place where an option is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// Flag of the command line, without dashes.
    Flag(&'static str),
    /// Environment variable.
    Variable(String),
    /// Key of the configuration file, after its section.
    FileKey {
        /// The key, as in `peer-transport-security.cert-file`.
        key: String,
        /// The file, and the line in it.
        line: FileLine,
    },
}

/// Line of the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileLine {
    /// Path of the file.
    pub path: String,
    /// Counted from one.
    pub number: u64,
}

impl fmt::Display for FileLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, line {}", self.path, self.number)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Flag(name) => write!(f, "--{name}"),
            Place::Variable(name) => f.write_str(name),
            Place::FileKey { key, line } => write!(f, "{key} ({line})"),
        }
    }
}

/// Option with its value as typed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given {
    /// Place where the option is set.
    pub place: Place,
    /// The value as typed. A remark replaces passwords.
    pub text: String,
}

impl Given {
    /// The flag `name` with a value.
    pub fn flag(name: &'static str, text: impl Into<String>) -> Given {
        Given {
            place: Place::Flag(name),
            text: text.into(),
        }
    }
}

impl fmt::Display for Given {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = &self.text;
        match &self.place {
            Place::Flag(name) => write!(f, "--{name}={text}"),
            Place::Variable(name) => write!(f, "{name}={text}"),
            Place::FileKey { key, line } => write!(f, "{key}: {text} ({line})"),
        }
    }
}

/// Options behind a message that names their flags. Displays those that a variable or the file sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sources(pub Vec<Given>);

impl fmt::Display for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let elsewhere = self.0.iter();
        let elsewhere: Vec<String> = elsewhere
            .filter(|given| !matches!(given.place, Place::Flag(_)))
            .map(Given::to_string)
            .collect();
        if elsewhere.is_empty() {
            return Ok(());
        }
        write!(f, "; set by {}", elsewhere.join(" and "))
    }
}
