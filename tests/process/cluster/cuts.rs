//! A cut of a damaged log never opens protected values.

use std::fs;
use std::os::unix::fs::FileExt as _;

use kontiki_harness::client::block_on;
use kontiki_harness::server::Server;

use super::group::{Group, TIME_MAX, wait_for};
use super::lost_state::{SEGMENT, offline, stop};

const ROOT: &str = "--user=root:pw";
const CUT: [&str; 2] = ["recover", "--accept-cut"];
const WAY_ON: &str = "serve protected values. Copy the intact data with its users instead";

/// Runs the commands at a member, as root once authentication is on.
fn run(group: &Group, member: usize, commands: &str) {
    let mut login = String::new();
    for words in commands.split(", ") {
        let done = group.ctl(member, &format!("{login}{words}"));
        done.expect(words);
        match words {
            "auth enable" => login = format!("{ROOT} "),
            "auth disable" => login.clear(),
            _ => {}
        }
    }
}

/// Flips a bit of the text "damaged" in the log of a stopped member.
fn damage(group: &Group, member: usize) {
    let path = group.options[member].data_dir.join(SEGMENT);
    let segment = fs::File::options().read(true).write(true).open(path);
    let (segment, mut bytes) = (segment.expect("a segment"), vec![0; 1 << 20]);
    segment.read_exact_at(&mut bytes, 0).expect("read");
    let at = bytes.windows(7).position(|part| part == b"damaged");
    let at = at.expect("the text") as u64;
    segment.write_all_at(b"e", at).expect("written");
}

#[track_caller]
fn assert_salvage_is_protected(group: &Group, member: usize) {
    let target = group.home().join("salvaged");
    let words = ["recover", "--salvage", target.to_str().expect("text")];
    let (code, said) = offline(group, member, &words);
    assert!(
        code == Some(0) && said.contains("authentication is on"),
        "{said}"
    );
}

/// Goal: a single member refuses exactly the cuts that may discard a restriction. It changes nothing then, and the
/// salvage that it names works.
#[test]
fn single_member() {
    for (commands, is_refused) in [
        ("put k damaged, user add root:pw, auth enable", true),
        ("user add root:pw, put k damaged, auth enable", true),
        // The damaged entry may be `auth enable`.
        ("user add root:pw, put k damaged", true),
        (
            "user add root:pw, user add ann:pw, auth enable, put k damaged, user delete ann",
            true,
        ),
        (
            "user add root:pw, auth enable, put k damaged, user add ann:pw, put k later",
            false,
        ),
        (
            "put k damaged, user add root:pw, auth enable, auth disable",
            false,
        ),
    ] {
        let mut group = Group::prepare("cut", 1, &["--bcrypt-cost=4"]);
        group.start_missing();
        run(&group, 0, commands);
        stop(&mut group, 0);
        damage(&group, 0);
        let (code, said) = offline(&group, 0, &CUT);
        let expected = (Some(is_refused.into()), is_refused);
        assert_eq!(
            (code, said.contains(WAY_ON)),
            expected,
            "{commands}: {said}"
        );
        if is_refused {
            assert!(
                !group.options[0]
                    .data_dir
                    .join("shard-0/wal/damaged")
                    .exists()
            );
            assert_salvage_is_protected(&group, 0);
        }
    }
}

/// Goal: a learner does not count as a peer that could restore the users.
#[test]
fn only_voter() {
    let mut group = Group::prepare("cut-of-voter", 1, &["--bcrypt-cost=4"]);
    group.start_missing();
    group.add("learner", true).expect("a learner");
    group.start_missing();
    wait_for(|| group.ctl(1, "get k --consistency=s"));
    run(&group, 0, "put k damaged, user add root:pw, auth enable");
    group.kill(1);
    stop(&mut group, 0);
    damage(&group, 0);
    for _ in 0..2 {
        let (code, said) = offline(&group, 0, &CUT);
        assert!(code == Some(1) && said.contains(WAY_ON), "{said}");
    }
    assert_salvage_is_protected(&group, 0);
}

/// Goal: one of two members may accept such a cut, also after its start has made it. Until it has the users from its
/// leader, it founds no new cluster, and a salvage finds them in the discarded files.
#[test]
fn follower_of_two() {
    for has_started in [false, true] {
        let mut group = Group::prepare("cut-of-two", 2, &["--bcrypt-cost=4"]);
        group.start_missing();
        let leader = block_on(group.leader()).0;
        let follower = 1 - leader;
        let commands = "put secret kept, put k damaged, user add root:pw, auth enable, put k later";
        run(&group, leader, commands);
        group.kill(leader);
        group.kill(follower);
        damage(&group, follower);
        if has_started {
            let server = Server::start(&group.options[follower]).expect("a start");
            server.kill().expect("a kill");
        }
        let (code, said) = offline(&group, follower, &CUT);
        assert_eq!(code, Some(0), "{said}");

        let mut forced = group.options[follower].clone();
        forced.extra.push("--force-new-cluster".into());
        let (status, said) = forced.run_to_end(TIME_MAX).expect("an end");
        assert!(status.code() == Some(1) && said.contains(WAY_ON), "{said}");
        assert_salvage_is_protected(&group, follower);

        group.start_missing();
        wait_for(|| group.ctl(follower, &format!("{ROOT} get secret")));
        let said = group.ctl(follower, "get secret").expect_err("a login");
        assert!(said.contains("user name is empty"), "{said}");
        group.kill(leader);
        group.kill(follower);
        Server::start(&forced)
            .expect("it has the users")
            .kill()
            .expect("a kill");
    }
}
