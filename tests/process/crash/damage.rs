//! Damage of a durable part of the log: a lone member stops, and its operator can accept the loss.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kontiki_engine::base::limits::SEGMENT_SIZE_BYTES;
use kontiki_engine::wal::SegmentSequence;
use kontiki_harness::client::{Client, block_on};
use kontiki_harness::server::{Server, ServerOptions};

use crate::crash::{Scratch, program, put, read};

/// Puts. Each is a commit of one page, perhaps followed by a seal.
const PUTS: u32 = 60;
/// Position in the header of a commit in the middle of the log.
const DAMAGED_AT: u64 = 40 * 4_096 + 8;
const END_TIME_MAX: Duration = Duration::from_secs(30);

fn first_segment(options: &ServerOptions) -> PathBuf {
    let log = options.data_dir.join("shard-0/wal");
    let names = std::fs::read_dir(log).expect("a directory");
    let paths = names.map(|entry| entry.expect("an entry").path());
    let is_segment = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 1_000_000);
    paths.filter(is_segment).min().expect("a segment")
}

fn flip(path: &PathBuf, offset: u64) {
    let file = File::options().read(true).write(true).open(path);
    let file = file.expect("a segment");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("a page");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("damaged");
    file.sync_all().expect("synced");
}

/// Runs `kontiki recover`, and returns whether it succeeded, and its output.
fn recover(options: &ServerOptions, words: &[&str]) -> (bool, String) {
    command(options, "recover", words)
}

fn command(options: &ServerOptions, command: &str, words: &[&str]) -> (bool, String) {
    let output = Command::new(program())
        .arg(command)
        .args(words)
        .arg("--data-dir")
        .arg(&options.data_dir)
        .output()
        .expect("it runs");
    let said = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8(said).expect("text"),
    )
}

/// Counts the keys before the first missing one.
fn keys_left(options: &ServerOptions) -> u32 {
    block_on(async {
        let client = Client::connect(options.client_address()).await;
        let client = client.expect("a ready server accepts");
        let mut left = 0;
        for number in 0..PUTS {
            let found = read(&client, &number.to_be_bytes(), 0)
                .await
                .expect("an answer");
            if !found.kvs.is_empty() {
                assert_eq!(left, number, "a key before it is gone");
                left += 1;
            }
        }
        left
    })
}

/// Goal: a lone member with a damaged log names the damage and stops. After its operator has accepted the loss it goes
/// on with everything else. The decision is recorded, and holds for this loss only.
#[test]
fn accepted_by_the_operator() {
    let scratch = Scratch::new("damage");
    let options = ServerOptions::new(&program(), scratch.path()).expect("free ports");
    let server = Server::start(&options).expect("a start");
    block_on(async {
        let client = Client::connect(options.client_address()).await;
        let client = client.expect("a ready server accepts");
        for number in 0..PUTS {
            let put = put(&client, &number.to_be_bytes(), vec![7; 100]).await;
            put.expect("a put");
        }
    });
    let (accepted, said) = recover(&options, &["--accept-cut"]);
    assert!(
        !accepted && said.contains("locked"),
        "the member runs: {said}"
    );
    server.terminate(END_TIME_MAX).expect("an end");
    let (accepted, said) = recover(&options, &["--accept-cut"]);
    assert!(accepted && said.contains("nothing is damaged"), "{said}");
    let (is_whole, said) = command(&options, "verify", &[]);
    assert!(is_whole && said.contains("nothing is lost"), "{said}");

    flip(&first_segment(&options), DAMAGED_AT);
    let (is_whole, said) = command(&options, "verify", &[]);
    assert!(!is_whole && said.contains("DAMAGE"), "{said}");
    let (is_shown, again) = command(&options, "inspect", &[]);
    assert!(is_shown && again == said, "{again}");
    let (status, log) = options.run_to_end(END_TIME_MAX).expect("an end by itself");
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains(&format!("offset {}", 40 * 4_096)), "{log}");
    assert!(log.contains("kontiki recover --accept-cut"), "{log}");
    let (accepted, said) = recover(&options, &[]);
    assert!(!accepted && said.contains("--accept-cut"), "{said}");
    let occupied = options.data_dir.to_str().expect("text");
    for (words, expected) in [
        (&["--salvage"][..], "one of two flags"),
        (&["--salvage=new", "--accept-cut"], "one of two flags"),
        (&["--salvage", occupied], "not empty"),
    ] {
        let (accepted, said) = recover(&options, words);
        assert!(!accepted && said.contains(expected), "{said}");
    }

    let (accepted, said) = recover(&options, &["--accept-cut"]);
    assert!(accepted && said.contains("everything from index"), "{said}");
    let cuts = std::fs::read_to_string(options.data_dir.join("shard-0/wal/cuts"));
    let cuts = cuts.expect("a record");
    assert!(cuts.contains("everything from index"), "{cuts}");

    let server = Server::start(&options).expect("a start without what is lost");
    let left = keys_left(&options);
    assert!((15..40).contains(&left), "{left}");
    block_on(async {
        let client = Client::connect(options.client_address()).await;
        let client = client.expect("a ready server accepts");
        let key = left.to_be_bytes();
        put(&client, &key, vec![8; 100]).await.expect("a put");
    });
    server.kill().expect("it lived");
    let server = Server::start(&options).expect("a start on what was appended behind the cut");
    assert_eq!(keys_left(&options), left + 1);
    server.terminate(END_TIME_MAX).expect("an end");
    let (accepted, said) = recover(&options, &["--accept-cut"]);
    assert!(accepted && said.contains("nothing is damaged"), "{said}");
}

