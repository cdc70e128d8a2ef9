//! Flags of `kontiki local-cluster`, and the flags of each member that it starts. Does no I/O.

use std::path::{Path, PathBuf};

use kontiki_node::config::{ConfigError, Given};

/// More members would not fit between the first port and port 65535.
pub const LOCAL_MEMBERS_MAX: usize = 7;
/// Distance between the ports of two members.
const PORT_STEP: usize = 10_000;
const DEFAULT_SHAPE: LocalShape = LocalShape {
    members: 3,
    first_port: 2_379,
    has_tls: false,
};

#[derive(clap::Args)]
pub struct LocalCluster {
    /// Number of members, 1 to 7 [default: 3]
    #[arg(long, value_name = "NUMBER")]
    members: Option<usize>,
    /// Directory for the members' data and logs; an existing cluster is resumed
    #[arg(
        long,
        value_name = "DIRECTORY",
        default_value = "local-cluster.kontiki"
    )]
    data_dir: String,
    /// Client port of the first member. Its peer port is 1 higher; each further member adds 10000 [default: 2379]
    #[arg(long)]
    port: Option<u16>,
    /// Use TLS on all ports, with a self-signed certificate in DIRECTORY/tls
    #[arg(long)]
    tls: bool,
    /// Flags for every member
    #[arg(last = true)]
    flags: Vec<String>,
}

/// Members and ports of a cluster. They never change, because the members know each other by them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LocalShape {
    pub members: usize,
    /// Client port of the first member.
    pub first_port: u16,
    #[serde(default)]
    pub has_tls: bool,
}

/// Member of a local cluster.
pub struct LocalMember {
    /// Name of the member and of its directory.
    pub name: String,
    /// Address for clients, without a scheme.
    pub endpoint: String,
    /// Command line, without the program.
    pub words: Vec<String>,
    pub log: PathBuf,
}

impl LocalCluster {
    /// Returns the path of a file in the cluster's directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        Path::new(&self.data_dir).join(name)
    }

    /// Returns the certificate and the key that all members share.
    pub(super) fn key_pair(&self) -> (PathBuf, PathBuf) {
        (self.path("tls/cert.pem"), self.path("tls/key.pem"))
    }

    /// Returns the shape of a new cluster, or the `stored` one. Rejects a flag that contradicts the stored shape.
    pub(super) fn shape(&self, stored: Option<LocalShape>) -> Result<LocalShape, ConfigError> {
        let base = stored.unwrap_or(DEFAULT_SHAPE);
        let shape = LocalShape {
            members: self.members.unwrap_or(base.members),
            first_port: self.port.unwrap_or(base.first_port),
            has_tls: self.tls || base.has_tls,
        };
        let reject = |flag, value: String, bounds| {
            let given = Given::flag(flag, value);
            Err(ConfigError::OutOfRange { given, bounds })
        };
        if !(1..=LOCAL_MEMBERS_MAX).contains(&shape.members) {
            let bounds = format!("1 to {LOCAL_MEMBERS_MAX}");
            return reject("members", shape.members.to_string(), bounds);
        }
        // The last member's peer port must exist too.
        let last = usize::from(u16::MAX) - PORT_STEP * (shape.members - 1) - 1;
        if !(1..=last).contains(&shape.first_port.into()) {
            let bounds = format!("1 to {last}, so that all members have ports");
            return reject("port", shape.first_port.to_string(), bounds);
        }
        for ((flag, wanted), (_, found)) in shape.flags().into_iter().zip(base.flags()) {
            if stored.is_some() && wanted != found {
                let directory = &self.data_dir;
                let bounds = format!("{found}, as in the existing cluster in {directory}");
                return reject(flag, wanted, bounds);
            }
        }
        Ok(shape)
    }

    /// Returns the members, spread over `cpus`. Members share CPUs only if there are too few.
    pub(super) fn plan(&self, shape: LocalShape, cpus: &[usize]) -> Vec<LocalMember> {
        (0..shape.members)
            .map(|index| self.member(shape, index, cpus))
            .collect()
    }

    fn member(&self, shape: LocalShape, index: usize, cpus: &[usize]) -> LocalMember {
        let scheme = if shape.has_tls { "https" } else { "http" };
        let port = |index| usize::from(shape.first_port) + PORT_STEP * index;
        let peer_url = |index| format!("{scheme}://127.0.0.1:{}", port(index) + 1);
        let peers: Vec<String> = (0..shape.members)
            .map(|index| format!("m{}={}", index + 1, peer_url(index)))
            .collect();
        let name = format!("m{}", index + 1);
        let endpoint = format!("127.0.0.1:{}", port(index));
        let mut words = vec![
            format!("--name={name}"),
            format!("--data-dir={}", self.path(&name).display()),
            format!("--listen-client-urls={scheme}://{endpoint}"),
            format!("--advertise-client-urls={scheme}://{endpoint}"),
            format!("--listen-peer-urls={}", peer_url(index)),
            format!("--initial-advertise-peer-urls={}", peer_url(index)),
            format!("--initial-cluster={}", peers.join(",")),
            "--initial-cluster-token=local-cluster".to_owned(),
        ];
        if shape.has_tls {
            let (cert, key) = self.key_pair();
            let file = |flag, path: &Path| format!("--{flag}-file={}", path.display());
            words.extend(["cert", "peer-cert", "peer-trusted-ca"].map(|flag| file(flag, &cert)));
            words.extend(["key", "peer-key"].map(|flag| file(flag, &key)));
        }
        words.extend(cores(cpus, shape.members, index));
        // Last, because the last of two equal flags counts.
        words.extend(self.flags.iter().cloned());
        LocalMember {
            log: self.path(&format!("{name}.log")),
            name,
            endpoint,
            words,
        }
    }
}

