//! `kontiki quota` on running clusters.

use crate::cluster::group::{Group, wait_for};

impl Group {
    /// Runs `kontiki quota` at a member.
    pub(crate) fn quota(&self, member: usize, words: &str) -> Result<String, String> {
        let address = self.options[member].client_address();
        self.run(&format!("quota {words} --endpoints={address}"))
    }

    /// Sets a quota, once the new cluster has raised its feature level.
    pub(crate) fn set_quota(&self, words: &str) {
        wait_for(|| self.quota(0, &format!("set {words}")));
    }
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

/// Goal: a quota holds at every member and in a prefix shard, and each command and page shows its use.
#[test]
fn tenant_is_limited() {
    let group = Group::start("quotas", &["--shard-prefixes=/shard/"]);
    group.set_quota("/shard/a/ --keys=1");
    group.set_quota("/b/ --bytes=0.2kB --writes=100/s");
    group.set_quota("/c/ --writes=0");
    group.ctl(1, "put /shard/a/1 v").expect("the first key");
    group.ctl(1, "put /b/1 v").expect("it fits");
    for member in 0..3 {
        let error = |words| group.ctl(member, words).expect_err(words);
        assert_has(
            &error("put /shard/a/2 v"),
            &["\"/shard/a/\"", "quota of 1 keys"],
        );
        assert_has(
            &error("put /b/2 v"),
            &["ResourceExhausted", "quota of 200 bytes"],
        );
        assert_has(&error("put /c/1 v"), &["etcdserver: too many requests"]);
    }
    assert_eq!(group.ctl(0, "alarm list").as_deref(), Ok(""));
    let list = group.quota(1, "list").expect("a list");
    let rows = list
        .lines()
        .map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    assert_has(
        &Vec::from_iter(rows).join("\n"),
        &[
            "/b/ 2 109 B of 200 B 0 B 1 ",
            "/shard/a/ 1 115 B 0 B 1 of 1 ",
        ],
    );
    let nearest = "100% of the keys of quota 1";
    for words in ["top -n1 --interval=1ms", "usage"] {
        assert_has(&group.ctl(1, words).expect(words), &[nearest]);
    }
    let page = group.page(1, "/metrics");
    assert_has(
        &page,
        &["kontiki_prefix_quota_used_ratio{limit=\"bytes\",quota=\"2\"} 0.545"],
    );
    assert!(!page.contains("/b/"));

    for (words, cause) in [
        ("set /b/c/", "may not nest"),
        ("set /s", "single shard"),
        ("set /d/ --bytes=5G", "400MB"),
        ("set /d/ --writes=5/m", "200/s"),
        ("remove /d/", "has no quota"),
    ] {
        assert_has(&group.quota(2, words).expect_err(words), &[cause]);
    }
    group.quota(2, "remove /shard/a/").expect("it exists");
    group.quota(2, "set /b/ --bytes=none").expect("a change");
    for words in ["put /shard/a/2 v", "put /b/2 v"] {
        group.ctl(2, words).expect(words);
    }
}

/// Goal: a backup of a running or a stopped member, a single shard and a salvage have the quotas, at feature level 14.
#[test]
fn quotas_are_restored() {
    let mut source = Group::prepare("quota-source", 1, &["--shard-prefixes=p/"]);
    source.start_missing();
    source.ctl(0, "put p/1 v").expect("a put");
    source.set_quota("p/ --keys=1");
    let (options, home) = (source.options[0].clone(), source.home().to_owned());
    let online = format!("backup online --endpoints={}", options.client_address());
    source.run(&online).expect("a backup");
    source.kill(0);
    let data = format!("--data-dir={}", options.data_dir.display());
    source
        .run(&format!("backup offline {data}"))
        .expect("a backup");
    let new = format!(
        "--name={0} --initial-advertise-peer-urls={1} --initial-cluster={0}={1}",
        options.name,
        options.peer_url()
    );
    for (name, words) in [
        ("a", "restore online --data-dir=a".to_owned()),
        ("b", "restore offline --data-dir=b".to_owned()),
        ("c", format!("recover {data} --salvage=c")),
        (
            "d",
            "restore online/shard-1.db --shard=1 --data-dir=d".to_owned(),
        ),
    ] {
        source.run(&format!("{words} {new}")).expect(&words);
        // The format of level 14, which 0.5.0 refuses.
        let identity = std::fs::read_to_string(home.join(name).join("identity"));
        assert_has(&identity.expect("an identity"), &["\"format\":8,"]);
        source.options[0].data_dir = home.join(name);
        source.options[0]
            .extra
            .retain(|flag| !flag.starts_with("--shard"));
        source.start_missing();
        assert_has(
            &source.ctl(0, "put p/2 v").expect_err(&words),
            &["quota of 1 keys"],
        );
        source.kill(0);
    }
}
