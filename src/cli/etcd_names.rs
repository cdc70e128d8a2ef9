//! The program under the names `etcd`, `etcdctl` and `etcdutl`, so that manifests, probes and runbooks work unchanged.
//!
//! The commands are Kontiki's own. Only their names, the default data directory and the version's first line follow etcd.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use kontiki_datadir::identity;
use kontiki_node::config::Config;

/// Name under which the program was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Kontiki,
    Etcd,
    Etcdctl,
    Etcdutl,
}

impl Program {
    /// Returns the program that the first word of a command line names.
    pub(crate) fn of(path: &OsStr) -> Program {
        match Path::new(path).file_name().and_then(OsStr::to_str) {
            Some("etcd") => Program::Etcd,
            Some("etcdctl") => Program::Etcdctl,
            Some("etcdutl") => Program::Etcdutl,
            _ => Program::Kontiki,
        }
    }

    /// Returns the name of this process.
    pub(crate) fn current() -> Program {
        Program::of(&std::env::args_os().next().unwrap_or_default())
    }

    /// Returns the data directory of the member `name` without `--data-dir`.
    pub(crate) fn default_data_dir(self, name: &str) -> PathBuf {
        match self {
            Program::Kontiki => format!("{name}.kontiki").into(),
            _ => format!("{name}.etcd").into(),
        }
    }
}

/// Gives a member without `--data-dir` the default of etcd.
pub(crate) fn use_default_of_etcd(config: &mut Config) {
    let [own, etcds] =
        [Program::Kontiki, Program::Etcd].map(|program| program.default_data_dir(&config.name));
    // Older versions used their own default under every name.
    let has_older_data = identity::exists(&own) && !identity::exists(&etcds);
    if !config.has_default_data_dir || has_older_data {
        return;
    }
    for tls in config.client_tls.iter_mut().chain(&mut config.peer_tls) {
        // The files of `--auto-tls`.
        for file in [&mut tls.cert_file, &mut tls.key_file] {
            if let Ok(inside) = file.strip_prefix(&own) {
                *file = etcds.join(inside);
            }
        }
    }
    config.data_dir = etcds;
}

/// Moves etcd's line to the top of the text of `--version`, where scripts look for it.
pub(crate) fn with_etcd_version_first(text: &str) -> String {
    let mut lines: Vec<_> = text.split_inclusive('\n').collect();
    lines.sort_by_key(|line| !line.starts_with("etcd Version:"));
    lines.concat()
}
