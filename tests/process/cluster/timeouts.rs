//! `kontiki timeouts`, `kontiki tune --apply` and `--leader-priority` on a running cluster.

use kontiki_harness::client::block_on;

use crate::cluster::group::{Group, client_command};

impl Group {
    /// Sets timeouts that neither a paused member nor a busy machine reaches.
    pub(crate) fn set_long_timeouts(&self) {
        let words = "timeouts set --heartbeat-interval 5000 --election-timeout 50000";
        // A new cluster raises its feature level first.
        block_on(self.wait(|_| self.command(words).ok()));
    }

    /// Runs a command for all members. Returns its output, or its errors.
    fn command(&self, line: &str) -> Result<String, String> {
        let endpoints: Vec<String> = self
            .options
            .iter()
            .map(|options| options.client_address().to_string())
            .collect();
        let output = client_command()
            .args(line.split(' '))
            .env("ETCDCTL_ENDPOINTS", endpoints.join(","))
            .output()
            .expect("it ends");
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        if output.status.success() {
            Ok(text(output.stdout))
        } else {
            Err(text(output.stderr))
        }
    }

    /// Waits until each running member has this many series of a metric with such an end.
    fn await_series(&self, name: &str, end: &str, count: usize) {
        let is_wanted = |line: &&str| line.starts_with(name) && line.ends_with(end);
        let has_them = |member| {
            self.page(member, "/metrics")
                .lines()
                .filter(is_wanted)
                .count()
                == count
        };
        block_on(self.wait(|_| {
            self.running()
                .all(|(member, _)| has_them(member))
                .then_some(())
        }));
    }
}

/// Goal: a change reaches all members and shards, outlasts a restart, is shown with its source, and needs root.
#[test]
fn set_and_reset() {
    let mut group = Group::start(
        "timeouts",
        &[
            "--shard-prefixes=/a/",
            "--election-timeout=1000",
            "--heartbeat-interval=100",
        ],
    );
    group.await_series(
        "kontiki_feature_level",
        &format!(" {}", kontiki_engine::base::FeatureLevel::NEWEST),
        2,
    );
    let set = |heartbeat, election| {
        format!("timeouts set --heartbeat-interval {heartbeat} --election-timeout {election}")
    };
    for (line, error) in [
        (set(0, 100), "at least 1 ms"),
        (set(50, 100), "5 heartbeat"),
        (set(2, 10), "--force"),
    ] {
        let errors = group.command(&line).unwrap_err();
        assert!(errors.contains(error), "{errors}");
    }
    group.command(&set(70, 1_100)).unwrap();
    group.await_series("kontiki_election_timeout_milliseconds", " 1100", 2);
    group.kill(0);
    assert!(
        group
            .command("timeouts show --command-timeout=300ms")
            .is_err()
    );
    group.start_missing();
    group.await_series("kontiki_heartbeat_interval_milliseconds", " 70", 2);
    let shown = group.command("timeouts show").unwrap();
    assert_eq!(
        shown
            .lines()
            .filter(|line| line.contains("1100 ms") && line.contains(" set "))
            .count(),
        3,
        "{shown}"
    );
    assert!(group.log(0).contains("timeouts in force"));

    for line in [
        "user add root:r",
        "user grant-role root root",
        "user add guest:g",
        "auth enable",
    ] {
        group.ctl(0, line).unwrap();
    }
    let errors = group.command("timeouts reset --user guest:g").unwrap_err();
    assert!(errors.contains("permission denied"), "{errors}");
    group.command("timeouts reset --user root:r").unwrap();
    group.await_series("kontiki_election_timeout_milliseconds", " 1000", 2);
}

/// Goal: leadership moves to the preferred member, and `tune` applies its advice although another member is down.
#[test]
fn priority_and_advice() {
    let mut group = Group::start("priority", &[]);
    group.await_series(
        "kontiki_feature_level",
        &format!(" {}", kontiki_engine::base::FeatureLevel::NEWEST),
        1,
    );
    let (first, _) = block_on(group.leader());
    let preferred = (first + 1) % 3;
    group.kill(preferred);
    group.options[preferred]
        .extra
        .push("--leader-priority=9".into());
    group.start_missing();
    block_on(group.leader());
    block_on(
        group.wait(|_| {
            (group.metric(preferred, "kontiki_quorum_window_seconds") > 0.0).then_some(())
        }),
    );
    // The advice would be to keep an adaptive timeout.
    let slow = "timeouts set --heartbeat-interval 101 --election-timeout 50000";
    block_on(group.wait(|_| group.command(slow).ok()));
    group.await_series("kontiki_election_timeout_milliseconds", " 50000", 1);
    group.kill(first);
    let output = block_on(group.wait(|_| group.command("tune --apply").ok()));
    let (_, advice) = output.split_once("--heartbeat-interval=").expect(&output);
    let (heartbeat, _) = advice.split_once(' ').expect(&output);
    group.await_series(
        "kontiki_heartbeat_interval_milliseconds",
        &format!(" {heartbeat}"),
        1,
    );
    assert!(
        output.contains("In force") && output.contains("a majority"),
        "{output}"
    );
}

/// Goal: `tune` does not merge the metrics of two clusters.
#[test]
fn tune_needs_one_cluster() {
    let mut groups = ["ours", "theirs"].map(|name| Group::prepare(name, 1, &[]));
    groups.iter_mut().for_each(Group::start_missing);
    let [mut ours, theirs] = groups;
    ours.options.push(theirs.options[0].clone());
    ours.servers.push(None);
    let errors = ours.command("tune").unwrap_err();
    assert!(errors.contains("belong to different clusters"), "{errors}");
}
