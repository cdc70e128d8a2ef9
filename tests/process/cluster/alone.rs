//! The last member of a cluster goes on alone.

use kontiki_etcd::api::pb::etcdserverpb::{MemberAddRequest, MemberAddResponse};
use kontiki_harness::client::block_on;
use kontiki_harness::messages::{MEMBER_LIST, MemberListRequest, MemberListResponse};
use kontiki_harness::server::Server;

use crate::cluster::group::{Group, TIME_MAX, get, put};

const FLAG: &str = "--force-new-cluster";

/// Goal: after two of three members are lost, the third one goes on with all data, in a cluster of which the others are no part. The
/// flag may stay for the next start.
#[test]
fn force_new_cluster() {
    let mut group = Group::start("alone", &[]);
    block_on(async {
        let client = group.client(0).await;
        for number in 0..50 {
            let key = format!("key{number}");
            put(&client, &key, "value").await.expect("a put");
        }
        // The last member has it as well.
        let client = group.client(2).await;
        assert!(get(&client, "key49").await.expect("a response").is_some());
    });
    for member in 0..3 {
        group.kill(member);
    }
    group.options[2].extra.push(FLAG.to_owned());
    // Volumes are often linked, and named with a slash.
    let home = group.home().join("volume");
    std::fs::rename(&group.options[2].data_dir, &home).expect("moved");
    std::os::unix::fs::symlink(&home, &group.options[2].data_dir).expect("linked");
    group.options[2].data_dir.push("");
    for start in 0..2 {
        group.servers[2] = Some(Server::start(&group.options[2]).expect("a start"));
        block_on(async {
            let client = group.client(2).await;
            for number in 0..50 {
                let key = format!("key{number}");
                let found = get(&client, &key).await.expect("a response");
                assert!(found.is_some(), "{key}");
            }
            put(&client, "new", "value").await.expect("a put");
            let request = MemberListRequest { linearizable: true };
            let members: MemberListResponse = client
                .call(MEMBER_LIST, &request)
                .await
                .expect("a response");
            assert_eq!(
                members.members.len(),
                1 + start,
                "a second start keeps the added member"
            );
            if start == 0 {
                let learner = MemberAddRequest {
                    peer_ur_ls: vec!["http://127.0.0.1:1".into()],
                    is_learner: true,
                };
                client
                    .call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &learner)
                    .await
                    .expect("added");
            }
        });
        group.kill(2);
    }

    let names = home
        .read_dir()
        .expect("listed")
        .map(|entry| entry.expect("an entry").file_name());
    let kept: Vec<_> = names
        .filter(|name| name.to_string_lossy().starts_with("before-"))
        .collect();
    assert_eq!(kept.len(), 1, "the old data is kept once");
    // As after a crash between the two identities.
    std::fs::rename(home.join(&kept[0]), home.join("new-cluster")).expect("moved");
    std::fs::create_dir(home.join("new-cluster/new")).expect("made");
    std::fs::rename(home.join("identity"), home.join("new-cluster/new/identity")).expect("moved");

    // The others are a majority of the old cluster. They neither take it back nor learn what it has written since.
    group.start_missing();
    block_on(async {
        let old = group.client(0).await;
        put(&old, "old", "value").await.expect("a put");
        let alone = group.client(2).await;
        assert_eq!(get(&alone, "old").await.expect("a response"), None);
        assert_eq!(get(&old, "new").await.expect("a response"), None);
        put(&alone, "newer", "value").await.expect("a put");
    });
}

/// Goal: a member that had cut its damaged log passed `verify`, and founded a new cluster without a word about the loss.
#[test]
fn cut_log_is_not_taken_for_whole() {
    let mut group = Group::start("alone", &[]);
    (0..3).for_each(|member| group.kill(member));
    let options = &mut group.options[0];
    std::fs::remove_file(options.data_dir.join("shard-0/wal/0000000000000001.wal"))
        .expect("removed");
    Server::start(options)
        .expect("a start")
        .kill()
        .expect("a kill");
    let verify = std::process::Command::new(&options.program)
        .args(["verify", "--data-dir"])
        .arg(&options.data_dir)
        .output()
        .expect("it runs");
    assert!(!verify.status.success(), "{verify:?}");
    options.extra.push(FLAG.to_owned());
    let (status, log) = options.run_to_end(TIME_MAX).expect("it ends");
    assert!(
        !status.success() && log.contains("has lost a part of its log"),
        "{log}"
    );
}
