//! Data directories of released versions, ended with SIGKILL: this version opens them, whole.
//!
//! An archive is named for the commit that wrote it. A new one comes with each release whose format differs.

use std::path::Path;
use std::process::Command;

use kontiki_harness::client::{CallError, block_on};
use kontiki_harness::messages::{RANGE, RangeRequest, RangeResponse};

use crate::cluster::group::{Group, put};

/// Members of an archive: name, directory and peer port. The port is part of the data, as other members know it. No
/// other test takes it.
type Members<'a> = &'a [(&'a str, &'a str, u16)];

/// Starts this version on the directories of an archive.
fn start(archive: &str, members: Members<'_>) -> Group {
    let mut group = Group::prepare("released", members.len(), &[]);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/process/cluster/released");
    let unpacked = Command::new("tar")
        .arg("--extract")
        .arg("--xz")
        .arg("--sparse")
        .arg("--file")
        .arg(path.join(archive))
        .arg("--directory")
        .arg(group.home())
        .status()
        .expect("tar is installed");
    assert!(unpacked.success(), "{archive}");
    let listed: Vec<String> = members
        .iter()
        .map(|(name, _, port)| format!("{name}=http://127.0.0.1:{port}"))
        .collect();
    let home = group.home().to_owned();
    for (options, (name, directory, port)) in group.options.iter_mut().zip(members) {
        options.name = (*name).to_owned();
        options.data_dir = home.join(directory);
        options.peer_port = *port;
        options.initial_cluster = listed.join(",");
    }
    group.start_missing();
    group
}

/// Revision of the header and number of all keys, at a revision or now.
async fn count(group: &Group, member: usize, revision: i64) -> Result<(i64, i64), CallError> {
    let request = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        count_only: true,
        revision,
        ..RangeRequest::default()
    };
    let response: RangeResponse = group.client(member).await.call(RANGE, &request).await?;
    let header = response.header.expect("every response has one");
    Ok((header.revision, response.count))
}

/// Goal: a lone member of the first release has all its keys, its history down to the compaction, and takes puts.
#[test]
fn one_member_of_e5bd93a() {
    let group = start("e5bd93a-one.tar.xz", &[("r1", "one", 30_001)]);
    block_on(async {
        assert_eq!(count(&group, 0, 0).await, Ok((12_012, 5_071)));
        assert_eq!(count(&group, 0, 9_500).await, Ok((12_012, 5_066)));
        let compacted = count(&group, 0, 8_999).await.expect_err("it was compacted");
        assert!(
            compacted.to_string().contains("has been compacted"),
            "{compacted}"
        );
        let client = group.client(0).await;
        assert_eq!(put(&client, "new", "value").await, Ok(12_013));
    });
}

/// Goal: three members of the first release, one of which had its state from a checkpoint of another, have the same keys and
/// take puts.
#[test]
fn three_members_of_e5bd93a() {
    let members = [
        ("a", "three/a", 30_101),
        ("b", "three/b", 30_111),
        ("c", "three/c", 30_121),
    ];
    let group = start("e5bd93a-three.tar.xz", &members);
    block_on(async {
        for member in 0..3 {
            assert_eq!(
                count(&group, member, 0).await,
                Ok((42_004, 3_001)),
                "{member}"
            );
        }
        for (member, revision) in (0..3).zip(42_005..) {
            let client = group.client(member).await;
            assert_eq!(put(&client, "new", "value").await, Ok(revision));
        }
    });
}
