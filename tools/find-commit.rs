//! Build script of the program: passes the commit of its sources to `src/main.rs`.
//!
//! A build without the repository may set `KONTIKI_COMMIT`. Debug builds do not ask git, because each commit would
//! then recompile the tests of this package.

use std::env;
use std::path::Path;
use std::process::Command;

const VARIABLE: &str = "KONTIKI_COMMIT";
const SOURCES: [&str; 3] = ["src", "Cargo.toml", "Cargo.lock"];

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
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    let heads = ["HEAD", "logs/HEAD", "reftable", &branch]
        .map(|name| git(&["rev-parse", "--git-path", name]));
    for path in heads.iter().flatten().map(String::as_str).chain(SOURCES) {
        // Cargo takes a missing file for a changed one.
        if Path::new(path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    let changes = git(&[&["diff", "--shortstat", "HEAD", "--"][..], &SOURCES].concat())?;
    let suffix = if changes.is_empty() { "" } else { "-dirty" };
    Some(git(&["rev-parse", "--short=8", "HEAD"])? + suffix)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
