//! The rules of ARCHITECTURE.md that Cargo cannot check: the order of the modules inside a crate, and no I/O in the pure
//! crates.
//!
//! Reads the sources as text. Comment lines and test modules do not count.

use std::fs;
use std::path::{Path, PathBuf};

/// Modules of a crate, from the bottom up. A module may name those of lower levels only.
const LEVELS: &[(&str, &[&[&str]])] = &[
    (
        "cli",
        &[
            &["etcd_names", "terminal"],
            &["changes", "connect", "member"],
            &["backup", "gateway", "migrate", "preflight", "read_mode"],
            &["ctl", "history"],
            &["deploy", "tune"],
            &["command"],
        ],
    ),
    (
        "engine",
        &[
            &["base"],
            &["frame"],
            &["keyspace", "raft", "wal"],
            &["checkpoint"],
            &["shard"],
        ],
    ),
    ("etcd", &[&["api", "backup"], &["migration"]]),
    (
        "node",
        &[
            &["commit", "limits"],
            &["config"],
            &["logging", "offline"],
            &["server"],
        ],
    ),
    ("replica", &[&["limits"], &["driver"], &["transport"]]),
    (
        "runtime",
        &[&["limits", "origin"], &["io"], &["status_port", "tls"]],
    ),
    (
        "serve",
        &[
            &["limits"],
            &["budget"],
            &["wire"],
            &["observe"],
            &["calls"],
            &["web"],
            &["rpc"],
        ],
    ),
];

/// Crates that are functions of their arguments.
const PURE: &[&str] = &["engine", "etcd", "http2", "signing", "sim", "stalls"];

/// Parts of the standard library and of the language that the pure crates never use.
const IMPURE: &[&str] = &[
    "std::env",
    "std::fs",
    "std::net",
    "std::process",
    "std::thread",
    "std::time::Instant",
    "SystemTime",
    "Mutex",
    "RwLock",
    "RandomState",
    "println!",
    "eprintln!",
    "async",
];

/// Dependencies that only some places of their crate may name.
const OWNERS: &[(&str, &str, &[&str])] = &[
    ("engine", "fastrand", &["base/"]),
    ("runtime", "glommio", &["io/scheduler.rs"]),
    (
        "runtime",
        "io_uring",
        &[
            "io/reactor/ring.rs",
            "io/reactor/transfers.rs",
            "io/backend.rs",
        ],
    ),
    ("serve", "hyper", &["rpc/"]),
    ("serve", "kontiki_http2", &["rpc/", "wire/", "calls/relay/"]),
];

/// Returns the violations in `source`, the file at `path` below `src`.
fn violations(path: &str, source: &str) -> Vec<String> {
    let Some((package, file)) = path.split_once('/') else {
        return Vec::new();
    };
    let product = source.split("#[cfg(test)]\nmod tests {").next();
    let lines = product.unwrap_or(source).lines();
    let code: Vec<_> = lines
        .filter(|line| !line.trim().starts_with("//"))
        .collect();
    // An indented import belongs to an inline module, which is one level deeper than its file.
    let code = code.join("\n").replace("    use super::", "use ");
    let mut banned: Vec<String> = Vec::new();
    if let Some((_, levels)) = LEVELS.iter().find(|(name, _)| *name == package)
        && file != "lib.rs"
    {
        let module = file.split(['/', '.']).next().unwrap_or(file);
        let Some(level) = levels.iter().position(|level| level.contains(&module)) else {
            return vec![format!("{module} has no level")];
        };
        let others = levels[level..].iter().copied().flatten();
        let others = others.filter(|other| **other != module);
        banned.extend(others.map(|other| format!("crate::{other}")));
        // These forms would hide a module from this search. The top module may name all others.
        if levels[level..] != [[module]] {
            let depth = file.trim_end_matches("/mod.rs").split('/').count();
            banned.extend(["crate::{".to_owned(), "super::".repeat(depth)]);
        }
    }
    if PURE.contains(&package) {
        banned.extend(IMPURE.iter().map(ToString::to_string));
        banned.push("std::{".to_owned());
    }
    for (owner, dependency, places) in OWNERS {
        if *owner == package && !places.iter().any(|place| file.starts_with(place)) {
            banned.push(format!("{dependency}::"));
        }
    }
    banned.retain(|text| contains_word(&code, text));
    banned
}

/// Returns whether `code` has `text` other than as a part of a longer name.
fn contains_word(code: &str, text: &str) -> bool {
    let is_name = |letter: char| letter.is_alphanumeric() || letter == '_';
    code.match_indices(text).any(|(at, _)| {
        let continues = text.ends_with(is_name) && code[at + text.len()..].starts_with(is_name);
        !continues && !code[..at].ends_with(is_name)
    })
}

/// Returns the Rust files below `directory`, without tests.
fn product_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("a readable directory") {
        let path = entry.expect("a readable directory").path();
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        } else if path.is_dir() {
            files.extend(product_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

/// Goal: no file names a module or a facility that its level must not know.
#[test]
fn the_sources_keep_their_levels() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let files = product_files(&root);
    assert!(
        files
            .iter()
            .any(|file| file.ends_with("engine/raft/mod.rs"))
    );
    let mut found = Vec::new();
    for file in files {
        let path = file.strip_prefix(&root).expect("below src");
        let path = path.to_string_lossy();
        let source = fs::read_to_string(&file).expect("sources are text");
        found.extend(
            violations(&path, &source)
                .iter()
                .map(|text| format!("{path}: {text}")),
        );
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

/// Goal: each rule can fail, and legal code passes.
#[test]
fn each_rule_can_fail() {
    #[track_caller]
    fn check(path: &str, source: &str, expected: &[&str]) {
        assert_eq!(violations(path, source), expected);
    }
    check(
        "engine/raft/log.rs",
        "use crate::keyspace::X;",
        &["crate::keyspace"],
    );
    check(
        "engine/wal/mod.rs",
        "fn f(_: crate::shard::E) {}",
        &["crate::shard"],
    );
    check(
        "engine/wal/mod.rs",
        "use crate::{base, raft};",
        &["crate::{"],
    );
    check("cli/migrate/mod.rs", "use crate::ctl::X;", &["crate::ctl"]);
    check("cli/ctl/mod.rs", "super::command::tree()", &["super::"]);
    check("cli/read_mode.rs", "use super::ctl;", &["super::"]);
    check(
        "cli/backup/follow/mod.rs",
        "use super::super::ctl;",
        &["super::super::"],
    );
    check("cli/backup/follow/mod.rs", "use super::archive;", &[]);
    check("engine/new.rs", "", &["new has no level"]);
    check(
        "serve/calls/edge.rs",
        "use crate::web::pages::Pages;",
        &["crate::web"],
    );
    check("etcd/api/kv.rs", "use std::fs;", &["std::fs"]);
    check("sim/lib.rs", "async fn f() {}", &["async"]);
    check("http2/lib.rs", "use std::{fs, io};", &["std::{"]);
    check("engine/raft/vote.rs", "fastrand::u64(..)", &["fastrand::"]);
    check("runtime/tls/mod.rs", "use glommio::Task;", &["glommio::"]);
    check("engine/shard/mod.rs", "use crate::raft::Raft;", &[]);
    check(
        "engine/wal/mod.rs",
        "//! Unlike std::fs and crate::raft.",
        &[],
    );
    check(
        "sim/lib.rs",
        "#[cfg(test)]\nmod tests { use std::fs; }",
        &[],
    );
    check("serve/rpc/http1.rs", "use hyper::server;", &[]);
}
