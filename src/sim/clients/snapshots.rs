//! Clients that read four snapshots of a member beside its checkpoint. They run together with the clients of the v2 API.
//!
//! When a snapshot begins, the simulator reads the committed state at once, with the scan of a hash. The snapshot is then
//! read slowly and in several passes, beside writes and compactions, and must show exactly that state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::LeaseId;
use kontiki_engine::base::limits::BACKUPS_MAX;
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::leases::StoredLease;
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::v2::Walk;
use kontiki_engine::keyspace::walk::state::StateVersion;
use kontiki_engine::keyspace::walk::version_scan::{
    Hashed, ScanJob, ScanRequest, ScanResponse, VersionScan,
};
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::event::{
    Answer, BackupSource, Caller, ClientRequest, LocalRequest, ReadRequest, Response, Ticket,
};

use crate::checker::{Promise, Verdict, broken};
use crate::cluster::{Cluster, Next, Phase};
use crate::dice::Dice;

/// Core in the tickets of these clients.
pub(crate) const SNAPSHOT_CORE: u32 = 5;
/// Mean time before each request.
const PAUSE: Duration = Duration::from_millis(300);

pub(crate) struct SnapshotClients {
    dice: Dice,
    clients: BTreeMap<u32, Client>,
    next_number: u32,
}

struct Client {
    member: usize,
    life: u32,
    reading: Option<Reading>,
}

struct Reading {
    source: Box<BackupSource>,
    expected: Content,
    found: Content,
    /// Main revision at which the next pass begins.
    pass_end: i64,
}

/// Key, value, and the numbers of creation, version and lease.
type Version = (Vec<u8>, Vec<u8>, [i64; 3]);

#[derive(Debug, Default, PartialEq, Eq)]
struct Content {
    versions: BTreeMap<Revision, Version>,
    leases: Vec<(LeaseId, StoredLease)>,
    auth: AuthTable,
    v2_rows: Vec<Vec<u8>>,
}

impl SnapshotClients {
    pub(crate) fn new(dice: Dice) -> SnapshotClients {
        SnapshotClients {
            dice,
            clients: BTreeMap::new(),
            next_number: 0,
        }
    }
}

impl Cluster {
    /// Starts the clients of a member that begins a checkpoint, as far as earlier ones have ended.
    pub(crate) fn begin_snapshots(&mut self, member: usize) {
        if !self.options.has_v2 || self.phase != Phase::Faults {
            return;
        }
        let (all, life) = (&mut self.snapshots, self.members[member].life);
        all.clients
            .retain(|_, client| client.member != member || client.life == life);
        let running = all.clients.values().filter(|one| one.member == member);
        for _ in running.count()..BACKUPS_MAX {
            let reading = None;
            all.next_number += 1;
            all.clients.insert(
                all.next_number,
                Client {
                    member,
                    life,
                    reading,
                },
            );
            self.schedule
                .plan(self.now, Next::Snapshot(all.next_number));
        }
    }

    /// Sends a client's next request.
    pub(crate) fn ask_snapshot(&mut self, number: u32) -> Verdict {
        let Some(client) = self.snapshots.clients.get(&number) else {
            return Ok(());
        };
        let (member, life) = (client.member, client.life);
        let request = match &client.reading {
            Some(reading) => {
                ReadRequest::Versions(ScanRequest::Snapshot(reading.source.scan.clone())).into()
            }
            None => LocalRequest::Snapshot.into(),
        };
        if self.process(member, life).is_none() || self.phase != Phase::Faults {
            self.snapshots.clients.remove(&number);
            return Ok(());
        }
        let request = ClientRequest {
            booked_bytes: None,
            interest: None,
            group: 0,
            caller: Caller::Member,
            ticket: Ticket {
                core: SNAPSHOT_CORE,
                connection: 0,
                generation: 0,
                request: number,
            },
            deadline: self.members[member].clock.read(self.now) + self.conditions.patience,
            request,
        };
        self.submit(member, request)
    }

