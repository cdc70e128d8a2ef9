//! Lists in flags, as scripts and templates write them.

use super::{errors, read, run, without_effect};

/// Goal: empty and repeated items and empty values give the configuration of the tidy list, as in etcd.
#[test]
fn untidy_lists_are_read() {
    let own = "--name=a --initial-advertise-peer-urls=http://a:1";
    let cluster = "--initial-cluster=a=http://a:1,b=http://b:1";
    for (untidy, tidy) in [
        (format!("{own} {cluster},"), format!("{own} {cluster}")),
        (
            format!("{own},http://a:1 --initial-cluster=,a=http://a:1,,b=http://b:1"),
            format!("{own} {cluster}"),
        ),
        (
            "--advertise-client-urls=http://a:1,http://a:1,".to_owned(),
            "--advertise-client-urls=http://a:1".to_owned(),
        ),
        (
            "--listen-peer-urls= --initial-advertise-peer-urls= --listen-client-urls= --advertise-client-urls=".to_owned(),
            String::new(),
        ),
    ] {
        assert_eq!(run(&untidy), run(&tidy), "{untidy}");
    }
    let tidy = run(&format!("{own} {cluster}"));
    let variable = [("ETCD_INITIAL_CLUSTER", "a=http://a:1, b=http://b:1, ")];
    assert_eq!(read(own, &variable, None).expect("valid").0, tidy);
    let file = "name: a\ninitial-advertise-peer-urls: http://a:1\ninitial-cluster: >\n  a=http://a:1,\n  b=http://b:1,\n";
    let from_file = read("--config-file=kontiki.yaml", &[], Some(file));
    assert_eq!(from_file.expect("valid").0, tidy);
}

/// Goal: options of simple tokens are accepted as in etcd, and the log says that they have no effect.
#[test]
fn options_of_simple_tokens_have_no_effect() {
    let (config, notices) = read("--auth-token=simple,ttl=5m", &[], None).expect("valid");
    assert_eq!(config, run(""));
    assert_eq!(without_effect(&notices), ["--auth-token=simple,ttl=5m"]);
}

/// Goal: a list of only empty items is an error, and never starts a cluster of one.
#[test]
fn lists_without_items_are_rejected() {
    assert!(run("--initial-cluster=,").initial.founding.is_err());
    let refused = errors("--listen-peer-urls=,", &[], None).to_string();
    assert!(refused.contains("--listen-peer-urls"), "{refused}");
}
