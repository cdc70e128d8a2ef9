//! Build script of the program: passes the commit of its sources to `src/main.rs`.
//!
//! A build without the repository may set `KONTIKI_COMMIT`. Debug builds do not ask git, because each commit would
//! then recompile the tests of this package. A commit that changes no source does not repeat the long link of a
//! release either: the program still names a commit with the same sources.

use std::env;
use std::path::Path;
use std::process::Command;

const VARIABLE: &str = "KONTIKI_COMMIT";
/// Files that decide the program's contents.
const SOURCES: [&str; 7] = [
    "src",
    "Cargo.toml",
    "Cargo.lock",
    ".cargo",
    "rust-toolchain.toml",
    "tools/deploy/kontiki.service",
    "tools/deploy/kontiki-gateway.service",
];

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let given = env::var(VARIABLE).ok().filter(|text| !text.is_empty());
    let commit = given.or_else(checked_out).unwrap_or_default();
    if commit
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || c == '-')
    {
        println!("cargo::rustc-env=SOURCE_COMMIT={commit}");
    } else {
        println!("cargo::error=invalid {VARIABLE} {commit:?}: use letters, digits and hyphens");
    }
}

fn checked_out() -> Option<String> {
    // Without `.git`, git might find another project's repository above this directory.
    if env::var("PROFILE").ok()? == "debug" || !Path::new(".git").exists() {
        return None;
    }
    SOURCES.into_iter().for_each(watch);
    let changes = git(&[&["diff", "--shortstat", "HEAD", "--"][..], &SOURCES].concat())?;
    // Builds with line numbers become packages, which must name the exact commit.
    if !changes.is_empty() || env::var("DEBUG").ok()? != "false" {
        let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
        for name in ["HEAD", "logs/HEAD", "reftable", &branch] {
            watch(&git(&["rev-parse", "--git-path", name])?);
        }
    }
    let suffix = if changes.is_empty() { "" } else { "-dirty" };
    Some(git(&["rev-parse", "--short=8", "HEAD"])? + suffix)
}

fn watch(path: &str) {
    // Cargo takes a missing file for a changed one.
    if Path::new(path).exists() {
        println!("cargo::rerun-if-changed={path}");
    }
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
