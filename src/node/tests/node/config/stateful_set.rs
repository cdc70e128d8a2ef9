//! `--replicas-file`.

use super::{errors, run};

const POD: &str = "--replicas-file=replicas --listen-peer-urls=https://0.0.0.0:2380 --peer-cert-file=crt \
                   --peer-key-file=key --peer-trusted-ca-file=ca \
                   --initial-advertise-peer-urls=https://my-db-2.peers-1.svc:2380";

/// Goal: a pod derives the URLs of the others from its own, and takes no other URL for one of them.
#[test]
fn derives_the_urls_of_all_pods() {
    let set = run(POD).initial.stateful_set.expect("a set");
    assert_eq!(set.ordinal, 2);
    assert_eq!(set.peer_url(0), "https://my-db-0.peers-1.svc:2380");
    assert_eq!(set.ordinal_of(&[set.peer_url(8)]), Some(8));
    assert_eq!(set.ordinal_of(&[set.peer_url(1), set.peer_url(2)]), None);
    assert_eq!(set.ordinal_of(&["https://my-db-1.other:2380".into()]), None);
}

/// Goal: the flag is rejected without authenticated peers, without a pod's name, and beside another way to bootstrap.
#[test]
fn rejects_what_cannot_work() {
    let check = |flag: &str, expected: &str| {
        let text = errors(&format!("{POD} {flag}"), &[], None).to_string();
        assert!(text.contains(expected), "{flag}: {text}");
    };
    check("--peer-trusted-ca-file=", "needs --peer-trusted-ca-file");
    check("--listen-peer-urls=http://0.0.0.0:2380", "must be https");
    for url in [
        "http://db-0.svc:2380",
        "https://db.svc:2380",
        "https://db-9.svc:2380",
        "https://db-01.svc:2380",
        "https://10.0.0.1:2380",
        "https://db-0.a:2380,https://db-0.b:2380",
    ] {
        check(
            &format!("--initial-advertise-peer-urls={url}"),
            "NAME-ORDINAL",
        );
    }
    for flag in [
        "--initial-cluster=a=https://a:1",
        "--discovery-srv=svc",
        "--wal-dir=wal",
        "--import-etcd-data=true",
    ] {
        check(flag, &format!("does not work with {flag}"));
    }
}

/// Goal: only a pod takes an initial password, and neither beside another one nor for a migration.
#[test]
fn initial_password() {
    const FLAG: &str = "--initial-root-password-file=first";
    let file = |more: &str| {
        run(&format!("{POD} {FLAG} {more}"))
            .auth
            .initial_root_password_file
    };
    assert_eq!(file("--name=a"), Some("first".into()));
    assert_eq!(file("--migrate-from=http://a:2379"), None);
    for (flags, expected) in [
        (FLAG.to_owned(), "needs --replicas-file"),
        (
            format!("{POD} {FLAG} --root-password-file=a"),
            "does not work with",
        ),
    ] {
        let text = errors(&flags, &[], None).to_string();
        assert!(text.contains(expected), "{flags}: {text}");
    }
}
