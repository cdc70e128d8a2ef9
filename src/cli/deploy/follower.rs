//! The inventory's `continuous-backup`: one host runs `kontiki backup --follow` as a service.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args as _;
use serde::Deserialize;

use super::inventory::{Fault, Inventory, check_line, check_name};

/// Path of the S3 credentials on the host.
pub(super) const CREDENTIALS_PATH: &str = "/etc/kontiki/s3-credentials";
/// Start of the paths of a member's data, and of data that it has set aside.
const DATA_PATH: &str = "/var/lib/kontiki/data";
/// Flags whose secrets would be readable in the unit. The follower logs in with its certificate.
const LOGIN_FLAGS: [&str; 3] = ["user", "password", "auth-jwt-token"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Follower {
    /// Name of the host that runs it.
    pub(super) host: String,
    /// `s3://BUCKET/PREFIX`, or a directory of that host.
    archive: String,
    /// File on this machine, in the format of `~/.aws/credentials`.
    pub(super) credentials: Option<PathBuf>,
    /// Flags of `kontiki backup`, by their names without dashes in front.
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

impl Follower {
    /// Returns the arguments of the program. They name all members, so that the follower can fail over.
    pub(super) fn arguments(&self, inventory: &Inventory) -> Vec<String> {
        let mut settings = self.settings.clone();
        settings.extend(self.fixed_settings(inventory));
        let flags = settings
            .iter()
            .map(|(name, value)| format!("--{name}={value}"));
        let command = ["backup", "--follow", &self.archive].map(String::from);
        command.into_iter().chain(flags).collect()
    }

    pub(super) fn check(&self, inventory: &Inventory) -> Result<(), Fault> {
        let invalid = |reason: &str| Err(Fault::Follower(reason.into()));
        if !inventory.members().any(|host| host.name == self.host) {
            return invalid("`host` must name a host that is not retired");
        }
        check_line(&self.archive)?;
        let is_bucket = self.archive.starts_with("s3://");
        if !is_bucket && !self.archive.starts_with('/') {
            return invalid("`archive` must be s3://BUCKET/PREFIX or an absolute path");
        }
        if self.archive.starts_with(DATA_PATH) {
            return invalid(
                "`archive` would be deleted with the member's data: choose a path such as /var/lib/kontiki/archive",
            );
        }
        if is_bucket != self.credentials.is_some() {
            return invalid(
                "an archive in S3 needs `credentials`, and a directory must not have them",
            );
        }
        let mut urls = self
            .settings
            .get("s3-endpoint")
            .into_iter()
            .chain([&self.archive]);
        if is_bucket && urls.any(|url| url.contains('@')) {
            return invalid("a URL contains an @: move its keys into the file `credentials`");
        }
        let fixed = self.fixed_settings(inventory);
        for (name, value) in &self.settings {
            check_name(name)?;
            check_line(value)?;
            if fixed.contains_key(name) || LOGIN_FLAGS.contains(&name.as_str()) {
                return Err(Fault::Reserved(name.clone()));
            }
        }
        let command = crate::ctl::Backup::augment_args(clap::Command::new("backup"));
        let command = command
            .disable_help_flag(true)
            .mut_args(crate::syntax::with_go_values);
        match command.try_get_matches_from(self.arguments(inventory)) {
            Ok(_) => Ok(()),
            Err(error) => {
                let text = error.to_string();
                let reason = text.lines().next().unwrap_or_default();
                invalid(reason.trim_start_matches("error: "))
            }
        }
    }

    fn fixed_settings(&self, inventory: &Inventory) -> BTreeMap<String, String> {
        let urls: Vec<String> = inventory.members().map(|host| host.client_url()).collect();
        let credentials = self.credentials.as_ref();
        [
            ("endpoints", urls.join(",").as_str()),
            ("cacert", "/etc/kontiki/ca.crt"),
            ("cert", "/etc/kontiki/backup.pem"),
            ("key", "/etc/kontiki/backup.pem"),
        ]
        .into_iter()
        .chain(credentials.map(|_| ("s3-credentials", CREDENTIALS_PATH)))
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
    }
}
