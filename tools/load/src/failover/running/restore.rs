//! End of the trials on a running cluster: its old timeouts return, and the keys of the trials are deleted.
//!
//! A [`Guard`] runs this as a hidden subcommand, after a normal end and after a kill alike. Must never replace timeouts that
//! another operator has set.

use std::cell::Cell;
use std::process::Command;
use std::time::{Duration, Instant};

use kontiki_client::Retry;
use kontiki_harness::messages::DeleteRangeResponse;
use kontiki_harness::messages::pb::kontiki::{SetTimeoutsRequest, TimeoutPolicy, TimeoutsResponse};

use super::{CALL_TIME_MAX, Guard, POLL_INTERVAL, timeouts};
use crate::cluster::AGREE_TIME_MAX;
use crate::connect::ConnectFlags;
use crate::flags::Failure;
use crate::wire::{Access, Endpoint, Method};
use crate::workload::PREFIX_DEFAULT;
use crate::workload::messages::delete_prefix;

/// After a kill, generators on other hosts may put for some seconds more. The deletion is repeated until it finds nothing.
const LATE_PUTS_PAUSE: Duration = Duration::from_millis(300);
const LATE_PUTS_TIME_MAX: Duration = Duration::from_secs(120);

/// Command line of `kontiki-load after-failover`.
#[derive(Clone, Debug, clap::Args)]
pub struct Restore {
    /// Prefix of the keys that are deleted.
    #[arg(long, value_parser = run_prefix)]
    prefix: Option<String>,
    /// Policy of the trials, and the policy before them.
    #[arg(long, num_args = 2, value_parser = policy)]
    policies: Vec<TimeoutPolicy>,
    #[command(flatten)]
    connect: ConnectFlags,
}

impl Restore {
    /// Returns a guard that deletes the keys of a run at its end.
    pub(crate) fn keys(connect: &ConnectFlags, prefix: &str) -> Result<Guard, Failure> {
        let flags = format!("--prefix {}", run_prefix(prefix)?);
        arm(connect, &flags, format!("the puts below {prefix}"))
    }

    /// Returns a guard that sets the `old` policy at its end, if the cluster then has the `tried` policy.
    pub(super) fn timeouts(
        connect: &ConnectFlags,
        tried: TimeoutPolicy,
        old: TimeoutPolicy,
    ) -> Result<Guard, Failure> {
        let words = [tried, old].map(|policy| {
            format!(
                "{},{},{}",
                policy.kind, policy.heartbeat_ms, policy.election_ms
            )
        });
        let what = format!("the change of timeouts (`{}`)", timeouts::command(old));
        arm(connect, &format!("--policies {}", words.join(" ")), what)
    }

    pub(crate) fn run(&self) -> Result<(), Failure> {
        let (endpoints, access) = self.connect.resolve()?;
        if let [tried, old] = self.policies[..] {
            retry(&endpoints, AGREE_TIME_MAX, |endpoint| {
                let now: TimeoutsResponse =
                    access.call(endpoint, Method::Timeouts, &(), CALL_TIME_MAX)?;
                // Only a leader reports this limit. A follower may lack the newest policy.
                if now.shortest_election_ms == 0 {
                    return Err(format!("{endpoint} is not the leader").into());
                }
                if now.policy == Some(tried) {
                    let request = SetTimeoutsRequest {
                        policy: Some(old),
                        force: true,
                    };
                    access.call::<()>(endpoint, Method::SetTimeouts, &request, CALL_TIME_MAX)?;
                }
                Ok(())
            })?;
        }
        (self.prefix.as_deref()).map_or(Ok(()), |prefix| delete_keys(&endpoints, &access, prefix))
    }
}

/// Returns a guard that runs the subcommand with these flags at its end.
fn arm(connect: &ConnectFlags, flags: &str, what: String) -> Result<Guard, Failure> {
    // With the program in a variable, a kill by its name does not match the shell.
    let undo = format!("\"$GUARD_PROGRAM\" after-failover {flags}");
    let mut command = Command::new("sh");
    command
        .args(Guard::arguments("true", &undo, None))
        .env("GUARD_PROGRAM", std::env::current_exe()?);
    connect.export(&mut command)?;
    let mut guard = Guard::start(&mut command, what)?;
    guard.begin()?;
    Ok(guard)
}

/// Accepts only the prefix of one run, which ends with its random number.
fn run_prefix(text: &str) -> Result<String, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-/".contains(&byte);
    let number = text
        .strip_prefix(PREFIX_DEFAULT)
        .and_then(|rest| rest.strip_suffix('/')?.rsplit_once('-'));
    match number.is_some_and(|(_, digits)| digits.len() == 8) && text.bytes().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err("expected the prefix of a run"),
    }
}

fn policy(text: &str) -> Result<TimeoutPolicy, &'static str> {
    let parse = || {
        let (kind, times) = text.split_once(',')?;
        let (heartbeat, election) = times.split_once(',')?;
        Some(TimeoutPolicy {
            kind: kind.parse().ok()?,
            heartbeat_ms: heartbeat.parse().ok()?,
            election_ms: election.parse().ok()?,
        })
    };
    parse().ok_or("expected KIND,HEARTBEAT,ELECTION")
}

fn delete_keys(endpoints: &[Endpoint], access: &Access, prefix: &str) -> Result<(), Failure> {
    let request = delete_prefix(prefix);
    let has_deleted = Cell::new(false);
    let delete = |endpoint: &Endpoint| {
        let response: DeleteRangeResponse =
            access.call(endpoint, Method::DeleteRange, &request, CALL_TIME_MAX)?;
        has_deleted.update(|before| before || response.deleted > 0);
        Ok(())
    };
    let began = Instant::now();
    loop {
        retry(endpoints, AGREE_TIME_MAX, delete)?;
        for endpoint in endpoints.chunks(1) {
            // A member that was stopped may still forward old puts. One that is down has none.
            let _ = retry(endpoint, CALL_TIME_MAX, delete);
        }
        if !has_deleted.take() {
            return Ok(());
        }
        if began.elapsed() > LATE_PUTS_TIME_MAX {
            return Err("puts still arrive below the prefix".into());
        }
        std::thread::sleep(LATE_PUTS_PAUSE);
    }
}

/// Calls the endpoints in turn until one call succeeds, because the cluster may be in an election.
fn retry(
    endpoints: &[Endpoint],
    time_max: Duration,
    call: impl Fn(&Endpoint) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (start, mut turns) = (Instant::now(), endpoints.iter().cycle());
    let attempt = || call(turns.next().expect("there is an endpoint"));
    Retry::every(POLL_INTERVAL).run(|_| start.elapsed() <= time_max, attempt)
}
