//! A group whose time passes by the millisecond, with delays, losses and pauses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kontiki_engine::base::timeouts::{FixedTimeouts, TimeoutPolicy, TimeoutSource};
use kontiki_engine::base::{LeaseId, MemberId, Term};
use kontiki_engine::keyspace::request::RangeRequest;
use kontiki_engine::shard::Settings;
use kontiki_engine::shard::event::{
    LeaseRequest, LeaseResponse, MembershipRequest, PeerMessage, Refusal, Request, Response,
};

use crate::shard::driver::{Disk, Driver, everything, put};
use crate::shard::group::{Group, settings_of};

type Loses = dyn FnMut(MemberId, MemberId, &mut PeerMessage) -> bool;
type Delay = dyn Fn(MemberId, &PeerMessage) -> u64;

/// Group with a delay on its links, whose members can be paused.
pub(crate) struct Cluster {
    pub(crate) group: Group,
    pub(crate) now_ms: u64,
    pub(crate) delay_ms: u64,
    /// Delay by sender and message, during which other messages overtake.
    pub(crate) further_delay_ms: Box<Delay>,
    /// Time that each write of a log takes, and its progress at each member.
    pub(crate) sync_ms: u64,
    synced_ms: BTreeMap<MemberId, u64>,
    pub(crate) paused: BTreeSet<MemberId>,
    /// Sees each message as it leaves, with its sender and its receiver.
    loses: Box<Loses>,
    /// Messages to each member, with their arrival time and their sender.
    pub(crate) mail: BTreeMap<MemberId, VecDeque<(u64, MemberId, PeerMessage)>>,
}

impl Cluster {
    pub(crate) fn start(count: u64, configure: impl Fn(&mut Settings)) -> Cluster {
        let start = |id| {
            let mut settings = settings_of(id, count, 1 << 20);
            configure(&mut settings);
            (MemberId(id), Driver::recover(Disk::default(), settings))
        };
        let mut cluster = Cluster {
            group: Group {
                members: (1..=count).map(start).collect(),
                ..Group::default()
            },
            now_ms: 0,
            delay_ms: 1,
            further_delay_ms: Box::new(|_, _| 0),
            sync_ms: 0,
            synced_ms: BTreeMap::new(),
            paused: BTreeSet::new(),
            loses: Box::new(|_, _, _| false),
            mail: BTreeMap::new(),
        };
        cluster.run(8_000);
        cluster
    }

