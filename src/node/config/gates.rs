//! `--feature-gates`: etcd's gates, and what a value means for each.

use super::error::ConfigError;
use super::flags::{ALWAYS_COMPARED, ALWAYS_PERSISTED, LOCAL_ADDRESS, NO_DEFRAG};
use super::given::Given;
use super::report::Report;
use super::sources::no_effect;
use super::value::{Kind, Value};

/// Gate of etcd.
pub struct Gate {
    pub name: &'static str,
    /// Default in etcd.
    default: bool,
    pub effect: Effect,
}

/// Effect of setting a gate to another value than its default.
#[derive(Clone, Copy)]
pub enum Effect {
    /// Works as in etcd.
    Works,
    /// Accepted without effect. The text is the reason.
    NoMeaning(&'static str),
}

use Effect::{NoMeaning, Works};

const fn gate(name: &'static str, default: bool, effect: Effect) -> Gate {
    Gate {
        name,
        default,
        effect,
    }
}

/// All gates.
pub const GATES: &[Gate] = &[
    gate("StopGRPCServiceOnDefrag", false, NoMeaning(NO_DEFRAG)),
    gate("InitialCorruptCheck", false, NoMeaning(ALWAYS_COMPARED)),
    gate("CompactHashCheck", false, NoMeaning(ALWAYS_COMPARED)),
    gate(LEASE_CHECKPOINT, false, Works),
    gate("LeaseCheckpointPersist", false, NoMeaning(ALWAYS_PERSISTED)),
    gate("TxnModeWriteWithSharedBuffer", true, NoMeaning(TUNES_ETCD)),
    gate("SetMemberLocalAddr", false, NoMeaning(LOCAL_ADDRESS)),
    gate("FastLeaseKeepAlive", true, NoMeaning(FAST_RENEWALS)),
    gate("PriorityRequest", false, NoMeaning(TUNES_ETCD)),
    gate(ALL_ALPHA, false, Works),
    gate("AllBeta", false, NoMeaning("all beta gates of etcd are on")),
];

const ALL_ALPHA: &str = "AllAlpha";
const LEASE_CHECKPOINT: &str = "LeaseCheckpoint";
const FAST_RENEWALS: &str =
    "a renewal always sees every earlier grant and revocation, and waits for no apply";
const TUNES_ETCD: &str = "it tunes parts of etcd that kontiki does not have";

/// Returns the parts of the flag's text, each with its gate and value if it is valid.
fn parse(text: &str) -> impl Iterator<Item = (&str, Option<(&'static Gate, bool)>)> {
    let parts = text.split(',').map(str::trim);
    parts.filter(|part| !part.is_empty()).map(|part| {
        let value = part.split_once('=').and_then(|(name, value)| {
            let gate = GATES.iter().find(|gate| gate.name == name.trim())?;
            match Value::parse(Kind::Bool, value.trim()) {
                Ok(Value::Bool(value)) => Some((gate, value)),
                _ => None,
            }
        });
        (part, value)
    })
}

/// Returns whether the flag's text enables lease checkpoints, which are an alpha feature; `None` if it does not say.
pub(super) fn checkpoints_leases(text: &str) -> Option<bool> {
    value(text, LEASE_CHECKPOINT).or_else(|| value(text, ALL_ALPHA).filter(|is_on| *is_on))
}

/// Returns the last value that the flag's text gives to a gate.
fn value(text: &str, name: &str) -> Option<bool> {
    let values = parse(text).filter_map(|(_, value)| value);
    let (_, value) = values.filter(|(gate, _)| gate.name == name).last()?;
    Some(value)
}

/// Checks the gates of `given`.
pub(super) fn check(given: &Given, report: &mut Report) {
    for (part, value) in parse(&given.text) {
        let Some((gate, value)) = value else {
            report.errors.push(ConfigError::FeatureGate {
                place: given.place.clone(),
                text: part.to_owned(),
            });
            continue;
        };
        if value == gate.default {
            continue;
        }
        let given = Given {
            text: part.to_owned(),
            ..given.clone()
        };
        match gate.effect {
            Works => {}
            NoMeaning(why) => report.notices.push(no_effect(&given, why)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::given::Place;

    /// `text` leads to these remarks and errors, in their first words.
    #[track_caller]
    fn check(text: &str, notices: &[&str], errors: &[&str]) {
        let mut report = Report::default();
        let given = Given {
            place: Place::Flag("feature-gates"),
            text: text.to_owned(),
        };
        super::check(&given, &mut report);
        let told: Vec<&str> = report
            .notices
            .iter()
            .map(|notice| notice.fields[0].1.as_str())
            .collect();
        assert_eq!(told, notices, "{text}");
        assert_eq!(report.errors.len(), errors.len(), "{:?}", report.errors);
        for (error, start) in report.errors.iter().zip(errors) {
            assert!(error.to_string().starts_with(start), "{error}");
        }
    }

    /// Goal: kubeadm's manifest for etcd 3.6 stopped the start, by a gate for a check that is always on.
    #[test]
    fn the_gate_of_kubeadm_is_accepted() {
        check(
            "InitialCorruptCheck=true",
            &["--feature-gates=InitialCorruptCheck=true"],
            &[],
        );
    }

    /// Goal: the gate for checkpoints of leases has an effect, and its last value counts.
    #[test]
    fn lease_checkpoints() {
        check("LeaseCheckpoint=true", &[], &[]);
        let given = checkpoints_leases;
        assert_eq!(given("AllAlpha=true"), Some(true));
        assert_eq!(given("LeaseCheckpoint=false,AllAlpha=true"), Some(false));
        assert_eq!(given("AllBeta=true, LeaseCheckpoint=true"), Some(true));
        assert_eq!(
            given("LeaseCheckpoint=true,LeaseCheckpoint=false"),
            Some(false)
        );
        assert_eq!(given("LeaseCheckpointPersist=true"), None);
    }

    /// Goal: naming defaults is silent, a gate without effect is logged, and all invalid ones are reported at once.
    #[test]
    fn gates() {
        check("", &[], &[]);
        check(
            "InitialCorruptCheck=false, FastLeaseKeepAlive=true",
            &[],
            &[],
        );
        check(
            "SetMemberLocalAddr=true,InitialCorruptCheck,NoSuchGate=true,AllBeta=perhaps",
            &["--feature-gates=SetMemberLocalAddr=true"],
            &[
                "--feature-gates: \"InitialCorruptCheck\" is not a known gate",
                "--feature-gates: \"NoSuchGate=true\" is not",
                "--feature-gates: \"AllBeta=perhaps\" is not",
            ],
        );
    }
}
