//! The output of `host.sh`, and the settings and certificates in a host's files. No I/O.

use std::collections::BTreeMap;

use jiff::Timestamp;
use x509_parser::pem::Pem;

use super::inventory::Settings;

/// Lines that each begin with the name of a fact. They contain no key and no password.
#[derive(Default)]
pub(super) struct Report(pub(super) String);

/// Fields of the file `identity` in a data directory.
#[derive(serde::Deserialize)]
pub(super) struct Identity {
    pub(super) cluster: String,
    #[serde(default)]
    pub(super) prefixes: Vec<String>,
}

impl Report {
    pub(super) fn has(&self, fact: &str) -> bool {
        self.0.lines().any(|line| line == fact)
    }

    /// Returns whether a member runs or has run on the host.
    pub(super) fn has_member(&self) -> bool {
        self.has("data") || self.has("running") || self.has("started")
    }

    pub(super) fn value(&self, fact: &str) -> Option<&str> {
        self.values(fact).next()
    }

    /// Returns the version of the installed program, with its commit if it names one.
    pub(super) fn version(&self) -> Option<String> {
        let version = self.value("version")?;
        Some(match self.value("source-commit") {
            Some(commit) => format!("{version}+{commit}"),
            None => version.into(),
        })
    }

    /// Returns the age of a Unix time, by the host's own clock.
    pub(super) fn seconds_since(&self, fact: &str) -> Option<i64> {
        let time = |fact| self.value(fact)?.parse::<i64>().ok();
        time("now")?.checked_sub(time(fact)?)
    }

    /// Returns the digest of each file, by its path.
    pub(super) fn digests(&self) -> BTreeMap<&str, &str> {
        let files = self.values("file").filter_map(|line| line.split_once("  "));
        files.map(|(digest, path)| (path, digest)).collect()
    }

    /// Returns the text of a unit, or the certificates of a PEM file.
    pub(super) fn text(&self, path: &str) -> String {
        self.values(path).flat_map(|line| [line, "\n"]).collect()
    }

    /// Returns the identity of the host's data, if that file is readable.
    pub(super) fn identity(&self) -> Option<Identity> {
        serde_json::from_str(self.value("identity")?).ok()
    }

    pub(super) fn values<'a>(&'a self, fact: &str) -> impl Iterator<Item = &'a str> {
        self.0
            .lines()
            .filter_map(move |line| line.strip_prefix(fact)?.strip_prefix(' '))
    }
}

/// Returns the flags and directives of a unit that `files.rs` has written. The last other argument is `archive`.
pub(super) fn unit_settings(unit: &str) -> Settings {
    let mut settings = Settings::new();
    for line in unit.lines() {
        let line = line.trim_end_matches(" \\");
        let word = line
            .strip_prefix("  \"")
            .and_then(|word| word.strip_suffix('"'))
            .map(unescape);
        let pair = match &word {
            Some(word) => word
                .strip_prefix("--")
                .and_then(|flag| flag.split_once('='))
                .or(Some(("archive", word))),
            None if line.contains("preflight --fix") => Some(("preflight-fix", "true")),
            None => line.split_once('='),
        };
        settings.extend(pair.map(|(name, value)| (name.into(), value.into())));
    }
    settings
}

/// Returns the earliest expiry of the certificates in a PEM text.
pub(super) fn expiry(pem: &str) -> Option<Timestamp> {
    let blocks = Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok);
    let ends =
        blocks.filter_map(|block| Some(block.parse_x509().ok()?.validity().not_after.timestamp()));
    Some(Timestamp::from_second(ends.min()?).unwrap_or(Timestamp::MAX))
}

fn unescape(word: &str) -> String {
    let mut letters = word.chars();
    std::iter::from_fn(|| match letters.next()? {
        '\\' | '%' | '$' => letters.next(),
        letter => Some(letter),
    })
    .collect()
}
