//! Members that are added, promoted, removed and replaced while clients write.

use std::time::Duration;

use kontiki_datadir::known;
use kontiki_harness::client::{CallError, Client, block_on};
use kontiki_harness::messages::pb::kontiki::ReplaceMemberRequest;
use kontiki_harness::messages::{
    MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE, Member, MemberAddRequest,
    MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, RANGE, RangeRequest,
    RangeResponse,
};
use kontiki_harness::server::{Server, ServerOptions, Starting, free_port};

use crate::cluster::group::{
    Group, TIME_MAX, ask, eventually, get, program, put, wait_for, wait_for_text,
};
use crate::cluster::writers::Writers;

/// Path of Kontiki's own Admin.ReplaceMember.
const REPLACE_MEMBER: &str = "/kontiki.Admin/ReplaceMember";
/// Exit code of a member that was removed.
const REMOVED: i32 = 4;
/// Puts that show that writes go on.
const PUTS: usize = 100;

impl Group {
    /// Adds a member as etcdctl does and prepares its start with the flags that etcdctl prints.
    pub(super) fn add(&mut self, name: &str, is_learner: bool) -> Result<u64, CallError> {
        let home = self.home().join(name);
        std::fs::create_dir_all(&home).expect("a directory");
        let mut options = ServerOptions::new(&program(), &home).expect("free ports");
        options.name = name.to_owned();
        let added = self.add_as(&mut options, is_learner)?;
        self.options.push(options);
        self.servers.push(None);
        Ok(added)
    }

    fn add_as(&self, options: &mut ServerOptions, is_learner: bool) -> Result<u64, CallError> {
        let request = MemberAddRequest {
            peer_ur_ls: vec![options.peer_url()],
            is_learner,
        };
        let added: MemberAddResponse = self.call(MEMBER_ADD, &request)?;
        Ok(prepare_start(options, added))
    }

    /// Asks any running member, and the next one when it cannot answer now.
    fn call<A: prost::Message + Default>(
        &self,
        path: &'static str,
        request: &impl prost::Message,
    ) -> Result<A, CallError> {
        block_on(async {
            let mut last = None;
            for (member, _) in self.running() {
                // A removed member exits by itself.
                let response = match Client::connect(self.options[member].client_address()).await {
                    Ok(client) => client.call(path, request).await,
                    Err(error) => Err(CallError::NotTaken(error.to_string())),
                };
                match response {
                    Err(error) if is_unavailable(&error) => last = Some(error),
                    answer => return answer,
                }
            }
            Err(last.expect("a member runs"))
        })
    }

    /// Asks the member itself to remove it, if it runs.
    fn remove(&self, id: u64) -> Result<MemberRemoveResponse, CallError> {
        let mut running = self.running().map(|(member, _)| member);
        let itself = running.find(|&member| self.id_of(member) == id);
        let asked = itself.or_else(|| Some(self.running().next()?.0));
        block_on(async {
            let client = self.client(asked.expect("a member runs")).await;
            client
                .call(MEMBER_REMOVE, &MemberRemoveRequest { id })
                .await
        })
    }

    fn listed(&self) -> Vec<Member> {
        let request = MemberListRequest { linearizable: true };
        // All members may fail the read during a change of the leader.
        let list: Result<MemberListResponse, _> =
            wait_for(|| match self.call(MEMBER_LIST, &request) {
                Err(error) if is_unavailable(&error) => Err(error),
                response => Ok(response),
            });
        list.expect("a list").members
    }

    fn id_of(&self, member: usize) -> u64 {
        let name = &self.options[member].name;
        let members = self.listed().into_iter();
        let mut members = members.filter(|member| member.name == *name);
        members.next().expect("it is listed").id
    }

    /// Waits until a learner has a vote.
    fn wait_for_vote(&self, id: u64) {
        let votes = |member: &Member| member.id == id && !member.is_learner;
        eventually(|| self.listed().iter().any(votes));
    }

