//! The v2 tree in a continuous backup.

use super::*;

/// Returns a listing with its index, and the file `_hidden`.
fn tree(group: &Group) -> Vec<String> {
    let pages =
        ["?recursive=true", "/_hidden"].map(|path| group.page(0, &format!("/v2/keys{path}")));
    let lines = pages.iter().flat_map(|page| page.lines());
    let lines = lines.filter(|line| line.starts_with('{') || line.starts_with("x-etcd-index"));
    lines.map(str::to_owned).collect()
}

/// Goal: a point has the v2 tree of its time, although the backup takes no snapshot for it. That includes hidden keys, a
/// tree of several messages, and writes just before a stop or while no follower ran. Retention removes old trees.
#[test]
fn points_have_the_v2_tree() {
    let source = single("v2", &["--enable-v2"]);
    let trees = || files(&archive(&source), ".tree");
    put_v2(&source, "leader", "old");
    let follower = Follower::start(&source, &[]).expect("saved a snapshot");
    put_v2(&source, "leader", "new");
    follower.stop();
    let first = tree(&source);
    assert_eq!(tree(&restored(&source, "")), first);
    let listing = listed(&source, "times");
    let time = listing.split_whitespace().last().expect("a time");

    for number in 0..200 {
        put_v2(&source, &format!("many/{number}"), "v");
    }
    let follower = Follower::start(&source, &[]).expect("resuming timeline");
    eventually(|| trees().len() == 2);
    put_v2(&source, "_hidden", "secret");
    follower.stop();
    assert_eq!(files(&archive(&source), ".manifest").len(), 1);
    restore(&source, "--verify").expect("no fault");
    assert_eq!(tree(&restored(&source, "")), tree(&source));
    assert_eq!(
        tree(&restored(&source, &format!("--to-time={time}"))),
        first
    );

    let follower = Follower::start(&source, &["--snapshot-interval=1ms", "--retention=1ms"]);
    eventually(|| trees().is_empty());
    follower.stop();
    restore(&source, "--verify").expect("no fault");
    assert_eq!(tree(&restored(&source, "")), tree(&source));
}

/// Goal: a running follower notices the loss of the newest tree, and makes the archive restorable again.
#[test]
fn a_lost_tree_starts_a_timeline() {
    let source = single("lost", &["--enable-v2"]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot");
    put_v2(&source, "leader", "a");
    // A head proves that the follower has finished with the tree.
    let head = files(&archive(&source), ".head").remove(0);
    wait_for_text(&head, r#""index":2"#);
    fs::remove_file(&files(&archive(&source), ".tree")[0]).expect("removed");
    let follower = follower.expect("in the archive, ");
    eventually(|| files(&archive(&source), ".manifest").len() == 2);
    follower.stop();
    assert_eq!(tree(&restored(&source, "")), tree(&source));
}
