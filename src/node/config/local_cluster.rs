//! `kontiki local-cluster`: its flags, and the flags of each member it starts.
//!
//! Pure, like the rest of the configuration; `local_cluster` above starts the members.

use std::path::PathBuf;

use super::error::ConfigError;
use super::given::Given;
use super::value::ValueError;

/// The word on the command line.
pub const LOCAL_CLUSTER: &str = "local-cluster";
/// More members would not fit between the first port and port 65535.
pub const LOCAL_MEMBERS_MAX: usize = 7;
/// Distance between the ports of two members.
const PORT_STEP: u16 = 10_000;
const FIRST_PORT: u16 = 2_379;
const DATA_DIR: &str = "local-cluster.kontiki";

/// Text of `--help`.
const USAGE: &str = "\
Usage:
  kontiki local-cluster [flags] [-- flags of every member]
    Run a cluster on this machine, each member a process of its own. SIGTERM, Ctrl-C and the end of the
    terminal end all of them.

  --members '3'
    Number of members, 1 to 7.
  --data-dir 'local-cluster.kontiki'
    Directory of the members' data (m1, m2, ...) and logs (m1.log, m2.log, ...). A cluster that is there is resumed.
  --port '2379'
    The client port of the first member; its peer port follows it. Each further member has both 10000 higher.
  --tls
    TLS for clients and between the members, with a self-signed certificate in the directory tls of --data-dir.
";

/// Cluster to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalCluster {
    /// Members and ports.
    pub shape: LocalShape,
    /// Parent of the members' directories and logs.
    pub data_dir: PathBuf,
    /// Further flags of every member.
    pub flags: Vec<String>,
    /// Whether `--members` and `--port` were given.
    given: (bool, bool),
}

/// Members and ports of a cluster. They never change, because the members know each other by them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LocalShape {
    /// Number of members, at least one.
    pub members: usize,
    /// The first member's client port.
    pub first_port: u16,
    /// Whether all ports have TLS.
    #[serde(default)]
    pub has_tls: bool,
}

/// Request of a command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalClusterInvocation {
    /// Print this text and exit with zero.
    Print(&'static str),
    /// Start a cluster.
    Run(LocalCluster),
}

/// Member of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalMember {
    /// Name of the member and of its directory.
    pub name: String,
    /// Client port on 127.0.0.1.
    pub client_port: u16,
    /// Command line, without the program.
    pub words: Vec<String>,
    /// File for its log lines.
    pub log: PathBuf,
}

/// Parses the words after `local-cluster`.
///
/// # Errors
/// Unknown flags, malformed values, and members that would have no ports.
pub fn parse_local_cluster(words: &[String]) -> Result<LocalClusterInvocation, ConfigError> {
    let mut cluster = LocalCluster {
        shape: LocalShape {
            members: 3,
            first_port: FIRST_PORT,
            has_tls: false,
        },
        data_dir: PathBuf::from(DATA_DIR),
        flags: Vec::new(),
        given: (false, false),
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "--" {
            cluster.flags = words.cloned().collect();
            break;
        }
        let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            return Err(ConfigError::StrayText { text: word.clone() });
        };
        let (name, given) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        let mut value = |name: &'static str| {
            let next = given.clone().or_else(|| words.next().cloned());
            next.ok_or(ConfigError::MissingValue { name })
        };
        match name {
            "h" | "help" => return Ok(LocalClusterInvocation::Print(USAGE)),
            "members" => {
                cluster.shape.members = number("members", &value("members")?)?;
                cluster.given.0 = true;
            }
            "tls" if !flag.contains('=') => cluster.shape.has_tls = true,
            "data-dir" => cluster.data_dir = PathBuf::from(value("data-dir")?),
            "port" => {
                cluster.shape.first_port = number("port", &value("port")?)?;
                cluster.given.1 = true;
            }
            _ => {
                let name = name.to_owned();
                return Err(ConfigError::UnknownFlag { name });
            }
        }
    }
    cluster.shape.check()?;
    Ok(LocalClusterInvocation::Run(cluster))
}

fn number<N: std::str::FromStr>(flag: &'static str, text: &str) -> Result<N, ConfigError> {
    text.parse().map_err(|_| ConfigError::InvalidValue {
        given: Given::flag(flag, text),
        reason: ValueError::NotNumber,
    })
}

