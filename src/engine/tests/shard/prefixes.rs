//! The root shard and a prefix shard, with the mail between them under control.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_engine::base::limits::ENDED_LEASES_MAX;
use kontiki_engine::base::{LeaseId, MemberId, ShardId};
use kontiki_engine::keyspace::auth::{AuthError, Change};
use kontiki_engine::keyspace::request::{KeyspaceError, PutRequest};
use kontiki_engine::shard::event::{
    Event, LeaseRequest, LocalRequest, MembershipRefusal, MembershipRequest, PeerMessage, Refusal,
    Request, Response, Ticket,
};
use kontiki_engine::shard::{Prefixes, Settings};

use crate::shard::auth::signed;
use crate::shard::driver::{Disk, Driver, put, settings};
use crate::shard::group::{Group, settings_of};
use crate::shard::members::add;

const ROOT: usize = 0;
const PREFIX: usize = 1;
/// Core in the tickets of the shards.
const SHARD_CORE: u32 = 1;

/// Both shards of a lone member.
struct Pair([Driver; 2]);

impl Pair {
    fn new() -> Pair {
        Pair([0, 1].map(|shard| Driver::start(Disk::default(), of_shard(shard, settings()))))
    }

    fn exchange(&mut self) {
        let [root, prefix] = &mut self.0;
        exchange(root, prefix);
    }

    fn call(&mut self, shard: usize, request: impl Into<Request>) -> Result<Response, Refusal> {
        let number = self.0[shard].ask(vec![request.into()])[0];
        self.exchange();
        self.0[shard].take(number).expect("nothing is left to do").1
    }

    /// Revokes leases in the root shard, and loses its mail about that.
    fn revoke_unnoticed(&mut self, ids: impl IntoIterator<Item = i64>) {
        let root = &mut self.0[ROOT];
        root.ask(
            ids.into_iter()
                .map(|id| LeaseRequest::Revoke(LeaseId(id)).into())
                .collect(),
        );
        root.settle();
        assert!(
            root.answers.is_empty(),
            "a revocation is acknowledged before the prefix shard has followed"
        );
        root.effects.questions.clear();
    }

    /// Returns the keys of the prefix shard after its next tick.
    fn keys(&mut self) -> Vec<bytes::Bytes> {
        self.0[PREFIX].now = self.0[PREFIX].now + Duration::from_millis(100);
        self.0[PREFIX].tick();
        self.exchange();
        self.0[PREFIX].contents().into_keys().collect()
    }

    fn grant_with_key(&mut self, id: i64, key: &'static str) {
        self.call(ROOT, grant(id)).expect("a free id");
        self.call(PREFIX, leased(key, id))
            .expect("the lease exists");
    }
}

/// Groups of both shards.
#[derive(Default)]
pub(crate) struct Groups {
    pub(crate) root: Group,
    pub(crate) prefix: Group,
}

impl Groups {
    /// Returns a cluster whose leaders have spread.
    pub(crate) fn settled(count: u64, configure: impl Fn(&mut Settings)) -> Groups {
        let mut groups = Groups::default();
        for id in 1..=count {
            let mut settings = settings_of(id, count, 1 << 20);
            configure(&mut settings);
            groups.start_with(&settings);
        }
        groups.run(Duration::from_secs(30));
        groups
    }

    /// Starts a member with an empty directory. Without founders, it joins.
    fn start(&mut self, id: u64, founders: u64) {
        self.start_with(&settings_of(id, founders, 1 << 20));
    }

    fn start_with(&mut self, settings: &Settings) {
        for (shard, group) in [(0, &mut self.root), (1, &mut self.prefix)] {
            let mut driver = Driver::recover(Disk::default(), of_shard(shard, settings.clone()));
            driver.may_end = true;
            group.members.insert(settings.identity.member, driver);
        }
    }

    pub(crate) fn run(&mut self, span: Duration) {
        self.run_losing(span, ShardId::ROOT, |_, _| false);
    }

    /// Runs without the messages of one shard that `loses` selects.
    pub(crate) fn run_losing(
        &mut self,
        span: Duration,
        shard: ShardId,
        mut loses: impl FnMut(MemberId, &PeerMessage) -> bool,
    ) {
        let tick = Duration::from_millis(100);
        for _ in 0..span.as_millis() / tick.as_millis() {
            for (own, group) in [(0, &mut self.root), (1, &mut self.prefix)] {
                group.run_losing(tick, |to, message| shard.0 == own && loses(to, message));
            }
            for (&id, root) in &mut self.root.members {
                exchange(root, self.prefix.member(id));
            }
        }
    }

