//! Timeouts of a running cluster, changed without a restart.

use std::time::{Duration, Instant};

use kontiki_harness::messages::pb::kontiki::timeout_policy::Kind;
use kontiki_harness::messages::pb::kontiki::{SetTimeoutsRequest, TimeoutPolicy, TimeoutsResponse};

use super::{CALL_TIME_MAX, POLL_INTERVAL, Running};
use crate::cluster::Settings;
use crate::flags::Failure;
use crate::wire::{CallError, Method};

/// Longest time until committed timeouts are in force at every member.
const IN_FORCE_TIME_MAX: Duration = Duration::from_secs(15);

impl Running<'_> {
    pub(super) fn timeouts(&self, member: usize) -> Result<TimeoutsResponse, CallError> {
        self.access.call(
            &self.survey.up[member].endpoint,
            Method::Timeouts,
            &(),
            CALL_TIME_MAX,
        )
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
        self.access.call(
            &self.survey.up[leader].endpoint,
            Method::SetTimeouts,
            &request,
            CALL_TIME_MAX,
        )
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
        match self.set_policy(self.leader()?, policy, self.spec.running.force) {
            Err(CallError::Refused { message, .. }) if message.contains("too short") => {
                return Ok(Err(format!("{message}; --force tries it")));
            }
            result => result?,
        }
        let start = Instant::now();
        for (member, reached) in self.survey.up.iter().enumerate() {
            loop {
                let now = self.timeouts(member)?;
                if (now.heartbeat_ms, now.election_ms) == (heartbeat_ms, election_ms) {
                    break;
                }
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
