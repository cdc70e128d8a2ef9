//! The inventory's `continuous-backup`: one host runs `kontiki backup --follow` as a service.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use clap::Args as _;
use kontiki_client::shell::join;
use serde::Deserialize;

use super::files::{CA_PATH, SERVER_CA_PATH};
use super::inventory::{Fault, Host, Inventory, READ_ONLY_PATHS, check_line, check_name};
use super::setting_files;
use crate::backup::archive::{BucketError, locate};

/// Path of the S3 credentials on the host.
pub(super) const CREDENTIALS_PATH: &str = "/etc/kontiki/s3-credentials";
const DATA_PATH: &str = "/var/lib/kontiki/data";
/// Start of the paths of data that a member has set aside.
const OLD_DATA_PREFIX: &str = "/var/lib/kontiki/data-until-";
/// Flags whose secrets would be readable in the unit. The backup process logs in with its certificate.
const LOGIN_FLAGS: [&str; 3] = ["user", "password", "auth-jwt-token"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ContinuousBackup {
    /// Name of the host that runs it.
    pub(super) host: String,
    /// `s3://BUCKET/PREFIX`, or a directory of that host.
    pub(super) archive: String,
    /// File on this machine, in the format of `~/.aws/credentials`.
    pub(super) credentials: Option<PathBuf>,
    /// Flags of `kontiki backup`, by their names without dashes in front.
    #[serde(default, deserialize_with = "super::inventory::or_empty")]
    pub(super) settings: BTreeMap<String, String>,
}

impl ContinuousBackup {
    /// Returns the arguments of the program. They name all members, so that the backup process can fail over.
    pub(super) fn arguments(&self, inventory: &Inventory) -> Vec<String> {
        let mut settings = self.settings.clone();
        for (name, value) in &mut settings {
            *value = setting_files::locate(name, value).0;
        }
        settings.extend(self.fixed_settings(inventory));
        let flags = settings
            .iter()
            .map(|(name, value)| format!("--{name}={value}"));
        let command = ["backup", "--follow", &self.archive].map(String::from);
        command.into_iter().chain(flags).collect()
    }

    /// Returns the call of `host.sh` that lists the archive.
    pub(super) fn list_call(&self, inventory: &Inventory) -> String {
        let mut words = self.arguments(inventory);
        words.retain(|word| *word == self.archive || word.starts_with("--s3-"));
        format!("list_archive {}", join(words))
    }

    /// Returns the archive's path, unless it is in a bucket.
    pub(super) fn directory(&self) -> Option<&str> {
        Some(self.archive.as_str()).filter(|archive| !archive.starts_with("s3://"))
    }

    pub(super) fn check(&self, inventory: &Inventory) -> Result<(), Fault> {
        let invalid = |reason: &str| Err(Fault::ContinuousBackup(reason.into()));
        if !inventory.members().any(|host| host.name == self.host) {
            return invalid("`host` must name a host that is not retired");
        }
        // First, because later errors print values, and a URL may contain keys.
        if let Err(reason) = self.check_archive() {
            return invalid(&reason);
        }
        check_line(&self.archive)?;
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
            .mut_args(crate::connect::flags::with_go_values);
        match command.try_get_matches_from(self.arguments(inventory)) {
            Ok(_) => Ok(()),
            Err(error) => {
                let text = error.to_string();
                let reason = text.lines().next().unwrap_or_default();
                invalid(reason.trim_start_matches("error: "))
            }
        }
    }

    fn check_archive(&self) -> Result<(), String> {
        match self.directory() {
            Some(directory) => check_directory(directory)?,
            None => self.check_bucket()?,
        }
        if self.directory().is_some() == self.credentials.is_some() {
            return Err(
                "an archive in S3 needs `credentials`, and a directory must not have them".into(),
            );
        }
        Ok(())
    }

    fn check_bucket(&self) -> Result<(), String> {
        let setting = |name: &str| self.settings.get(name).cloned();
        match locate(
            &self.archive,
            setting("s3-endpoint"),
            setting("s3-region"),
            setting("s3-url-style").as_deref(),
        ) {
            Ok(_) => Ok(()),
            Err(BucketError::UserInfo(_)) => {
                Err("a URL contains an @: move its keys into the file `credentials`".into())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    fn fixed_settings(&self, inventory: &Inventory) -> BTreeMap<String, String> {
        let urls: Vec<String> = inventory.members().map(Host::advertised_url).collect();
        let credentials = self.credentials.as_ref();
        [
            ("endpoints", urls.join(",").as_str()),
            (
                "cacert",
                inventory
                    .server_ca
                    .as_ref()
                    .map_or(CA_PATH, |_| SERVER_CA_PATH),
            ),
            ("cert", "/etc/kontiki/backup.pem"),
            ("key", "/etc/kontiki/backup.pem"),
        ]
        .into_iter()
        .chain(credentials.map(|_| ("s3-credentials", CREDENTIALS_PATH)))
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
    }
}

fn check_directory(directory: &str) -> Result<(), &'static str> {
    let path = Path::new(directory);
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return Err("`archive` must be s3://BUCKET/PREFIX, or an absolute path without `..`");
    }
    let path: PathBuf = path.components().collect();
    if path.starts_with(DATA_PATH) || path.to_string_lossy().starts_with(OLD_DATA_PREFIX) {
        return Err(
            "`archive` would be deleted with the member's data: choose a path such as /var/lib/kontiki/archive",
        );
    }
    if READ_ONLY_PATHS.iter().any(|root| path.starts_with(root)) {
        return Err(
            "`archive` is read-only for the service: choose a path such as /var/lib/kontiki/archive",
        );
    }
    Ok(())
}