impl LocalShape {
    /// Returns the flags that create this shape, with their values.
    fn flags(self) -> [(&'static str, String); 3] {
        [
            ("members", self.members.to_string()),
            ("port", self.first_port.to_string()),
            ("tls", self.has_tls.to_string()),
        ]
    }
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
    use clap::{Args as _, FromArgMatches as _};
    use kontiki_node::config::{self, Invocation};

    use super::*;

    fn parse(line: &str) -> LocalCluster {
        let command = LocalCluster::augment_args(clap::Command::new("test").no_binary_name(true));
        LocalCluster::from_arg_matches(&command.get_matches_from(line.split_whitespace()))
            .expect(line)
    }

    #[track_caller]
    fn check_rejected(line: &str, stored: Option<LocalShape>, message: &str) {
        let error = parse(line).shape(stored).expect_err(line).to_string();
        assert_eq!(error, message);
    }

    /// Goal: a cluster whose members would lack ports is rejected, with the flag at fault.
    #[test]
    fn rejects_shapes_out_of_range() {
        for members in ["--members=0", "--members=8"] {
            let message = format!("{members} is out of range: it must be 1 to 7");
            check_rejected(members, None, &message);
        }
        check_rejected(
            "--port=45535",
            None,
            "--port=45535 is out of range: it must be 1 to 45534, so that all members have ports",
        );
    }

    /// Goal: a cluster is resumed with its own shape, and a flag that contradicts it is rejected.
    #[test]
    fn resumes_the_stored_shape() {
        let stored = LocalShape {
            members: 5,
            first_port: 3_379,
            has_tls: false,
        };
        for line in ["", "--port=3379", "--members=5 --port=3379"] {
            assert_eq!(parse(line).shape(Some(stored)), Ok(stored), "{line}");
        }
        for (line, given, found) in [
            ("--members=3", "--members=3", "5"),
            ("--port=2379", "--port=2379", "3379"),
            ("--tls", "--tls=true", "false"),
        ] {
            let message = format!(
                "{given} is out of range: it must be {found}, as in the existing cluster in local-cluster.kontiki"
            );
            check_rejected(line, Some(stored), &message);
        }
    }

    /// Goal: every member gets its own ports, directory and CPUs, the same list of members, and a valid command line.
    #[test]
    fn plans_valid_members() {
        let cluster = parse("--data-dir=/d -- --election-timeout=500");
        let members = cluster.plan(cluster.shape(None).expect("valid"), &[0, 1]);
        let endpoints: Vec<_> = members.iter().map(|member| &member.endpoint).collect();
        assert_eq!(
            endpoints,
            ["127.0.0.1:2379", "127.0.0.1:12379", "127.0.0.1:22379"]
        );
        for (index, member) in members.iter().enumerate() {
            let parsed = config::parse(&member.words, &[], None);
            let Ok(Invocation::Run(config, _)) = parsed else {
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
