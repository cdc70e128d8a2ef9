//! Data on a partition with the major number 259.

use kontiki_harness::client::{Client, block_on};
use kontiki_harness::server::{Server, ServerOptions};

use crate::crash::small_disk::SmallDisk;
use crate::crash::{Scratch, program, put, read};

/// Size of the disk: the active segment, its successor, and the file system.
const DISK_BYTES: u64 = 384 * 1024 * 1024;

/// Goal: a member on such a partition restarts with all acknowledged writes. It once aborted at every start but the
/// first.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn aborts_at_the_second_start_on_major_259() {
    let scratch = Scratch::new("partition");
    let disk = SmallDisk::mount_partition(scratch.path(), DISK_BYTES);
    let mut options = ServerOptions::new(&program(), scratch.path()).expect("free ports");
    options.data_dir = disk.path.join("data");
    for start in 0..3_u8 {
        let server = Server::start(&options).expect("a start");
        block_on(async {
            let client = Client::connect(options.client_address())
                .await
                .expect("a connection");
            for earlier in 0..start {
                let found = read(&client, &[earlier], 0).await.expect("an answer").kvs;
                assert_eq!(found.len(), 1, "the put of start {earlier} is lost");
            }
            put(&client, &[start], vec![start; 100])
                .await
                .expect("a put");
        });
        server.kill().expect("a kill");
    }
}
