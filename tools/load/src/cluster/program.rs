//! Server programs: their binaries and versions.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variable with the path of etcd, common to all tests.
const ETCD_VARIABLE: &str = "ETCD_BIN";
/// Paths of the etcds of `tools/fetch-etcd`, from the directory of this program: the newest release, then Debian's.
const ETCD_FETCHED: [&str; 2] = ["../etcd/newest/etcd", "../etcd/usr/bin/etcd"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    Kontiki,
    Etcd,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Kontiki => "kontiki",
            Kind::Etcd => "etcd",
        })
    }
}

/// Program that was found and prints its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    pub kind: Kind,
    pub path: PathBuf,
    /// Version, as printed by the program.
    pub version: String,
}

impl Program {
    /// Finds a program at `given`, or else at its usual place.
    pub fn find(kind: Kind, given: Option<&Path>) -> Result<Program, String> {
        let (usual, hint) = match kind {
            Kind::Kontiki => (
                usual_kontiki(),
                "build it with `cargo build --release`, or name it with --kontiki",
            ),
            Kind::Etcd => (
                std::env::var_os(ETCD_VARIABLE)
                    .map_or_else(|| built_or_installed(kind, &ETCD_FETCHED), PathBuf::from),
                "run tools/fetch-etcd, set ETCD_BIN, or name it with --etcd",
            ),
        };
        let path = given.map_or(usual, Path::to_owned);
        let output = Command::new(&path).arg("--version").output().ok();
        let output = output.filter(|output| output.status.success());
        let said = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let error = |hint| format!("cannot run {kind} at {}: {hint}", path.display());
        let said = said.ok_or_else(|| error(hint))?;
        // The release archive installs Kontiki under the name etcd too.
        if kind == Kind::Etcd && said.contains("\nkontiki ") {
            return Err(error(
                "that is a link to kontiki; name a real etcd with --etcd, or use compare --other-kontiki",
            ));
        }
        let version = version_of(&said).ok_or_else(|| error(hint))?;
        Ok(Program {
            kind,
            path,
            version,
        })
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.version)
    }
}

/// Returns the number in the first line of `--version`, and the commit of a Kontiki.
fn version_of(text: &str) -> Option<String> {
    let number = text.lines().next()?.split_whitespace().last().unwrap_or("");
    let commit = text.lines().find_map(|line| line.strip_prefix("Git SHA: "));
    Some(match commit {
        Some(commit) if text.starts_with("kontiki ") => format!("{number}+{commit}"),
        _ => number.to_owned(),
    })
}

/// Returns the path of `kontiki`: beside this program, or else in `PATH`.
pub(crate) fn usual_kontiki() -> PathBuf {
    built_or_installed(Kind::Kontiki, &["kontiki"])
}

/// Returns the first of these paths beside this executable that exists, or else the name to search in `PATH`.
fn built_or_installed(kind: Kind, paths: &[&str]) -> PathBuf {
    let mut paths = paths.iter().copied().map(beside_this_executable);
    paths
        .find(|path| path.exists())
        .unwrap_or_else(|| kind.to_string().into())
}

/// Returns a path relative to the directory of this executable.
pub(super) fn beside_this_executable(path: &str) -> PathBuf {
    let executable = std::env::current_exe().unwrap_or_default();
    executable.with_file_name(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a binary that is missing or no server is named with the way to get one.
    #[test]
    fn missing_programs() {
        let check = |path: &str| {
            let refused = Program::find(Kind::Etcd, Some(Path::new(path))).expect_err("no etcd");
            let said = refused.to_string();
            assert!(
                said.contains(path) && said.contains("tools/fetch-etcd"),
                "{said}"
            );
        };
        check("/nowhere/etcd");
        check("/bin/false");
        for (text, version) in [
            ("etcd Version: 3.5.30\nGit SHA: abc", "3.5.30"),
            ("kontiki 0.1.0\netcd Version: 3.7.4", "0.1.0"),
            ("kontiki 0.2.0\nGit SHA: abc", "0.2.0+abc"),
        ] {
            assert_eq!(version_of(text).as_deref(), Some(version));
        }
    }
}