    pub(crate) fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            for id in (1..=self.group.members.len() as u64).map(MemberId) {
                let driver = self.group.member(id);
                driver.now = driver.now + Duration::from_millis(1);
                if !self.paused.contains(&id) {
                    self.turn(id);
                }
            }
        }
    }

    /// Fires the timers before it delivers messages, which is the worse order after a pause.
    fn turn(&mut self, id: MemberId) {
        let driver = self.group.member(id);
        if self.now_ms.is_multiple_of(100)
            || driver
                .shard
                .next_deadline()
                .is_some_and(|due| due <= driver.now)
        {
            driver.tick();
        }
        let inbox = self.mail.entry(id).or_default();
        while let Some((_, from, message)) = inbox.pop_front_if(|(at, ..)| *at <= self.now_ms) {
            if !self.group.cut_off.contains(&from) && !self.group.cut_off.contains(&id) {
                self.group.deliver(from, id, message);
            }
        }
        let driver = self.group.member(id);
        let synced_ms = self.synced_ms.entry(id).or_default();
        *synced_ms += u64::from(driver.shard.log().in_flight());
        if *synced_ms >= self.sync_ms {
            *synced_ms = 0;
            driver.settle();
        }
        for (to, mut message) in driver.messages.drain(..) {
            if (self.loses)(id, to, &mut message) {
                continue;
            }
            let arrives_ms = self.now_ms + self.delay_ms + (self.further_delay_ms)(id, &message);
            let inbox = self.mail.entry(to).or_default();
            let place = inbox.partition_point(|(at, ..)| *at <= arrives_ms);
            inbox.insert(place, (arrives_ms, id, message));
        }
    }

    /// Loses the messages that `loses` selects from now on.
    pub(crate) fn lose(
        &mut self,
        loses: impl FnMut(MemberId, MemberId, &mut PeerMessage) -> bool + 'static,
    ) {
        self.loses = Box::new(loses);
    }

    /// Ends all faults of the network.
    pub(crate) fn heal(&mut self) {
        self.lose(|_, _, _| false);
        self.group.cut_off.clear();
    }

    pub(crate) fn pause(&mut self, members: &[MemberId], ms: u64) {
        self.paused.extend(members);
        self.run(ms);
        self.paused.clear();
    }

    /// Returns the response, and the milliseconds until it came.
    pub(crate) fn call(
        &mut self,
        id: MemberId,
        request: impl Into<Request>,
    ) -> (Result<Response, Refusal>, u64) {
        let number = self.group.ask(id, request.into());
        self.wait(id, number)
    }

    /// Does the same for a request that was made before.
    pub(crate) fn wait(&mut self, id: MemberId, number: u32) -> (Result<Response, Refusal>, u64) {
        let start_ms = self.now_ms;
        loop {
            if let Some((_, result)) = self.group.member(id).take(number) {
                return (result, self.now_ms - start_ms);
            }
            self.run(1);
        }
    }

    pub(crate) fn change(&mut self, policy: TimeoutPolicy, force: bool) -> Result<(), Refusal> {
        let (result, _) = self.call(MemberId(1), MembershipRequest::Timeouts { policy, force });
        self.run(200);
        result.map(drop)
    }

    /// Cuts the leader off right after a put. Returns the milliseconds until the next put succeeds.
    pub(crate) fn fail_over(&mut self) -> u64 {
        let (leader, follower) = (self.group.leader(), self.group.followers()[0]);
        self.call(follower, put("k", "v"))
            .0
            .expect("a healthy group");
        self.group.cut_off.insert(leader);
        let (result, ms) = self.call(follower, put("k", "v"));
        result.expect("a majority is left");
        ms
    }

    pub(crate) fn term(&self) -> Option<Term> {
        self.group
            .members
            .values()
            .map(|driver| driver.shard.raft().term())
            .max()
    }

    #[track_caller]
    pub(crate) fn check(&self, election_ms: u64, source: TimeoutSource) {
        for (id, driver) in &self.group.members {
            let status = driver.shard.timeout_status();
            assert_eq!(
                (status.election_ms, status.source),
                (election_ms, source),
                "at {id}"
            );
        }
    }
}

pub(crate) fn fixed(election_ms: u64) -> TimeoutPolicy {
    TimeoutPolicy::Fixed(FixedTimeouts::new(election_ms / 5, election_ms).expect("valid"))
}

pub(crate) fn adapted() -> Cluster {
    let mut cluster = Cluster::start(3, |settings| settings.adapts_timeouts = true);
    cluster.check(1_000, TimeoutSource::Adaptive);
    cluster.run(12_000);
    cluster.check(250, TimeoutSource::Adaptive);
    cluster
}

impl Cluster {
    /// Kills a member and starts it again, with changed settings.
    pub(crate) fn restart(&mut self, id: MemberId, configure: impl Fn(&mut Settings)) {
        let driver = self.group.member(id);
        let (mut settings, now) = (driver.settings.clone(), driver.now);
        settings.seed += 100;
        configure(&mut settings);
        *driver = Driver::recover(driver.disk.clone(), settings);
        driver.now = now;
    }

    /// Returns the number of puts that the only key has seen, by a read at `id`.
    #[track_caller]
    pub(crate) fn version(&mut self, id: MemberId, serializable: bool) -> i64 {
        match self.call(id, get(serializable)).0 {
            Ok(Response::Range(range)) => range.kvs.first().map_or(0, |kv| kv.version),
            other => panic!("no range at {id}: {other:?}"),
        }
    }

    /// Grants the lease of [`renewal`].
    pub(crate) fn grant(&mut self, ttl_seconds: i64) {
        let grant = LeaseRequest::Grant {
            id: LEASE,
            ttl_seconds,
        };
        self.call(self.group.leader(), grant).0.expect("granted");
        self.run(200);
    }
}

const LEASE: LeaseId = LeaseId(7);

pub(crate) fn renewal() -> Request {
    LeaseRequest::KeepAlive(vec![LEASE]).into()
}

#[track_caller]
pub(crate) fn assert_renewed(result: Result<Response, Refusal>) {
    assert!(
        matches!(&result, Ok(Response::Lease(LeaseResponse::KeptAlive(leases))) if leases[0].1 > 0),
        "{result:?}"
    );
}

pub(crate) fn get(serializable: bool) -> Request {
    Request::from(RangeRequest {
        range: everything(),
        serializable,
        ..RangeRequest::default()
    })
}