    /// Waits for the end of a member that was removed.
    fn wait_for_removal(&mut self, member: usize) {
        let server = self.servers[member].take().expect("it runs");
        let status = server.wait(TIME_MAX).expect("it ends");
        assert_eq!(status.code(), Some(REMOVED));
        wait_for_text(
            &self.options[member].log,
            "this member was removed from the cluster",
        );
    }
}

fn is_unavailable(error: &CallError) -> bool {
    matches!(
        error,
        CallError::Broken(_) | CallError::NotTaken(_) | CallError::Refused { code: 14, .. }
    )
}

/// Gives a new member the flags that etcdctl prints, and returns its id.
fn prepare_start(options: &mut ServerOptions, added: MemberAddResponse) -> u64 {
    let id = added.member.expect("the new member").id;
    let line = |member: &Member| {
        let is_new = member.id == id;
        let name = if is_new { &options.name } else { &member.name };
        format!("{name}={}", member.peer_ur_ls[0])
    };
    let lines: Vec<String> = added.members.iter().map(line).collect();
    options.initial_cluster = lines.join(",");
    options.extra = vec![
        "--cores=1".to_owned(),
        "--initial-cluster-state=existing".to_owned(),
    ];
    id
}

/// Goal: a voter that is added just after a follower has failed can join, although its entry is not committed. The cluster
/// then serves without that follower.
#[test]
fn added_just_after_a_failure() {
    // The strict check admits the request only until the leader notices the failure, and only if it has heard all others.
    let mut group = Group::start("late", &["--strict-reconfig-check=false"]);
    let (leader, _) = block_on(group.leader());
    let failed = (leader + 1) % 3;
    let before = block_on(async {
        put(&group.client(failed).await, "key", "value")
            .await
            .expect("a put");
        ask(&group.options[leader]).await.expect("a status")
    });
    let home = group.home().join("m4");
    std::fs::create_dir(&home).expect("a directory");
    let mut options = ServerOptions::new(&program(), &home).expect("free ports");
    options.name = "m4".to_owned();
    options.initial_cluster = format!(
        "{},m4={}",
        group.options[0].initial_cluster,
        options.peer_url()
    );
    options.extra = ["--cores=1", "--initial-cluster-state=existing"]
        .map(str::to_owned)
        .into();
    group.kill(failed);
    let add = format!("member add m4 --peer-urls={}", options.peer_url());
    std::thread::scope(|scope| {
        // Its outcome is unknown if the leader steps down first.
        scope.spawn(|| group.ctl(leader, &add));
        wait_for_text(&group.options[leader].log, &options.peer_url());
        wait_for_text(&group.options[leader].log, "stepped down as leader");
        let _newcomer = Server::start(&options).expect("it joins");
        block_on(group.wait(|status| {
            let mut status = status.iter().filter_map(|(_, status)| status.as_ref());
            status
                .all(|status| status.leader != 0 && status.raft_index > before.raft_index)
                .then_some(())
        }));
        group.ctl(leader, "put key again").expect("a put");
    });
}

fn refused(code: u32, text: &str) -> CallError {
    CallError::Refused {
        code,
        message: format!("etcdserver: {text}"),
    }
}

