//! `lock` and `elect`: a key with a lease in a queue. The oldest key wins.
//!
//! The client waits by itself and not through the Lock service, so it keeps its place when its member fails.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, Stdio};
use std::thread::JoinHandle;

use bytes::Bytes;
use clap::Args;
use kontiki_client::{Client, ClientError, Retry, TICK, now, pause};
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kontiki_etcd::api::pb::v3electionpb::{LeaderRequest, LeaderResponse};
use kontiki_etcd::api::status;

use super::lease::keep_alive;
use crate::connect::keys::{bytes, prefix_range};
use crate::connect::watches::Watches;
use crate::ctl::output::Printer;
use crate::terminal::Interrupt;
use crate::terminal::failure::{Failure, Outcome};

/// Time of the lease of a candidate, and of a lock with `--ttl 0`.
const SESSION_TTL_SECONDS: i64 = 60;
const EXPIRED: &str = "session expired";

#[derive(Args)]
pub(crate) struct Lock {
    name: OsString,
    /// Command to run with the lock, with ETCD_LOCK_KEY and ETCD_LOCK_REV
    command: Vec<OsString>,
    /// Seconds after which the lock of a dead client passes on
    #[arg(long, default_value_t = 10)]
    ttl: i64,
}

#[derive(Args)]
pub(crate) struct Elect {
    name: OsString,
    /// Value of this candidate
    #[arg(required_unless_present = "listen", conflicts_with = "listen")]
    proposal: Option<OsString>,
    /// Print each leader, without taking part
    #[arg(long, short)]
    listen: bool,
}

impl Lock {
    pub(super) fn run(self, client: Client, out: Printer) -> Outcome {
        let ttl = if self.ttl > 0 {
            self.ttl
        } else {
            SESSION_TTL_SECONDS
        };
        Session::run(client, ttl, |session| {
            let own = session.acquire(&self.name, Bytes::new())?;
            match self.command.split_first() {
                Some((program, arguments)) => execute(program, arguments, &own),
                None => session.hold(&own, out),
            }
        })
    }
}

impl Elect {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        if let Some(proposal) = &self.proposal {
            return Session::run(client, SESSION_TTL_SECONDS, |session| {
                let own = session.acquire(&self.name, bytes(proposal))?;
                session.hold(&own, out)
            });
        }
        // The retries never end, and look at signals.
        client.is_patient = false;
        let interrupt = Interrupt::catch()?;
        let mut shown = pb::RangeResponse::default();
        Retry::every(TICK).run(Failure::is_transient, || {
            if interrupt.is_raised() {
                return Ok(());
            }
            let observed = self.observe(&mut client, &interrupt, &mut shown, out);
            observed.inspect_err(|_| client.fail_over())
        })
    }

    /// Prints the leaders that one member reports. `shown` is the last output, which is not repeated.
    fn observe(
        &self,
        client: &mut Client,
        interrupt: &Interrupt,
        shown: &mut pb::RangeResponse,
        out: Printer,
    ) -> Outcome {
        client.stream(Method::Observe.path(), &[])?;
        client.send(
            &LeaderRequest {
                name: bytes(&self.name),
            },
            true,
        )?;
        while !interrupt.is_raised() {
            let leader: LeaderResponse = match client.receive(now() + TICK) {
                Err(ClientError::Late) => continue,
                leader => leader?.ok_or(ClientError::Closed)?,
            };
            if leader.kv.as_slice() != shown.kvs {
                (shown.header, shown.kvs) = (leader.header, Vec::from_iter(leader.kv));
                out.show(shown, out.pairs(&shown.kvs))?;
            }
        }
        Ok(())
    }
}

/// Lease that a background thread renews.
struct Session {
    client: Client,
    lease: i64,
    renewals: JoinHandle<Outcome>,
    interrupt: Interrupt,
}

