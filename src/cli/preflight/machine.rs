//! Access to `/proc` and `/sys` below a root directory. All paths are absolute, as an operator types them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use kontiki_runtime::io::topology;

pub(super) struct Machine {
    root: PathBuf,
}

impl Machine {
    pub(super) fn at(root: &Path) -> Machine {
        Machine { root: root.into() }
    }

    /// Returns the trimmed text of a file, if it is readable.
    pub(super) fn read(&self, path: &str) -> Option<String> {
        let bytes = fs::read(self.locate(path)).ok()?;
        Some(String::from_utf8_lossy(&bytes).trim().to_owned())
    }

    /// Returns the value of a setting. In a list such as `always [madvise] never`, that is the marked word.
    pub(super) fn setting(&self, path: &str) -> Option<String> {
        let text = self.read(path)?;
        Some(text.split(['[', ']']).nth(1).unwrap_or(&text).to_owned())
    }

    /// Changes a setting. Never creates a file.
    pub(super) fn write(&self, path: &str, value: &str) -> io::Result<()> {
        let mut file = File::options()
            .write(true)
            .truncate(true)
            .open(self.locate(path))?;
        file.write_all(value.as_bytes())
    }

    /// Returns the sorted paths of the entries of `directory` whose names begin with `prefix`.
    pub(super) fn list(&self, directory: &str, prefix: &str) -> Vec<String> {
        let entries = fs::read_dir(self.locate(directory)).into_iter().flatten();
        let mut paths: Vec<String> = entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| name.starts_with(prefix))
            .map(|name| format!("{directory}/{name}"))
            .collect();
        paths.sort();
        paths
    }

    /// Follows symbolic links, and returns the last name of the path.
    pub(super) fn real_name(&self, path: &str) -> Option<String> {
        let real = self.locate(path).canonicalize().ok()?;
        Some(real.file_name()?.to_str()?.to_owned())
    }

    /// Returns the number of physical cores of each NUMA node that has any.
    pub(super) fn node_sizes(&self) -> Vec<usize> {
        let numbers: Vec<usize> = topology::nodes(&self.root).into_keys().collect();
        let cpus = topology::read(&self.root, &numbers);
        topology::cores_by_node(&cpus).into_values().collect()
    }

    fn locate(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }
}
