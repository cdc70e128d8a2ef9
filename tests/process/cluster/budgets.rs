//! Memory budgets that end before the quota, or differ between members.

use kontiki_engine::base::limits::RECENT_ENTRIES_BYTES_MAX;
use kontiki_harness::client::block_on;
use kontiki_harness::values::random_value;

use crate::cluster::group::{Group, eventually, put, wait_for, wait_for_text};

const SMALL_MIB: usize = 48;
const LARGE_MIB: usize = 512;
const PUTS_PER_MIB: usize = 4;

/// Starts a member for each budget. The first one leads.
fn start(name: &str, budgets_mib: &[usize], flags: &[&str]) -> Group {
    let mut group = Group::prepare(name, budgets_mib.len(), flags);
    for (options, mib) in group.options.iter_mut().zip(budgets_mib) {
        options
            .extra
            .push(format!("--memory-budget-bytes={}", mib << 20));
    }
    group.options[0]
        .extra
        .push("--leader-priority=2".to_owned());
    group.start_missing();
    eventually(|| block_on(group.leader()).0 == 0);
    group
}

/// Adds a version at the first member. Returns false for NOSPACE.
fn grow(group: &Group) -> bool {
    let value = random_value((1 << 20) / PUTS_PER_MIB);
    wait_for(
        || match block_on(async { put(&group.client(0).await, "k", &value).await }) {
            Ok(_) => Ok(true),
            Err(error) if error.to_string().contains("database space exceeded") => Ok(false),
            Err(error) => Err(error),
        },
    )
}

/// Returns the findings, without the advice on slow requests. That depends on the machine, and may name the same flags.
fn explain(group: &Group, member: usize) -> String {
    let mut text = group.ctl(member, "explain").unwrap_or_else(|text| text);
    text.truncate(text.find("\nSlowest ").unwrap_or(text.len()));
    text
}

/// Evaluates the expression of etcd's alert `etcdDatabaseQuotaLowSpace`.
fn stock_alert_fires(group: &Group, member: usize) -> bool {
    let metric = |name| group.metric(member, name);
    metric("etcd_mvcc_db_total_size_in_bytes") / metric("etcd_server_quota_backend_bytes") * 100.0
        > 95.0
}

/// Goal: a large leader does not take its followers beyond their budgets, says why, and accepts puts after a compaction.
#[test]
fn followers_outgrew_their_budget() {
    let group = start("small-followers", &[LARGE_MIB, SMALL_MIB, SMALL_MIB], &[]);
    let mut count = 0;
    // The first rejections may pass, when a follower frees other memory.
    eventually(|| {
        while grow(&group) {
            count += 1;
            assert!(
                count <= SMALL_MIB * PUTS_PER_MIB,
                "the budgets have no effect"
            );
        }
        explain(&group, 0).contains("too few reachable followers have memory left")
            && explain(&group, 1).contains("of --memory-budget-bytes")
            && stock_alert_fires(&group, 1)
    });
    wait_for_text(&group.options[0].log, "too few reachable followers");
    wait_for_text(&group.options[1].log, "--memory-budget-bytes");
    wait_for(
        || match group.ctl(1, &format!("compaction --physical {count}")) {
            Err(text) if !text.contains("has been compacted") => Err(text),
            _ => Ok(()),
        },
    );
    eventually(|| grow(&group));
}

/// Goal: a small leader does not stop a majority with room. As a follower it warns, and stays healthy.
#[test]
fn small_leader_stopped_the_majority() {
    let group = start("small-leader", &[SMALL_MIB, LARGE_MIB, LARGE_MIB], &[]);
    for _ in 0..=SMALL_MIB * PUTS_PER_MIB {
        eventually(|| grow(&group));
    }
    wait_for_text(
        &group.options[0].log,
        "this follower exceeds its memory budget",
    );
    eventually(|| {
        group
            .ctl(0, "explain")
            .is_ok_and(|text| text.contains("it exceeds its memory budget"))
    });
    assert!(stock_alert_fires(&group, 0) && !stock_alert_fires(&group, 1));
}

/// Goal: the entries that a leader keeps for a missing follower leave the budget to the data.
#[test]
fn missing_follower_took_the_budget() {
    let mut group = start("missing-follower", &[SMALL_MIB; 3], &[]);
    group.kill(2);
    for _ in 0..(SMALL_MIB - (RECENT_ENTRIES_BYTES_MAX >> 20)) * PUTS_PER_MIB {
        eventually(|| grow(&group));
    }
}

/// Goal: etcd's alert fires before the member is full, whichever limit comes first. The log and `explain` name that limit.
#[test]
fn stock_alert_missed_the_budget() {
    let (quota, budget) = ("--quota-backend-bytes", "--memory-budget-bytes");
    for (quota_bytes, first, other) in [
        (2_i64 << 30, budget, quota),
        (-1, budget, quota),
        (12 << 20, quota, budget),
    ] {
        let group = start(
            "stock-alert",
            &[SMALL_MIB],
            &[&format!("{quota}={quota_bytes}")],
        );
        assert!(!stock_alert_fires(&group, 0));
        // A scrape is slow on a busy machine, so each is followed by puts for half of the room.
        let room_mib = || {
            let limit = group.metric(0, "etcd_server_quota_backend_bytes");
            (limit - group.metric(0, "etcd_mvcc_db_total_size_in_bytes")) as usize >> 20
        };
        while let mib @ 2.. = room_mib()
            && (0..mib * PUTS_PER_MIB / 2).all(|_| grow(&group))
        {}
        eventually(|| {
            while !stock_alert_fires(&group, 0) && grow(&group) {}
            let text = explain(&group, 0);
            stock_alert_fires(&group, 0)
                && text.contains(first)
                && !text.contains(other)
                && group.log(0).contains(&format!("bytes of {first}"))
        });
        let status = group.ctl(0, "endpoint status -w fields").expect("a status");
        let configured = if quota_bytes < 0 {
            i64::MAX
        } else {
            quota_bytes
        };
        assert!(
            status.contains(&format!("\"DBSizeQuota\" : {configured}")),
            "{status}"
        );
    }
}