fn log_directory(options: &ServerOptions) -> PathBuf {
    options.data_dir.join("shard-0/wal")
}

fn remove_segments(options: &ServerOptions) {
    for entry in std::fs::read_dir(log_directory(options)).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            std::fs::remove_file(path).expect("removed");
        }
    }
}

/// Returns a member that has acknowledged a key and then lost every file of its log.
fn without_segments(scratch: &Scratch) -> ServerOptions {
    let options = ServerOptions::new(&program(), scratch.path()).expect("free ports");
    let server = Server::start(&options).expect("a start");
    block_on(async {
        let client = Client::connect(options.client_address()).await;
        let client = client.expect("a ready server accepts");
        let put = put(&client, &0_u32.to_be_bytes(), vec![7; 100]).await;
        put.expect("a put");
    });
    server.terminate(END_TIME_MAX).expect("an end");
    remove_segments(&options);
    options
}

/// Goal: a lone member without any file of its log does not start as a new one. It names the directory and the command
/// that accepts the loss, and with that command it starts with an empty store.
#[test]
fn no_file_of_the_log_is_left() {
    let scratch = Scratch::new("lost-log");
    let options = without_segments(&scratch);
    let (status, log) = options.run_to_end(END_TIME_MAX).expect("an end by itself");
    assert_eq!(status.code(), Some(1), "{log}");
    for expected in [
        &*log_directory(&options).to_string_lossy(),
        "the file is missing",
        "kontiki recover --accept-cut",
    ] {
        assert!(log.contains(expected), "{expected}: {log}");
    }
    let (accepted, said) = recover(&options, &["--accept-cut"]);
    assert!(accepted && said.contains("the file is missing"), "{said}");
    let server = Server::start(&options).expect("a start with nothing");
    assert_eq!(keys_left(&options), 0);
    server.kill().expect("it lived");
    let server = Server::start(&options).expect("a start on what was begun anew");
    server.terminate(END_TIME_MAX).expect("an end");
    // The accepted loss does not cover a later one.
    remove_segments(&options);
    let (status, log) = options.run_to_end(END_TIME_MAX).expect("an end by itself");
    assert_eq!(status.code(), Some(1), "{log}");
}

/// Goal: a first start may be killed before or right after the first file of the log gets its name. That is no loss:
/// the next start begins the log.
#[test]
fn a_first_start_that_was_killed() {
    for has_segment in [false, true] {
        let scratch = Scratch::new("first-start");
        let options = without_segments(&scratch);
        let log = log_directory(&options);
        std::fs::remove_file(log.join("begun")).expect("it had begun");
        std::fs::remove_file(log.with_file_name("held")).expect("it had held entries");
        if has_segment {
            let segment = File::create(log.join(SegmentSequence(1).file_name()));
            let segment = segment.expect("made");
            segment.set_len(SEGMENT_SIZE_BYTES).expect("zeros");
        }
        let server = Server::start(&options).expect("a start");
        assert_eq!(keys_left(&options), 0);
        server.terminate(END_TIME_MAX).expect("an end");
        assert!(log.join("begun").exists());
    }
}

/// Goal: what the small files beside the log say is known elsewhere too. Damaged, cut or gone, all data is there.
#[test]
fn damaged_files_beside_the_log() {
    let scratch = Scratch::new("others");
    let options = ServerOptions::new(&program(), scratch.path()).expect("free ports");
    let files = ["members", "owner"].map(|name| log_directory(&options).join(name));
    for number in 0..3_u32 {
        let server = Server::start(&options).expect("a start");
        assert_eq!(keys_left(&options), number);
        block_on(async {
            let client = Client::connect(options.client_address()).await;
            let client = client.expect("a ready server accepts");
            let key = number.to_be_bytes();
            put(&client, &key, vec![7; 100]).await.expect("a put");
        });
        server.terminate(END_TIME_MAX).expect("an end");
        for file in &files {
            match number {
                0 => flip(file, 20),
                1 => std::fs::write(file, b"").expect("written"),
                _ => std::fs::remove_file(file).expect("removed"),
            }
        }
    }
    let server = Server::start(&options).expect("a start");
    assert_eq!(keys_left(&options), 3);
    server.terminate(END_TIME_MAX).expect("an end");
}
