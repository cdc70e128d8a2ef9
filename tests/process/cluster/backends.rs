//! io_uring and epoll, the mapped and the written log: their choice, and their mixture.

use kontiki_datadir::log::WriteMode;
use kontiki_harness::client::block_on;
use kontiki_harness::sandbox::{refuse, refuse_argument};
use kontiki_runtime::io::backend::Backend;
use rustix::process::Signal;

use crate::cluster::group::{Group, TIME_MAX, get, put};

/// Goal: whichever call of io_uring is refused, a member serves with epoll and says why. If io_uring is requested, it
/// does not start. Old kernels and container profiles also refuse `epoll_pwait2`.
#[test]
fn ring_is_refused() {
    let check = |call, entry_count: Option<u64>, errno| {
        match entry_count {
            Some(count) => refuse_argument(call, (0, count), errno),
            None => refuse(call, errno).and_then(|()| refuse(libc::SYS_epoll_pwait2, errno)),
        }
        .expect("a filter");
        let mut group = Group::prepare("refused", 1, &[]);
        group.start_missing();
        block_on(async { put(&group.client(0).await, "key", "value").await }).expect("a put");
        assert_eq!(
            group.metric(0, r#"kontiki_io_backend{backend="epoll"}"#),
            1.0
        );
        let log = group.log(0);
        let mut lines = log.lines().filter(|line| line.contains("io_uring"));
        let line = lines.next().expect("a line about io_uring");
        assert!(
            line.contains("using epoll") && line.contains("io_uring_"),
            "{line}"
        );
        assert_eq!(lines.next(), None);
        group.kill(0);

        group.options[0].extra.push("--io-backend=io_uring".into());
        let (status, said) = group.options[0].run_to_end(TIME_MAX).expect("it exits");
        assert!(
            status.code() == Some(1) && said.contains("Without the flag"),
            "{said}"
        );
    };
    for (call, entry_count, errno) in [
        (libc::SYS_io_uring_setup, None, libc::EPERM),
        (libc::SYS_io_uring_setup, None, libc::ENOSYS),
        (libc::SYS_io_uring_setup, None, libc::EINVAL),
        (libc::SYS_io_uring_register, None, libc::EPERM),
        (libc::SYS_io_uring_enter, None, libc::EPERM),
        // Only the ring of glommio's probe, as when the user's locked memory runs out just then.
        (libc::SYS_io_uring_setup, Some(2), libc::ENOMEM),
    ] {
        // A filter stays with its thread.
        let thread = std::thread::spawn(move || check(call, entry_count, errno));
        thread.join().expect("the case passes");
    }
}

/// Goal: without flags a member takes the best back end, and has a segment mapped. Its directory then opens with every
/// other choice, after a kill.
#[test]
fn directory_moves() {
    let mut group = Group::prepare("moves", 1, &[]);
    let best = Backend::available()[0].name();
    let is_mapped = WriteMode::best_for(group.home()) == WriteMode::Mapped;
    let starts = [
        (vec![], best, is_mapped),
        (
            vec!["--io-backend=epoll", "--wal-write=written"],
            "epoll",
            false,
        ),
        (vec!["--wal-write=direct"], best, false),
        (vec!["--wal-write=mapped"], best, true),
        (
            vec!["--io-backend=epoll", "--wal-write=direct"],
            "epoll",
            false,
        ),
        (vec!["--wal-write=written"], best, false),
    ];
    for (start, (flags, backend, is_mapped)) in starts.into_iter().enumerate() {
        group.options[0].extra = flags.into_iter().map(String::from).collect();
        group.start_missing();
        block_on(async {
            let client = group.client(0).await;
            let revision = put(&client, &format!("key{start}"), "value").await;
            assert_eq!(revision.expect("a put"), start as i64 + 2);
            assert!(get(&client, "key0").await.expect("a get").is_some());
        });
        let metric = format!("kontiki_io_backend{{backend=\"{backend}\"}}");
        assert_eq!(group.metric(0, &metric), 1.0);
        let pid = group.servers[0].as_ref().expect("it runs").pid();
        let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).expect("its mappings");
        assert_eq!(maps.contains(".wal"), is_mapped, "start {start}");
        group.kill(0);
    }
}

/// Goal: members with different back ends replicate over TLS. That holds for a shard on another core, and for a follower
/// whose sockets have been full.
#[test]
fn mixed_cluster() {
    let mut group = Group::prepare("mixed", 3, &[]);
    for (member, backend) in group.options.iter_mut().zip(["auto", "epoll", "auto"]) {
        (member.cpu, member.has_peer_tls) = (None, true);
        let flags = [
            "--peer-auto-tls",
            "--shard-prefixes=a/",
            "--io-backend",
            backend,
        ];
        member.extra = flags.map(String::from).into();
    }
    group.set_initial_cluster();
    group.start_missing();
    let value = "v".repeat(1 << 20);
    let keys = |round| (0..16).map(move |key| format!("{}/{round}/{key}", ["a", "b"][key % 2]));
    block_on(async {
        for stopped in [0, 1] {
            let server = group.servers[stopped].as_ref().expect("it runs");
            server.signal(Signal::STOP);
            let client = group.client(2).await;
            for key in keys(stopped) {
                // The stopped member may have led.
                let mut attempts = 0..20;
                while put(&client, &key, &value).await.is_err() {
                    attempts.next().expect("a new leader");
                }
            }
            server.signal(Signal::CONT);
            let client = group.client(stopped).await;
            for key in keys(stopped) {
                let mut attempts = 0..20;
                let found = loop {
                    match get(&client, &key).await {
                        Ok(found) => break found,
                        Err(error) => assert!(attempts.next().is_some(), "{error}"),
                    }
                };
                assert!(found.is_some_and(|(found, _)| found == value), "{key}");
            }
        }
    });
    for member in 0..3 {
        let log = group.log(member);
        assert!(!log.contains("invalid message"), "{log}");
    }
}
