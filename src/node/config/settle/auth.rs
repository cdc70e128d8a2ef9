//! The flags for tokens and passwords.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::Checker;
use super::tls::OPTIONAL;
use crate::config::sources::no_effect;
use crate::config::{AuthSettings, JwtSettings, Kind, Notice, Value};

/// Lifetime of both kinds of tokens, unless it is set.
const TTL_DEFAULT: Duration = Duration::from_mins(5);
const BCRYPT_COST_DEFAULT: u32 = 10;

impl Checker<'_> {
    pub(super) fn auth(&mut self) -> AuthSettings {
        let choices =
            "\"simple\" and \"jwt,sign-method=METHOD,priv-key=FILE,pub-key=FILE,ttl=DURATION\"";
        let jwt = self.choose("auth-token", choices, |text| match text {
            "simple" | "" => Some(None),
            _ => parse_jwt(text.strip_prefix("jwt,")?).map(Some),
        });
        let bcrypt_cost = match self.settings.uint("bcrypt-cost") {
            cost @ 4..=31 => cost as u32,
            // etcd starts all the same.
            cost => {
                let message = "--bcrypt-cost is not between 4 and 31: using 10";
                self.report.notices.push(Notice::warning(
                    message,
                    &[("given-cost", &cost.to_string())],
                ));
                BCRYPT_COST_DEFAULT
            }
        };
        AuthSettings {
            jwt,
            bcrypt_cost,
            token_ttl: match self.settings.uint("auth-token-ttl") {
                0 => TTL_DEFAULT,
                seconds => Duration::from_secs(seconds),
            },
            certificates_name_users: self.settings.bool("client-cert-auth"),
            has_optional_certificates: self.settings.bool(OPTIONAL),
            root_password_file: self.path("root-password-file"),
            initial_root_password_file: self.initial_root_password_file(),
        }
    }

    fn initial_root_password_file(&mut self) -> Option<PathBuf> {
        const FLAG: &str = "initial-root-password-file";
        let file = self.path(FLAG)?;
        // Only such a pod knows that its cluster is new. Any other empty member may have lost its data.
        if self.path("replicas-file").is_none() {
            self.needs(FLAG, "replicas-file");
        }
        if self.path("root-password-file").is_some() {
            self.conflicts(FLAG, "root-password-file");
        }
        if self.settings.text("migrate-from").is_empty() {
            return Some(file);
        }
        let why = "with --migrate-from, users and passwords come from the source";
        self.report
            .notices
            .push(no_effect(&self.settings.given(FLAG), why));
        None
    }
}

fn parse_jwt(text: &str) -> Option<JwtSettings> {
    let options = text.split(',').map(|option| option.split_once('='));
    let mut options: BTreeMap<&str, &str> = options.collect::<Option<_>>()?;
    // Templates write options without a value, which etcd takes as not set.
    options.retain(|_, value| !value.is_empty());
    let ttl = match options
        .remove("ttl")
        .map(|ttl| Value::parse(Kind::Duration, ttl))
    {
        None | Some(Ok(Value::Duration(0))) => TTL_DEFAULT,
        Some(Ok(Value::Duration(nanos))) => Duration::from_nanos(nanos.try_into().ok()?),
        Some(_) => return None,
    };
    let settings = JwtSettings {
        method: options.remove("sign-method")?.to_owned(),
        private_key: options.remove("priv-key").map(Into::into),
        public_key: options.remove("pub-key").map(Into::into),
        ttl,
    };
    options.is_empty().then_some(settings)
}