impl Session {
    /// Runs `work` with a new lease. Revokes the lease afterwards, which deletes its key.
    fn run(mut client: Client, ttl: i64, work: impl FnOnce(&mut Session) -> Outcome) -> Outcome {
        client.connect_patiently()?;
        let interrupt = Interrupt::catch()?;
        let lease = client.call(&pb::LeaseGrantRequest { ttl, id: 0 })?.id;
        let renewer = client.fork();
        let renewals = std::thread::spawn(move || keep_alive(renewer, lease, |_| Ok(())));
        let mut session = Session {
            client,
            lease,
            renewals,
            interrupt,
        };
        let outcome = work(&mut session);
        if session.renewals.is_finished() {
            // The lease is gone, or no member responds. The caller must learn that without delay.
            return outcome;
        }
        session.client.disconnect();
        match session.client.call(&pb::LeaseRevokeRequest { id: lease }) {
            Err(failure) if !failure.is(status::LEASE_NOT_FOUND) => {
                outcome.and(Err(failure.into()))
            }
            _ => outcome,
        }
    }

    /// Joins the queue, and waits until all older keys are gone. Returns a read of the own key, which exists.
    fn acquire(&mut self, name: &OsStr, value: Bytes) -> Outcome<pb::RangeResponse> {
        let prefix = [name.as_bytes(), b"/"].concat();
        let own = Bytes::from([&prefix, format!("{:x}", self.lease).as_bytes()].concat());
        let put = pb::PutRequest {
            key: own.clone(),
            value,
            lease: self.lease,
            ..Default::default()
        };
        let joined = self
            .client
            .call(&put)?
            .header
            .ok_or(ClientError::Nonsense)?
            .revision;
        let (key, range_end) = prefix_range(&prefix);
        let predecessor = pb::RangeRequest {
            key,
            range_end,
            limit: 1,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Create.into(),
            max_create_revision: joined - 1,
            ..Default::default()
        };
        while let pb::RangeResponse {
            header, mut kvs, ..
        } = self.client.call(&predecessor)?
            && let Some(pair) = kvs.pop()
        {
            self.await_change(pair.key, header.unwrap_or_default().revision)?;
            self.client.disconnect();
        }
        let own = self.client.call(&pb::RangeRequest {
            key: own,
            ..Default::default()
        })?;
        self.check()?;
        if own.kvs.is_empty() {
            Err(Failure::error(EXPIRED))
        } else {
            Ok(own)
        }
    }

    fn await_change(&self, key: Bytes, after: i64) -> Outcome {
        let mut watches = Watches::new(self.client.fork());
        watches.add(pb::WatchCreateRequest {
            key,
            start_revision: after + 1,
            ..Default::default()
        });
        while watches.poll()?.is_empty() {
            self.check()?;
        }
        self.check()
    }

    /// Prints the own key, and waits for a signal.
    fn hold(&self, own: &pb::RangeResponse, out: Printer) -> Outcome {
        out.show(own, out.pairs(&own.kvs))?;
        while self.check().is_ok() {
            pause(TICK);
        }
        if self.interrupt.is_raised() {
            Ok(())
        } else {
            self.check()
        }
    }

    /// Fails after a signal, and after the end of the lease.
    fn check(&self) -> Outcome {
        if self.interrupt.is_raised() {
            return Err(Failure::error("context canceled"));
        }
        if self.renewals.is_finished() {
            return Err(Failure::error(EXPIRED));
        }
        Ok(())
    }
}

/// Runs the command of a lock. Its exit code becomes that of this program.
fn execute(program: &OsStr, arguments: &[OsString], own: &pb::RangeResponse) -> Outcome {
    let status = Command::new(program)
        .args(arguments)
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(&own.kvs[0].key))
        .env(
            "ETCD_LOCK_REV",
            own.header.unwrap_or_default().revision.to_string(),
        )
        .stdin(Stdio::null())
        .status()
        .map_err(|error| Failure::error(format!("{}: {error}", program.display())))?;
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::new(code as u8, format!("exit status {code}"))),
        None => Err(Failure::new(u8::MAX, status)),
    }
}
