//! End of the trials on a running cluster: its old timeouts return, and the keys of the trials are deleted.
//!
//! A [`Guard`] runs this as a hidden subcommand, after a normal end and after a kill alike.

use std::process::Command;
use std::time::{Duration, Instant};

use kontiki_harness::messages::DeleteRangeRequest;
use kontiki_harness::messages::pb::kontiki::{SetTimeoutsRequest, TimeoutPolicy};

use super::{CALL_TIME_MAX, Guard, POLL_INTERVAL, prefix, timeouts};
use crate::cluster::AGREE_TIME_MAX;
use crate::connect::ConnectFlags;
use crate::flags::Failure;
use crate::wire::{Access, CallError, Endpoint, Method};
use crate::workload::messages::prefix_end;

/// Command line of `kontiki-load after-failover`.
#[derive(Clone, Debug, clap::Args)]
pub struct Restore {
    run_id: u32,
    /// Kind, heartbeat interval and election timeout of the old policy, if it may have changed.
    #[arg(num_args = 3)]
    policy: Vec<u64>,
    #[command(flatten)]
    connect: ConnectFlags,
}

impl Restore {
    /// Returns a guard that runs the subcommand at its end.
    pub(super) fn arm(
        connect: &ConnectFlags,
        run_id: u32,
        policy: Option<TimeoutPolicy>,
    ) -> Result<Guard, Failure> {
        // With the program in a variable, a kill by its name does not match the shell.
        let mut undo = format!("\"$GUARD_PROGRAM\" after-failover {run_id}");
        let mut what = format!("the puts below {}", prefix(run_id));
        if let Some(old) = policy {
            undo += &format!(" {} {} {}", old.kind, old.heartbeat_ms, old.election_ms);
            what += &format!(" and the change of timeouts (`{}`)", timeouts::command(old));
        }
        let mut command = Command::new("sh");
        command
            .args(Guard::arguments("true", &undo, None))
            .env("GUARD_PROGRAM", std::env::current_exe()?);
        connect.export(&mut command)?;
        let mut guard = Guard::start(&mut command, what)?;
        guard.begin()?;
        Ok(guard)
    }

    pub(crate) fn run(&self) -> Result<(), Failure> {
        let (endpoints, access) = self.connect.resolve()?;
        if let [kind, heartbeat_ms, election_ms] = self.policy[..] {
            let policy = Some(TimeoutPolicy {
                kind: kind.try_into()?,
                heartbeat_ms,
                election_ms,
            });
            let request = SetTimeoutsRequest {
                policy,
                force: true,
            };
            retry(
                &endpoints,
                &access,
                Method::SetTimeouts,
                &request,
                AGREE_TIME_MAX,
            )?;
        }
        let prefix = prefix(self.run_id);
        let request = DeleteRangeRequest {
            range_end: prefix_end(&prefix).into(),
            key: prefix.into(),
            prev_kv: false,
        };
        retry(
            &endpoints,
            &access,
            Method::DeleteRange,
            &request,
            AGREE_TIME_MAX,
        )?;
        for endpoint in endpoints.chunks(1) {
            // A member that was stopped may still forward old puts. One that is down has none.
            let _ = retry(
                endpoint,
                &access,
                Method::DeleteRange,
                &request,
                CALL_TIME_MAX,
            );
        }
        Ok(())
    }
}

/// Calls the endpoints in turn until one call succeeds, because the cluster may be in an election.
fn retry(
    endpoints: &[Endpoint],
    access: &Access,
    method: Method,
    request: &impl prost::Message,
    time_max: Duration,
) -> Result<(), CallError> {
    let (start, mut turn) = (Instant::now(), 0);
    loop {
        let result = access.call(
            &endpoints[turn % endpoints.len()],
            method,
            request,
            CALL_TIME_MAX,
        );
        if result.is_ok() || start.elapsed() > time_max {
            return result;
        }
        turn += 1;
        std::thread::sleep(POLL_INTERVAL);
    }
}