    fn prefix_voters(&self) -> &BTreeSet<MemberId> {
        let leader = &self.prefix.members[&self.prefix.leader()];
        &leader.shard.raft().membership().voters
    }
}

fn of_shard(shard: u32, settings: Settings) -> Settings {
    Settings {
        shard: ShardId(shard),
        prefixes: Prefixes::new(vec!["p".into()]).expect("valid"),
        ..settings
    }
}

/// Delivers mail between the shards of a member until there is none.
fn exchange(root: &mut Driver, prefix: &mut Driver) {
    while deliver(root, prefix) | deliver(prefix, root) {}
}

fn deliver(from: &mut Driver, to: &mut Driver) -> bool {
    from.settle();
    let answers: Vec<_> = from
        .answers
        .extract_if(.., |answer| answer.ticket.core == SHARD_CORE)
        .collect();
    let has_mail = !(answers.is_empty() && from.effects.questions.is_empty());
    for answer in answers {
        to.hand_in(Event::Answered(answer));
    }
    for question in from.effects.questions.drain(..) {
        let ticket = Ticket {
            core: SHARD_CORE,
            connection: 0,
            generation: 0,
            request: question.number,
        };
        to.hand_in(Event::Requests(&mut vec![question.with_ticket(ticket)]));
    }
    has_mail
}

pub(crate) fn grant(id: i64) -> Request {
    LeaseRequest::Grant {
        id: LeaseId(id),
        ttl_seconds: 100,
    }
    .into()
}

pub(crate) fn leased(key: &'static str, id: i64) -> PutRequest {
    PutRequest {
        key: key.into(),
        lease: LeaseId(id),
        ..PutRequest::default()
    }
}

/// Goal: an outdated copy of a lease takes no key, and is not mistaken for a new lease with the same id.
#[test]
fn an_id_is_used_again() {
    let mut pair = Pair::new();
    pair.grant_with_key(1, "p-old");
    pair.grant_with_key(2, "p-gone");
    pair.revoke_unnoticed([1]);
    pair.grant_with_key(1, "p-new");
    pair.revoke_unnoticed([2]);
    assert_eq!(
        pair.call(PREFIX, leased("p-late", 2)).err(),
        Some(KeyspaceError::LeaseNotFound.into())
    );
    assert_eq!(pair.keys(), ["p-new"]);
}

/// Goal: generations outlive a checkpoint and a restart, which forgets the list of ended leases.
#[test]
fn generations_are_in_checkpoints() {
    let mut pair = Pair::new();
    pair.grant_with_key(1, "p-old");
    pair.grant_with_key(2, "p-kept");
    pair.revoke_unnoticed([1]);
    pair.call(ROOT, grant(1)).expect("a free id");
    pair.call(ROOT, LocalRequest::Checkpoint).expect("room");
    assert_eq!(pair.0[PREFIX].contents().len(), 2);
    assert_eq!(Pair(pair.0.map(Driver::crash)).keys(), ["p-kept"]);
}

/// Goal: a prefix shard that has missed more ends than the root shard remembers still finds its own.
#[test]
fn more_ends_than_are_remembered() {
    let mut pair = Pair::new();
    pair.grant_with_key(1, "p-kept");
    pair.grant_with_key(2, "p-gone");
    let last = ENDED_LEASES_MAX as i64 + 10;
    pair.0[ROOT].ask((3..last).map(grant).collect());
    pair.0[ROOT].settle();
    pair.0[ROOT].answers.clear();
    pair.revoke_unnoticed(2..last);
    assert_eq!(pair.keys(), ["p-kept"]);
}

/// Goal: authentication holds in a prefix shard as soon as it is acknowledged, and also before the first mail after a restart.
#[test]
fn no_request_is_judged_by_old_users() {
    let mut pair = Pair::new();
    let root = || "root".to_owned();
    for change in [
        Change::AddUser {
            user: root(),
            password: None,
        },
        Change::GrantRole {
            user: root(),
            role: root(),
        },
        Change::Enable,
    ] {
        pair.call(ROOT, change).expect("valid");
    }
    let denied = Some(Refusal::Auth(AuthError::UserEmpty));
    assert_eq!(pair.0[PREFIX].call(put("p", "v")).1.err(), denied);
    assert_eq!(
        Pair(pair.0.map(Driver::crash))
            .call(PREFIX, put("p", "v"))
            .err(),
        denied
    );
}