    pub(crate) fn answered_snapshot(&mut self, member: usize, answer: &Answer) -> Verdict {
        let (number, dice) = (answer.ticket.request, &mut self.snapshots.dice);
        let (Some(mut client), Some(process)) = (
            self.snapshots.clients.remove(&number),
            &self.members[member].process,
        ) else {
            return Ok(());
        };
        match (answer.result.clone(), &mut client.reading) {
            (Ok(Response::Snapshot(source)), None) if source.scope.handle.ended().is_none() => {
                match dice.below(4) {
                    0 => source.scope.handle.note_stall(true),
                    1 => source.scope.handle.note_reading_ahead(),
                    _ => {}
                }
                let mut reading = Reading {
                    expected: Content::at_once(&process.shard, &source),
                    found: Content::default(),
                    pass_end: source.scope.mark.floor.max(0),
                    source,
                };
                let end = reading.draw_pass_end(dice);
                reading.source.scan.set_window(Revision::default()..end);
                client.reading = Some(reading);
            }
            // The response is lost, so the leg is repeated.
            (Ok(Response::Versions(_)), Some(_)) if dice.below(8) == 0 => {}
            (Ok(Response::Versions(leg)), Some(reading)) => {
                if reading.take(*leg, dice) {
                    self.statistics.snapshots += 1;
                    let has_retained = process.shard.keyspace().retained_bytes() > 0;
                    self.statistics.snapshots_retaining += u64::from(has_retained);
                    return reading.check(member);
                }
            }
            _ => return Ok(()),
        }
        let pause = dice.around(PAUSE);
        self.snapshots.clients.insert(number, client);
        self.plan_in(pause, Next::Snapshot(number));
        Ok(())
    }
}

impl Reading {
    /// Takes the result of a leg. Returns whether the snapshot is complete.
    fn take(&mut self, leg: ScanResponse, dice: &mut Dice) -> bool {
        let ScanResponse::Snapshot(batch, scan) = leg else {
            panic!("the leg of a snapshot got {leg:?}");
        };
        self.source.scan = scan;
        self.found.leases.extend(batch.leases);
        for held in &batch.versions {
            held.show(|version| self.found.add(version));
        }
        if !self.source.scan.is_done() {
            return false;
        }
        let (main, sub) = (self.pass_end, 0);
        if main > self.source.scope.mark.revision {
            return true;
        }
        self.source.scope.handle.note_sent_below(main);
        let end = self.draw_pass_end(dice);
        self.source.scan.repeat(Revision { main, sub }..end);
        false
    }

    fn draw_pass_end(&mut self, dice: &mut Dice) -> Revision {
        let mark = self.source.scope.mark;
        self.pass_end += 1 + dice
            .below(mark.revision.abs_diff(mark.floor) + 1)
            .cast_signed();
        Revision {
            main: self.pass_end,
            sub: 0,
        }
    }

    fn check(&mut self, member: usize) -> Verdict {
        self.found.auth = AuthTable::clone(&self.source.auth);
        self.found.v2_rows = rows(self.source.scope.v2.take());
        if self.found == self.expected {
            return Ok(());
        }
        Err(broken(
            Promise::OneHistory,
            format_args!(
                "the snapshot of member {member} at {:?} has {:?}, and the state had {:?}",
                self.source.scope.mark, self.found, self.expected
            ),
        ))
    }
}

impl Content {
    fn at_once(shard: &Shard, source: &BackupSource) -> Content {
        let keyspace = shard.keyspace();
        assert_eq!(keyspace.committed_index(), source.scope.mark.index);
        let (scope, mut scan) = VersionScan::begin(keyspace, Hashed::Everything, Arc::default())
            .expect("the newest revision is readable");
        let mut content = Content {
            auth: match source.has_root_auth {
                true => AuthTable::clone(&source.auth),
                false => shard.cluster().auth().clone(),
            },
            v2_rows: rows(scope.v2),
            ..Content::default()
        };
        while !scan.is_done() {
            let leg = ScanJob::new(scan).run(keyspace, &mut Steps::new(usize::MAX));
            let batch;
            (batch, scan) = leg.expect("enough steps").expect("nothing ends the scan");
            content.leases.extend(&batch.leases);
            for held in batch.kept.iter().chain(&batch.changes) {
                held.show(|version| content.add(version));
            }
        }
        content
    }

    fn add(&mut self, one: &StateVersion<'_>) {
        let numbers = [one.create, one.version, one.lease.0];
        let version = (one.key.to_vec(), one.value.to_vec(), numbers);
        self.versions.insert(one.revision, version);
    }
}

fn rows(walk: Option<Walk>) -> Vec<Vec<u8>> {
    Vec::from_iter(walk.into_iter().flatten().map(|(_, item)| item.to_row()))
}