impl LocalCluster {
    /// Resumes a cluster with the shape `found`, unless a flag contradicts it.
    ///
    /// # Errors
    /// A flag that contradicts the shape, or a shape that is out of range.
    pub fn resume(&mut self, found: LocalShape) -> Result<(), ConfigError> {
        found.check()?;
        let wanted = self.shape;
        for (flag, given, value, found) in [
            ("members", self.given.0, wanted.members, found.members),
            (
                "port",
                self.given.1,
                wanted.first_port.into(),
                found.first_port.into(),
            ),
        ] {
            if given && value != found {
                return Err(ConfigError::OutOfRange {
                    given: Given::flag(flag, value.to_string()),
                    bounds: format!(
                        "{found}, because the cluster in {} has that",
                        self.data_dir.display()
                    ),
                });
            }
        }
        if wanted.has_tls && !found.has_tls {
            return Err(ConfigError::OutOfRange {
                given: Given::flag("tls", "true"),
                bounds: format!(
                    "left out, because the cluster in {} began without it",
                    self.data_dir.display()
                ),
            });
        }
        self.shape = found;
        Ok(())
    }
}

impl LocalShape {
    fn check(self) -> Result<(), ConfigError> {
        if self.members == 0 || self.members > LOCAL_MEMBERS_MAX {
            return Err(ConfigError::OutOfRange {
                given: Given::flag("members", self.members.to_string()),
                bounds: format!("1 to {LOCAL_MEMBERS_MAX}"),
            });
        }
        // The last member's peer port must exist too.
        let steps = usize::from(PORT_STEP) * (self.members - 1) + 1;
        let last = usize::from(u16::MAX) - steps;
        if self.first_port == 0 || usize::from(self.first_port) > last {
            return Err(ConfigError::OutOfRange {
                given: Given::flag("port", self.first_port.to_string()),
                bounds: format!("1 to {last}, so that all members have ports"),
            });
        }
        Ok(())
    }
}

impl LocalCluster {
    /// Returns the members, spread over `cpus`. Members share CPUs only if there are too few.
    #[must_use]
    pub fn plan(&self, cpus: &[usize]) -> Vec<LocalMember> {
        let peers: Vec<String> = (0..self.shape.members)
            .map(|index| format!("{}={}", name(index), self.peer_url(index)))
            .collect();
        let initial_cluster = peers.join(",");
        (0..self.shape.members)
            .map(|index| self.member(index, cpus, &initial_cluster))
            .collect()
    }

    fn member(&self, index: usize, cpus: &[usize], initial_cluster: &str) -> LocalMember {
        let name = name(index);
        let client_url = self.url(self.client_port(index));
        let mut words = vec![
            format!("--name={name}"),
            format!("--data-dir={}", self.data_dir.join(&name).display()),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={client_url}"),
            format!("--listen-peer-urls={}", self.peer_url(index)),
            format!("--initial-advertise-peer-urls={}", self.peer_url(index)),
            format!("--initial-cluster={initial_cluster}"),
            format!("--initial-cluster-token={LOCAL_CLUSTER}"),
        ];
        if let Some((cert, key)) = self.key_pair() {
            words.extend(
                ["cert", "peer-cert", "peer-trusted-ca"]
                    .map(|flag| format!("--{flag}-file={}", cert.display())),
            );
            words
                .extend(["key", "peer-key"].map(|flag| format!("--{flag}-file={}", key.display())));
        }
        words.extend(cores(cpus, self.shape.members, index));
        // Last, because the last of two equal flags counts.
        words.extend(self.flags.iter().cloned());
        LocalMember {
            client_port: self.client_port(index),
            log: self.data_dir.join(format!("{name}.log")),
            name,
            words,
        }
    }

    fn client_port(&self, index: usize) -> u16 {
        let steps = u16::try_from(index).expect("at most seven members");
        self.shape.first_port + PORT_STEP * steps
    }