/// Goal: a prefix shard with an old copy of the users accepts a fresh signed token, and none from the future.
#[test]
fn signed_token_is_newer_than_the_copy() {
    let mut pair = Pair::new();
    let root = || "root".to_owned();
    for change in [
        Change::AddUser {
            user: root(),
            password: None,
        },
        Change::GrantRole {
            user: root(),
            role: root(),
        },
        Change::Enable,
    ] {
        pair.call(ROOT, change).expect("valid");
    }
    let revision = pair.0[ROOT].shard.cluster().auth().revision();
    pair.0[ROOT].caller = signed("root", revision);
    pair.0[ROOT].ask(vec![Change::AddRole { role: root() }.into()]);
    pair.0[ROOT].settle();
    pair.0[ROOT].effects.questions.clear();
    for (ahead, expected) in [(1, None), (2, Some(AuthError::InvalidToken.into()))] {
        pair.0[PREFIX].caller = signed("root", revision + ahead);
        assert_eq!(pair.call(PREFIX, put("p", "v")).err(), expected);
    }
}

/// Goal: a prefix shard serves again after an operator has accepted that the root shard lost its newest users.
#[test]
fn the_root_shard_loses_entries() {
    let mut pair = Pair::new();
    let before = pair.0[ROOT].disk.clone();
    for number in 0..10 {
        pair.call(
            ROOT,
            Change::AddRole {
                role: number.to_string(),
            },
        )
        .expect("a new role");
    }
    pair.call(PREFIX, put("p", "v"))
        .expect("authentication is off");
    pair.0[ROOT].disk = before;
    assert_eq!(Pair(pair.0.map(Driver::crash)).keys(), ["p"]);
}

/// Goal: one of three voters leaves a prefix shard only after its successor has a vote there, also if the successor is down.
/// Two voters could not rebuild each other.
#[test]
fn voter_stays_until_its_successor_votes() {
    let span = Duration::from_secs(10);
    let mut groups = Groups::default();
    for id in 1..=3 {
        groups.start(id, 3);
    }
    groups.run(span);
    let mut voters = groups.prefix_voters().clone();
    let (leader, leaving) = (groups.root.leader(), groups.root.followers()[0]);
    for change in [add(4, false), MembershipRequest::Remove(leaving)] {
        groups.root.ask(leader, change.into());
        groups.run(span);
    }
    assert_eq!(groups.prefix_voters(), &voters);

    groups.start(4, 0);
    groups.run(span);
    voters.remove(&leaving);
    voters.insert(MemberId(4));
    assert_eq!(groups.prefix_voters(), &voters);
}

/// Goal: of three concurrent removals among five voters with a dead one, the third is refused and does not happen later.
/// It makes no difference whether the leader has noticed the failure.
#[test]
fn removals_count_leaving_members() {
    for silence in [Duration::ZERO, Duration::from_secs(5)] {
        let mut groups = Groups::settled(5, |_| {});
        let (leader, followers) = (groups.root.leader(), groups.root.followers());
        groups.root.cut_off.insert(followers[3]);
        groups.prefix.cut_off.insert(followers[3]);
        groups.run(silence);
        let remove = |id: &MemberId| MembershipRequest::Remove(*id).into();
        let removals = followers[..3].iter().map(remove).collect();
        let numbers = groups.root.member(leader).ask(removals);
        groups.run(Duration::from_secs(6));
        let errors = numbers.into_iter().map(|number| {
            let (_, result) = groups.root.member(leader).take(number).expect("a response");
            result.err()
        });
        let unhealthy = Some(MembershipRefusal::Unhealthy.into());
        assert_eq!(Vec::from_iter(errors), [None, None, unhealthy]);
        groups.root.cut_off.clear();
        groups.prefix.cut_off.clear();
        groups.run(Duration::from_secs(10));
        let voters = [leader, followers[2], followers[3]];
        assert_eq!(groups.prefix_voters(), &voters.into());
    }
}

/// Goal: the balancing of leaders does not return a shard to a member whose memory the other shards have filled.
#[test]
fn full_member_gets_no_shard() {
    let mut groups = Groups::settled(3, |_| {});
    let small = groups.prefix.leader();
    let driver = groups.prefix.member(small);
    let (mut settings, now) = (driver.settings.clone(), driver.now);
    settings.memory_budget_bytes = 1_000_000;
    *driver = Driver::recover(driver.disk.clone(), settings);
    (driver.now, driver.memory_used_bytes) = (now, 1_000_000);
    groups.run(Duration::from_secs(5));
    let term = groups.prefix.member(small).shard.raft().term();
    groups.run(Duration::from_secs(60));
    assert_ne!(groups.prefix.leader(), small);
    assert_eq!(groups.prefix.member(small).shard.raft().term(), term);

    groups.prefix.member(small).memory_used_bytes = 0;
    groups.run(Duration::from_secs(60));
    assert_eq!(groups.prefix.leader(), small);
}
