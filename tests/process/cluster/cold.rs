//! Members that hold more documents than fit into their memory plain.

use kontiki_harness::client::block_on;
use kontiki_harness::values::seeded_value;

use super::group::{Group, eventually, get, put};
use super::lost_state::{offline, stop};
use super::readers::memory;

const MIB: usize = 1 << 20;
const BUDGET_MIB: usize = 96;
const BUDGET: &str = "--memory-budget-bytes=100663296";
const DOCUMENTS: usize = 300;

/// Returns a document of 1 MiB that compresses to about a sixteenth.
fn document(number: usize) -> String {
    seeded_value(number as u64, MIB / 16).repeat(16)
}

fn fill(group: &Group, member: usize) {
    block_on(async {
        let client = group.client(member).await;
        for number in 0..DOCUMENTS {
            let written = put(&client, &format!("k{number}"), &document(number)).await;
            written.expect("packing makes room");
        }
    });
}

/// Checks some documents, and that the member never had them all plain.
#[track_caller]
fn assert_holds(group: &Group, member: usize) {
    block_on(async {
        let client = group.client(member).await;
        for number in (0..DOCUMENTS).step_by(23).chain([DOCUMENTS - 1]) {
            let found = get(&client, &format!("k{number}")).await.expect("a get");
            assert!(found.expect("the key").0 == document(number));
        }
    });
    let peak_mib = memory(group, member, "VmHWM") / MIB;
    assert!(peak_mib < BUDGET_MIB + DOCUMENTS / 2, "{peak_mib} MiB");
}

fn hash(group: &Group, member: usize) -> String {
    let fields = group.ctl(
        member,
        "endpoint hashkv --write-out=fields --command-timeout=5m",
    );
    let fields = fields.expect("a hash");
    let line = fields.lines().find(|line| line.contains("\"Hash\""));
    line.expect("a line").to_owned()
}

/// Goal: a member takes three times its budget. That fits again after a kill, a restore and a salvage, with the same hash.
#[test]
fn three_times_the_budget() {
    let mut group = Group::prepare_on_disk("cold", 1, &[BUDGET]);
    group.start_missing();
    fill(&group, 0);
    assert_holds(&group, 0);
    let before = hash(&group, 0);
    group.kill(0);
    group.start_missing();
    assert_holds(&group, 0);
    let snapshot = group.snapshot(0);
    stop(&mut group, 0);

    let (restored, salvaged) = (group.home().join("restored"), group.home().join("salvaged"));
    let target = salvaged.to_str().expect("UTF-8");
    let (code, said) = offline(&group, 0, &["recover", "--salvage", target]);
    assert_eq!(code, Some(0), "{said}");
    group.restore(0, &snapshot, &restored);
    group.options[0].data_dir = restored;
    group.start_missing();
    assert_eq!(hash(&group, 0), before);
    assert_holds(&group, 0);
    stop(&mut group, 0);
    group.options[0].data_dir = salvaged;
    group.start_missing();
    assert_holds(&group, 0);
}

/// Goal: a follower packs the plain checkpoint of a leader with more memory while it receives it, and at its next start.
#[test]
fn checkpoint_of_a_larger_leader() {
    let mut group = Group::prepare_on_disk("cold-copy", 3, &[]);
    group.start_missing();
    let leader = block_on(group.leader()).0;
    let late = (leader + 1) % 3;
    let is_upgraded = || group.metric(leader, "kontiki_feature_level") >= 13.0;
    eventually(is_upgraded);
    group.kill(late);
    fill(&group, leader);
    for (member, _) in group.running() {
        group.checkpoint(member);
    }
    group.options[late].extra.push(BUDGET.to_owned());
    group.start_missing();
    let received_bytes = || group.metric_sum(late, "etcd_network_peer_received_bytes_total");
    // On a busy machine, the whole copy takes longer than one wait.
    for documents in [DOCUMENTS / 3, 2 * DOCUMENTS / 3] {
        eventually(|| received_bytes() > (documents * MIB) as f64);
    }
    for _ in 0..2 {
        group.start_missing();
        eventually(|| group.metric(late, "etcd_debugging_mvcc_keys_total") == DOCUMENTS as f64);
        assert_holds(&group, late);
        group.kill(late);
    }
    assert!(
        group
            .log(late)
            .contains("installed the leader's checkpoint")
    );
}