/// Goal: a lone member takes in a second voter that starts later, and a learner that is promoted. The request for the
/// second voter is answered before that one starts; writes wait for it and go on when it is there, also when the first
/// member was killed in between.
#[test]
fn from_one_to_three() {
    let mut group = Group::prepare("grow", 1, &[]);
    group.start_missing();
    let writers = Writers::start(&group);
    writers.wait_for_more(PUTS);
    group.add("m2", false).expect("added");
    wait_for_text(&group.options[0].log, "no quorum, writes are blocked");
    // What was answered holds after a crash: the new member is still known.
    group.kill(0);
    let restarted = Server::start(&group.options[0]).expect("ready without a leader");
    group.servers[0] = Some(restarted);
    group.start_missing();
    writers.follow(&group);
    writers.wait_for_more(PUTS);

    let learner = group.add("m3", true).expect("added");
    let promote = MemberPromoteRequest { id: learner };
    let not_ready = refused(
        9,
        "can only promote a learner member which is in sync with leader",
    );
    let promoted = group.call::<MemberPromoteResponse>(MEMBER_PROMOTE, &promote);
    assert_eq!(promoted, Err(not_ready.clone()), "it has not started");
    group.start_missing();
    let promoted = group.call::<MemberPromoteResponse>(MEMBER_PROMOTE, &promote);
    let promoted = promoted.expect("it has logged that it is ready");
    assert!(promoted.members.iter().all(|member| !member.is_learner));
    let log = std::fs::read_to_string(&group.options[2].log).expect("a log");
    assert!(!log.contains("until 0 more members"), "{log}");
    writers.follow(&group);
    writers.wait_for_more(PUTS);
    writers.stop_and_check(&group);
    let names: Vec<String> = group
        .listed()
        .into_iter()
        .map(|member| member.name)
        .collect();
    assert_eq!(names.len(), 3);
    assert!(names.iter().all(|name| !name.is_empty()), "{names:?}");
}

/// Between two attempts to promote a learner that is not in sync.
const PROMOTE_PAUSE: Duration = Duration::from_millis(20);

/// Goal: the cluster refuses a voter that could cost it the majority, with etcd's text.
#[test]
fn not_enough_started_members() {
    let mut group = Group::start("started", &[]);
    let text = "re-configuration failed due to not enough started members";
    group.add("m4", false).expect("three of four have started");
    group.add("m5", false).expect("three of five have started");
    let added = group.add("m6", false);
    assert_eq!(added, Err(refused(2, text)));
    let started = group.id_of(0);
    assert_eq!(group.remove(started), Err(refused(2, text)));
}

/// Goal: a learner accepts what etcd's learners accept, and serves everything once it has a vote. It starts with the list
/// that etcdctl prints while another member has not started.
#[test]
fn learner_accepts_few_calls() {
    let mut group = Group::start("learner", &[]);
    group.add("m4", false).expect("added");
    let late = group.options.pop().expect("it was added");
    group.servers.pop();
    let learner = group.add("m4", true).expect("added");
    let listed = &mut group.options[3].initial_cluster;
    let unnamed = format!("={}", late.peer_url());
    assert!(listed.split(',').any(|one| one == unnamed), "{listed}");
    group.start_missing();
    let refusal = Err(refused(9, "rpc not supported for learner"));
    block_on(async {
        let leader = group.client(0).await;
        put(&leader, "key", "v").await.expect("taken");
        let client = group.client(3).await;
        assert_eq!(put(&client, "key", "w").await, refusal.clone().map(|()| 0));
        assert_eq!(get(&client, "key").await, refusal.clone().map(|()| None));
        let list = MemberListRequest {
            linearizable: false,
        };
        let listed = client.call::<MemberListResponse>(MEMBER_LIST, &list).await;
        assert_eq!(listed.map(drop), refusal);
        let serializable = RangeRequest {
            key: "key".into(),
            serializable: true,
            ..RangeRequest::default()
        };
        let read = client.call::<RangeResponse>(RANGE, &serializable).await;
        read.expect("an answer");
    });
    let promote = MemberPromoteRequest { id: learner };
    eventually(|| {
        group
            .call::<MemberPromoteResponse>(MEMBER_PROMOTE, &promote)
            .is_ok()
    });
    block_on(async {
        let client = group.client(3).await;
        while put(&client, "key", "w").await.is_err() {
            tokio::time::sleep(PROMOTE_PAUSE).await;
        }
    });
}

/// Goal: with `--auto-promote`, a learner gets its vote without a request, under load too.
#[test]
fn learner_is_promoted_by_itself() {
    let mut group = Group::start("promoted", &["--auto-promote"]);
    let writers = Writers::start(&group);
    let learner = group.add("m4", true).expect("added");
    group.start_missing();
    group.wait_for_vote(learner);
    writers.follow(&group);
    writers.wait_for_more(PUTS);
    writers.stop_and_check(&group);
}

