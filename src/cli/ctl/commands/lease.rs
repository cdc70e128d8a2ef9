//! `lease`, and the renewals that keep a lease alive.

use std::time::Duration;

use clap::Subcommand;
use kontiki_client::{CallError, Client, Retry, TICK, now, pause};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::status;

use crate::ctl::output::{Format, Printer};
use crate::terminal::failure::{EXIT_CONNECTION, Failure, Outcome};
use crate::terminal::print_line;

/// Renewals within the time of a lease. After a failed renewal, time is left for another member.
const RENEWALS_PER_TTL: u32 = 3;

#[derive(Subcommand)]
pub(crate) enum Lease {
    /// Create a lease that lasts some seconds
    Grant { ttl: i64 },
    /// End a lease, and delete its keys
    Revoke {
        #[arg(value_parser = lease_id)]
        id: i64,
    },
    /// Print the time that a lease has left
    Timetolive {
        #[arg(value_parser = lease_id)]
        id: i64,
        /// Print its keys, too
        #[arg(long)]
        keys: bool,
    },
    /// Print all leases
    List,
    /// Renew a lease until it ends
    KeepAlive {
        #[arg(value_parser = lease_id)]
        id: i64,
        /// Renew it a single time
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let show_renewal = |response: &pb::LeaseKeepAliveResponse| {
            out.show(
                response,
                format!(
                    "lease {:016x} keepalived with TTL({})\n",
                    response.id, response.ttl
                ),
            )
        };
        let failed = |verb, error: CallError| {
            let text = format!("failed to {verb} lease ({error})");
            Failure::new(Failure::from(error).exit_code(), text)
        };
        let disconnected = |failure| Failure::new(EXIT_CONNECTION, failure);
        match self {
            Lease::Grant { ttl } => {
                let response = client
                    .call(&pb::LeaseGrantRequest { ttl, id: 0 })
                    .map_err(|failure| failed("grant", failure))?;
                out.show(
                    &response,
                    format!(
                        "lease {:016x} granted with TTL({}s)\n",
                        response.id, response.ttl
                    ),
                )
            }
            Lease::Revoke { id } => {
                let response = client
                    .call(&pb::LeaseRevokeRequest { id })
                    .map_err(|failure| failed("revoke", failure))?;
                out.show(&response, format!("lease {id:016x} revoked\n"))
            }
            Lease::Timetolive { id, keys } => {
                let response = client
                    .call(&pb::LeaseTimeToLiveRequest { id, keys })
                    .map_err(disconnected)?;
                out.show(&response, time_to_live_text(&response, keys))
            }
            Lease::List => {
                let response = client
                    .call(&pb::LeaseLeasesRequest {})
                    .map_err(disconnected)?;
                let ids: String = response
                    .leases
                    .iter()
                    .map(|lease| format!("{:016x}\n", lease.id))
                    .collect();
                out.show(
                    &response,
                    format!("found {} leases\n{ids}", response.leases.len()),
                )
            }
            Lease::KeepAlive { id, once: true } => {
                let response = client
                    .call(&pb::LeaseKeepAliveRequest { id })
                    .map_err(disconnected)?;
                if response.ttl <= 0 {
                    return Err(Failure::new(
                        EXIT_CONNECTION,
                        status::LEASE_NOT_FOUND.message,
                    ));
                }
                show_renewal(&response)
            }
            Lease::KeepAlive { id, once: false } => {
                keep_alive(client, id, show_renewal)?;
                match out.format {
                    Format::Simple => print_line(format!("lease {id:016x} expired or revoked.")),
                    _ => Ok(()),
                }
            }
        }
    }
}

pub(super) fn lease_id(text: &str) -> Outcome<i64> {
    i64::from_str_radix(text, 16)
        .map_err(|_| Failure::arguments("the id of a lease is a hexadecimal number"))
}

/// Renews a lease until it has ended. Fails if no member has renewed it within its time.
pub(super) fn keep_alive(
    mut client: Client,
    id: i64,
    renewed: impl Fn(&pb::LeaseKeepAliveResponse) -> Outcome,
) -> Outcome {
    let mut expiry = client.deadline();
    loop {
        let mut sent = now();
        let renew = || {
            sent = now();
            client.call(&pb::LeaseKeepAliveRequest { id })
        };
        let retry = Retry::every(TICK).until(expiry);
        let response = retry.run(|error: &CallError| error.cause().is_transient(), renew);
        let response = response.map_err(|error| Failure::new(EXIT_CONNECTION, error))?;
        if response.ttl <= 0 {
            return Ok(());
        }
        renewed(&response)?;
        let ttl = Duration::from_secs(response.ttl.unsigned_abs());
        let interval = ttl / RENEWALS_PER_TTL;
        expiry = sent + ttl;
        let call_time = &mut client.settings.access.call_time;
        *call_time = interval.min(*call_time);
        pause((sent + interval).since(now()));
    }
}

fn time_to_live_text(response: &pb::LeaseTimeToLiveResponse, has_keys: bool) -> Vec<u8> {
    let pb::LeaseTimeToLiveResponse {
        id,
        ttl,
        granted_ttl,
        keys,
        ..
    } = response;
    if (*granted_ttl, *ttl) == (0, -1) {
        return format!("lease {id:016x} already expired\n").into();
    }
    let times = format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)");
    if has_keys {
        return [
            times.as_bytes(),
            b", attached keys([",
            &keys.join(&b' '),
            b"])\n",
        ]
        .concat();
    }
    (times + "\n").into()
}
