//! `--migrate-from`.

use super::{errors, run};

const SECURE: &str = "--listen-client-urls=https://0.0.0.0:1 --advertise-client-urls=https://b:1 --cert-file=crt \
                      --key-file=key --trusted-ca-file=ca";

/// Goal: a member lends its certificate for the source to no client without one. Probes and Unix sockets need none.
#[test]
fn rejects_ports_that_open_the_source() {
    let lending =
        format!("{SECURE} --migrate-from=https://a:1 --migrate-cert-file=a --migrate-key-file=a");
    for (flag, url) in [
        (
            "--listen-client-urls=https://0.0.0.0:1,http://127.0.0.1:2",
            "http://127.0.0.1:2",
        ),
        (
            "--listen-client-urls=https://0.0.0.0:1,http://0.0.0.0:1",
            "http://0.0.0.0:1",
        ),
        (
            "--listen-client-http-urls=http://0.0.0.0:2",
            "http://0.0.0.0:2",
        ),
        ("--trusted-ca-file=", "https://0.0.0.0:1"),
    ] {
        let text = errors(&format!("{lending} {flag}"), &[], None).to_string();
        assert!(
            text.starts_with(&format!("{url} requires no client certificate")),
            "{flag}: {text}"
        );
    }
    let text = errors(&format!("{lending} --client-cert-optional"), &[], None).to_string();
    assert!(
        text.starts_with("client certificates are optional"),
        "{text}"
    );
    run(&format!(
        "{lending} --listen-metrics-urls=http://0.0.0.0:2 --listen-client-http-urls=unix:///socket"
    ));
}

/// Goal: each certificate gets its own key, and a source without TLS needs no files.
#[test]
fn pairs_certificates_with_keys() {
    assert_eq!(run("--name=a").migration, None);
    let plain = run("--migrate-from=http://a:2379,,http://b:2379")
        .migration
        .expect("a source");
    assert_eq!((plain.urls.len(), plain.files.len()), (2, 0));
    let check = |flags: &str, expected: &[Option<(&str, &str)>]| {
        let source = run(&format!("{SECURE} --migrate-from=https://a:2379 {flags}"))
            .migration
            .expect("a source");
        let pairs: Vec<_> = source.files.into_iter().map(|files| files.own).collect();
        let expected = expected
            .iter()
            .map(|pair| pair.map(|(cert, key)| (cert.into(), key.into())));
        assert_eq!(pairs, expected.collect::<Vec<_>>());
    };
    check("--migrate-trusted-ca-file=ca", &[None]);
    check(
        "--migrate-cert-file=a.crt,b.crt --migrate-key-file=a.key,b.key",
        &[Some(("a.crt", "a.key")), Some(("b.crt", "b.key"))],
    );
}

/// Goal: combinations that cannot work are rejected with the flag to change.
#[test]
fn rejects_what_cannot_work() {
    let check = |flags: &str, expected: &str| {
        let text = errors(flags, &[], None).to_string();
        assert!(text.contains(expected), "{flags}: {text}");
    };
    check("--migrate-trusted-ca-file=ca", "needs --migrate-from");
    check("--migrate-from=a:2379", "a:2379");
    check(
        "--migrate-from=http://a:2379 --shard-prefixes=/a/",
        "does not work with --shard-prefixes",
    );
    check(
        "--migrate-from=http://a:2379 --migrate-trusted-ca-file=ca",
        "all https",
    );
    check(
        "--migrate-from=https://a:2379 --migrate-cert-file=a",
        "needs --migrate-key-file",
    );
    check(
        "--migrate-from=https://a:2379 --migrate-cert-file=a,b --migrate-key-file=a",
        "one file for each",
    );
}