/// Goal: one request replaces the leader while clients write: the new member learns, gets its vote, and only then the old one
/// is removed.
#[test]
fn member_is_replaced_in_one_step() {
    let mut group = Group::start("step", &[]);
    let writers = Writers::start(&group);
    let (leader, _) = block_on(group.leader());
    let old = group.id_of(leader);
    let home = group.home().join("m4");
    std::fs::create_dir_all(&home).expect("a directory");
    let mut options = ServerOptions::new(&program(), &home).expect("free ports");
    options.name = "m4".to_owned();
    let request = ReplaceMemberRequest {
        replaces: old,
        peer_ur_ls: vec![options.peer_url()],
        ..ReplaceMemberRequest::default()
    };
    let unknown = ReplaceMemberRequest {
        replaces: 7,
        ..request.clone()
    };
    let refusal = group.call::<MemberAddResponse>(REPLACE_MEMBER, &unknown);
    assert_eq!(refusal, Err(refused(5, "member not found")));
    let added: MemberAddResponse = group.call(REPLACE_MEMBER, &request).expect("added");
    let new = prepare_start(&mut options, added);
    writers.wait_for_more(PUTS);
    let is_listed = |id| group.listed().iter().any(|member| member.id == id);
    assert!(is_listed(old), "it serves until the new one votes");
    group.options.push(options);
    group.servers.push(None);
    group.start_missing();
    group.wait_for_vote(new);
    group.wait_for_removal(leader);
    writers.follow(&group);
    writers.wait_for_more(PUTS);
    writers.stop_and_check(&group);
    assert_eq!(group.listed().len(), 3);
}

/// Goal: the leader can be removed while clients write. It stops, and stops again when it is started again.
#[test]
fn leader_is_removed() {
    let mut group = Group::start("remove", &[]);
    let writers = Writers::start(&group);
    writers.wait_for_more(PUTS);
    let (leader, _) = block_on(group.leader());
    group.remove(group.id_of(leader)).expect("removed");
    group.wait_for_removal(leader);
    writers.follow(&group);
    writers.wait_for_more(PUTS);
    let options = &group.options[leader];
    let (status, said) = options.run_to_end(TIME_MAX).expect("it ends by itself");
    assert_eq!(status.code(), Some(REMOVED), "{said}");
    writers.stop_and_check(&group);
    assert_eq!(group.listed().len(), 2);
}

/// Goal: the last member exits if its log is lost. It waited for a rebuild from the removed peer that its checkpoint lists.
#[test]
fn last_member_loses_its_log() {
    let mut group = Group::prepare("last", 2, &["--strict-reconfig-check=false"]);
    group.start_missing();
    let (leader, _) = block_on(group.leader());
    group.checkpoint(leader);
    let data = group.options[leader].data_dir.clone();
    let removal = format!("member remove {:x}", group.id_of(1 - leader));
    group.ctl(leader, &removal).expect("removed");
    group.wait_for_removal(1 - leader);
    let log = data.join("shard-0/wal");
    block_on(group.wait(|_| {
        known::load(&log)
            .ok()??
            .incarnations
            .is_empty()
            .then_some(())
    }));
    group.kill(leader);
    std::fs::remove_file(log.join("0000000000000001.wal")).expect("removed");
    let (status, said) = group.options[leader].run_to_end(TIME_MAX).expect("an end");
    assert!(
        status.code() == Some(1) && said.contains("recover --salvage"),
        "{said}"
    );
}

/// Goal: a removed member is told, and does not have to miss its leader first. It says so at once when it is started again,
/// although the entry that removed it may not have reached its log and no other member can be asked.
#[test]
fn removed_member_remembers() {
    let mut group = Group::start("remembers", &[]);
    let (leader, _) = block_on(group.leader());
    let removed = (leader + 1) % 3;
    let id = group.id_of(removed);
    let before = group.log(removed).len();
    group.remove(id).expect("removed");
    group.wait_for_removal(removed);
    let said = group.log(removed)[before..].to_owned();
    assert!(!said.contains("no leader"), "{said}");
    for other in [leader, (leader + 2) % 3] {
        group.kill(other);
    }
    let options = &group.options[removed];
    let (status, said) = options.run_to_end(TIME_MAX).expect("it ends by itself");
    assert_eq!(status.code(), Some(REMOVED), "{said}");
    assert!(
        said.contains("start with an empty data directory"),
        "{said}"
    );
}

