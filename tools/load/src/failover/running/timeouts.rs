//! Timeouts of a running cluster, changed without a restart.

use std::time::{Duration, Instant};

use kontiki_harness::messages::pb::kontiki::timeout_policy::Kind;
use kontiki_harness::messages::pb::kontiki::{SetTimeoutsRequest, TimeoutPolicy, TimeoutsResponse};

use super::{POLL_INTERVAL, Restore, Running};
use crate::cluster::Settings;
use crate::flags::Failure;
use crate::wire::{CallError, Method};

/// Longest time until committed timeouts are in force at every member.
const IN_FORCE_TIME_MAX: Duration = Duration::from_secs(15);

impl Running<'_> {
    pub(super) fn timeouts(&self, member: usize) -> Result<TimeoutsResponse, CallError> {
        self.call(member, Method::Timeouts, &())
    }

    /// Commits a policy through the leader.
    pub(super) fn set_policy(
        &self,
        leader: usize,
        policy: TimeoutPolicy,
        force: bool,
    ) -> Result<(), CallError> {
        let request = SetTimeoutsRequest {
            policy: Some(policy),
            force,
        };
        self.call(leader, Method::SetTimeouts, &request)
    }

    /// Fails if another operator has changed the timeouts. Trials would then measure other timeouts than they report.
    pub(in crate::failover) fn check_policy(&self) -> Result<(), Failure> {
        let tried = self.tried.borrow().as_ref().map(|(policy, _)| *policy);
        let Some(expected) = tried.or(self.old_policy) else {
            return Ok(());
        };
        match self.timeouts(self.leader()?)?.policy.unwrap_or_default() {
            now if now == expected => Ok(()),
            now => Err(format!(
                "another operator has run `{}`; that stays in force, so repeat the trials later",
                command(now)
            )
            .into()),
        }
    }

    pub(super) fn restore_policy(&self) -> Result<(), Failure> {
        self.tried.take().map_or(Ok(()), |(_, guard)| guard.end())
    }

    /// Puts the settings in force at all members. The inner error is the reason why the cluster rejects them.
    pub(in crate::failover) fn set_timeouts(
        &self,
        settings: Settings,
    ) -> Result<Result<(), String>, Failure> {
        let Settings {
            heartbeat_ms,
            election_ms,
        } = settings;
        let policy = TimeoutPolicy {
            kind: Kind::Fixed.into(),
            heartbeat_ms,
            election_ms,
        };
        self.check_policy()?;
        self.restore_policy()?;
        let old = self.old_policy.expect("it is read before any change");
        let guard = Restore::timeouts(&self.spec.running.connect, policy, old)?;
        self.check_policy()?;
        match self.set_policy(self.leader()?, policy, self.spec.running.force) {
            Err(CallError::Refused { message, .. }) if message.contains("too short") => {
                return Ok(Err(format!("{message}; --force tries it")));
            }
            result => result?,
        }
        self.tried.replace(Some((policy, guard)));
        let start = Instant::now();
        for (member, reached) in self.survey.up.iter().enumerate() {
            loop {
                let now = self.timeouts(member)?;
                if (now.heartbeat_ms, now.election_ms) == (heartbeat_ms, election_ms) {
                    break;
                }
                self.check_policy()?;
                if start.elapsed() > IN_FORCE_TIME_MAX {
                    return Ok(Err(format!(
                        "member {:?} keeps a timeout of {} ms (source: {})",
                        reached.name, now.election_ms, now.source
                    )));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(Ok(()))
    }
}

/// Returns the command that sets a policy by hand.
pub(super) fn command(policy: TimeoutPolicy) -> String {
    match policy.kind() {
        Kind::Fixed => format!(
            "kontiki timeouts set --heartbeat-interval {} --election-timeout {}",
            policy.heartbeat_ms, policy.election_ms
        ),
        Kind::Auto => "kontiki timeouts auto".to_owned(),
        Kind::Flags | Kind::Unspecified => "kontiki timeouts reset".to_owned(),
    }
}
