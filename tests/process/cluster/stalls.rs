//! The members' recordings, and the causes that `explain` finds in them.

use kontiki_harness::client::block_on;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::group::{Group, put, wait_for};

/// Goal: a put at a follower that waits for a paused leader has that cause, and the recordings hold no key and no value.
#[test]
fn a_paused_leader_is_named() {
    let group = Group::start("stalls", &[]);
    // A busy machine adds stalls of its own, which may be longer.
    wait_for(|| {
        let (leader, _) = block_on(group.leader());
        let follower = (leader + 1) % 3;
        let paused = group.servers[leader].as_ref().expect("it runs");
        let done = block_on(async {
            let client = group.client(follower).await;
            paused.signal(Signal::STOP);
            put(&client, "secret", "secret").await
        });
        paused.signal(Signal::CONT);
        done.map_err(|error| error.to_string())?;
        block_on(group.leader());
        let text = group.ctl(follower, "explain -w json --seconds 10")?;
        let reports: Value = serde_json::from_str(&text).expect("JSON");
        let expected = format!("a pause of {}", group.options[leader].name);
        let names_it = |table: &str| {
            let rows = reports[0]["latency"][table].as_array();
            rows.is_some_and(|rows| rows.iter().any(|row| row["text"] == *expected))
        };
        // A member that waited for a CPU meanwhile may have missed the election.
        let has_noticed = |member| {
            let page = group.page(member, "/debug/stalls");
            assert!(!page.contains("secret"), "{page}");
            page.contains("\"election\"") || page.contains("\"pause\"")
        };
        ((0..3).all(has_noticed) && names_it("slowest") && names_it("stalls"))
            .then_some(())
            .ok_or(text)
    });
}

/// Goal: the creation of a new member's log is no stall of its disk.
#[test]
fn a_new_log_is_no_stall() {
    // On a busy machine, a sync may wait for a CPU.
    wait_for(|| {
        let mut group = Group::prepare("new-log", 1, &[]);
        group.start_missing();
        group.ctl(0, "put k v")?;
        let page = wait_for(|| {
            let page = group.page(0, "/debug/stalls");
            let is_recorded = page.contains("\"voters\"");
            is_recorded.then_some(page).ok_or("no leader is recorded")
        });
        let (_, body) = page.split_once("\r\n\r\n").expect("a body");
        let record: Value = serde_json::from_str(body).expect("JSON");
        let micros = |time: &Value| time.as_u64().expect("a time");
        let start_us = micros(&record["leaders"][0]["at_us"]) - micros(&record["since_us"]);
        // The creation takes most of the time before the election. Short stalls are those of single syncs.
        let is_creation =
            |stall: &Value| stall["cause"] == "disk" && micros(&stall["longest_us"]) > start_us / 4;
        let stalls = record["stalls"].as_array().expect("a list");
        (!stalls.iter().any(is_creation)).then_some(()).ok_or(page)
    });
}

/// Goal: `explain` divides the time of puts at a follower. They wait for its leader, and reads need no sync.
#[test]
fn stages_of_typical_requests() {
    let group = Group::start("stages", &[]);
    wait_for(|| {
        let (leader, _) = block_on(group.leader());
        let follower = (leader + 1) % 3;
        for command in ["put k v", "get k"].repeat(6) {
            group.ctl(follower, command)?;
        }
        let text = group.ctl(follower, "explain -w json")?;
        let reports: Value = serde_json::from_str(&text).expect("JSON");
        let rows = &reports[0]["latency"]["stages"];
        let has = |row: usize, stage: usize| rows[row]["stages_us"][stage].as_f64() > Some(0.0);
        let (sync, peer, send) = (2, 3, 5);
        let is_divided = [sync, peer, send].map(|stage| (has(0, stage), has(1, stage)))
            == [(true, false), (true, true), (true, true)];
        let has_table = group.ctl(follower, "explain")?.contains("  write p50  ");
        (is_divided && has_table && rows[0]["peer"] == *group.options[leader].name)
            .then_some(())
            .ok_or(text)
    });
}