/// Goal: a member that has lost its disk is removed and added again with its old name and URL, and an empty directory.
/// Before that, the empty directory is refused with the reason.
#[test]
fn lost_member_is_replaced() {
    let mut group = Group::start("replace", &[]);
    let writers = Writers::start(&group);
    let (leader, _) = block_on(group.leader());
    let lost = (leader + 1) % 3;
    let id = group.id_of(lost);
    group.kill(lost);
    writers.follow(&group);
    std::fs::remove_dir_all(&group.options[lost].data_dir).expect("it is there");

    let mut options = group.options[lost].clone();
    options
        .extra
        .push("--initial-cluster-state=existing".to_owned());
    let waiting = Starting::begin(&options).expect("it starts");
    wait_for_text(&options.log, "has run before, on another data directory");
    drop(waiting);

    group.remove(id).expect("removed");
    writers.wait_for_more(PUTS);
    let added = group.add_as(&mut options, false).expect("added");
    assert_ne!(added, id);
    group.options[lost] = options;
    group.start_missing();
    writers.follow(&group);
    writers.wait_for_more(PUTS);
    writers.stop_and_check(&group);
    assert_eq!(group.id_of(lost), added);
}

/// Goal: a new member with a wrong URL, a wrong token or the directory of another cluster says what is wrong. The cluster
/// does not notice, and takes the member in when it is started as it should be.
#[test]
fn newcomer_with_wrong_flags() {
    let mut group = Group::prepare("flags", 1, &[]);
    group.start_missing();
    block_on(async {
        let client = group.client(0).await;
        put(&client, "key", "v").await.expect("taken");
    });
    group.add("m2", true).expect("added");
    let right = group.options[1].clone();

    let mut elsewhere = right.clone();
    elsewhere.peer_port = free_port().expect("a free port");
    elsewhere.initial_cluster = format!(
        "m1={},m2={}",
        group.options[0].peer_url(),
        elsewhere.peer_url()
    );
    let waiting = Starting::begin(&elsewhere).expect("it starts");
    wait_for_text(&elsewhere.log, "has no member with the peer URLs");
    drop(waiting);

    let ends_with = |options: &ServerOptions, text: &str| {
        let (status, said) = options.run_to_end(TIME_MAX).expect("it ends by itself");
        assert_eq!(status.code(), Some(1), "{said}");
        assert!(said.contains(text), "{said}");
    };
    let mut other_token = right.clone();
    let token = "--initial-cluster-token=other";
    other_token.extra.push(token.to_owned());
    let text = format!("{token} is not the token of the cluster");
    ends_with(&other_token, &text);

    let mut alone = right.clone();
    alone.data_dir = group.home().join("alone");
    alone.initial_cluster = String::new();
    alone.extra = vec!["--cores=1".to_owned()];
    let server = Server::start(&alone).expect("a cluster of its own");
    server.terminate(TIME_MAX).expect("it ends");
    alone.initial_cluster.clone_from(&right.initial_cluster);
    alone.extra.clone_from(&right.extra);
    ends_with(&alone, "the data directory belongs to member");

    let names = |group: &Group| {
        let members = group.listed().into_iter();
        members.map(|member| member.name).collect::<Vec<_>>()
    };
    let mut listed = names(&group);
    listed.sort();
    assert_eq!(listed, ["", "m1"]);
    group.start_missing();
    let learner = &group.options[1];
    let has_joined = async || {
        let header = ask(learner).await?.header?;
        (header.revision == 2).then_some(())
    };
    block_on(async {
        while has_joined().await.is_none() {
            tokio::time::sleep(PROMOTE_PAUSE).await;
        }
    });
}