    fn peer_url(&self, index: usize) -> String {
        self.url(self.client_port(index) + 1)
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.shape.has_tls { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// Returns the certificate and the key of all members, if they have TLS.
    #[must_use]
    pub fn key_pair(&self) -> Option<(PathBuf, PathBuf)> {
        self.shape.has_tls.then(|| {
            (
                self.data_dir.join("tls/cert.pem"),
                self.data_dir.join("tls/key.pem"),
            )
        })
    }
}

fn name(index: usize) -> String {
    format!("m{}", index + 1)
}

/// Returns the flag with the CPUs of one member; `None` without known CPUs.
fn cores(cpus: &[usize], members: usize, index: usize) -> Option<String> {
    let count = cpus.len();
    let share = if count >= members {
        &cpus[index * count / members..(index + 1) * count / members]
    } else {
        let at = index % count.max(1);
        cpus.get(at..=at)?
    };
    // A lone number would be a count.
    let list: Vec<String> = share.iter().map(|cpu| format!("{cpu}-{cpu}")).collect();
    Some(format!("--cores={}", list.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<LocalClusterInvocation, ConfigError> {
        let words: Vec<String> = line.split_whitespace().map(ToOwned::to_owned).collect();
        parse_local_cluster(&words)
    }

    #[track_caller]
    fn run(line: &str) -> LocalCluster {
        match parse(line) {
            Ok(LocalClusterInvocation::Run(cluster)) => cluster,
            other => panic!("{line}: {other:?}"),
        }
    }

    /// Goal: flags reach their fields in both forms, and words after `--` go to the members.
    #[test]
    fn flags() {
        let plain = run("");
        assert_eq!((plain.shape.members, plain.shape.first_port), (3, 2_379));
        let cluster =
            run("--members 5 --port=12000 --data-dir /d -- --election-timeout=500 --help");
        assert_eq!(
            (cluster.shape.members, cluster.shape.first_port),
            (5, 12_000)
        );
        assert_eq!(cluster.data_dir, PathBuf::from("/d"));
        assert_eq!(cluster.flags, ["--election-timeout=500", "--help"]);
        assert_eq!(
            parse("--members=3 -h"),
            Ok(LocalClusterInvocation::Print(USAGE))
        );
    }

    /// Goal: a refusal names the flag.
    #[test]
    fn refusals() {
        let check = |line: &str, message: &str| {
            let refused = parse(line).expect_err(line);
            assert_eq!(refused.to_string(), message, "{line}");
        };
        check("--nmae=x", "flag provided but not defined: -nmae");
        check("members", "\"members\" is not a valid flag");
        check("--members", "flag needs an argument: -members");
        check(
            "--members=0",
            "--members=0 is out of range: it must be 1 to 7",
        );
        check(
            "--members=8",
            "--members=8 is out of range: it must be 1 to 7",
        );
        check(
            "--port=45535",
            "--port=45535 is out of range: it must be 1 to 45534, so that all members have ports",
        );
        let refused = parse("--members=x").expect_err("no number").to_string();
        assert!(
            refused.starts_with("invalid value \"x\" for --members"),
            "{refused}"
        );
    }

    /// Goal: a cluster is resumed with its own shape, and a flag that contradicts it is refused.
    #[test]
    fn resumed() {
        let stored = LocalShape {
            members: 5,
            first_port: 3_379,
            has_tls: false,
        };
        for line in ["", "--port=3379", "--members=5 --port=3379"] {
            let mut cluster = run(line);
            assert_eq!(cluster.resume(stored), Ok(()), "{line}");
            assert_eq!(cluster.shape, stored, "{line}");
        }
        let check = |line: &str, message: &str| {
            let refused = run(line).resume(stored).expect_err(line);
            assert_eq!(refused.to_string(), message);
        };
        check(
            "--members=3",
            "--members=3 is out of range: it must be 5, because the cluster in local-cluster.kontiki has that",
        );
        check(
            "--port=2379",
            "--port=2379 is out of range: it must be 3379, because the cluster in local-cluster.kontiki has that",
        );
    }

    /// Goal: every member gets its own ports, directory and CPUs, the same list of members, and a valid command line.
    #[test]
    fn plan() {
        let cluster = run("--data-dir=/d -- --election-timeout=500");
        let members = cluster.plan(&[0, 1]);
        let ports: Vec<u16> = members.iter().map(|member| member.client_port).collect();
        assert_eq!(ports, [2_379, 12_379, 22_379]);
        for (index, member) in members.iter().enumerate() {
            let parsed = crate::config::parse(&member.words, &[], None);
            let Ok(crate::config::Invocation::Run(config, _)) = parsed else {
                panic!("{parsed:?}")
            };
            let founding = config.initial.founding.expect("founded");
            assert_eq!(founding.members.len(), 3);
            assert_eq!(config.name, format!("m{}", index + 1));
            assert_eq!(config.raft.election_timeout.as_millis(), 500);
        }
    }

    /// Goal: CPUs are distributed evenly, and shared if there are too few.
    #[test]
    fn spread() {
        let check = |cpus: &[usize], members: usize, expected: &[&str]| {
            let found: Vec<_> = (0..members)
                .map(|index| cores(cpus, members, index).unwrap_or_default())
                .collect();
            assert_eq!(found, expected, "{cpus:?}");
        };
        check(&[0, 1], 3, &["--cores=0-0", "--cores=1-1", "--cores=0-0"]);
        check(
            &[2, 3, 5],
            3,
            &["--cores=2-2", "--cores=3-3", "--cores=5-5"],
        );
        check(
            &[0, 1, 2, 3],
            3,
            &["--cores=0-0", "--cores=1-1", "--cores=2-2,3-3"],
        );
        check(&[], 2, &["", ""]);
    }
}
