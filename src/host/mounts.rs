//! The table of mounts, `/proc/self/mountinfo`.

use std::io;
use std::path::PathBuf;

pub const FILE: &str = "/proc/self/mountinfo";

pub struct Mount<'a> {
    /// Major and minor number, such as `259:1`.
    pub device: &'a str,
    /// Directory of the file system that appears at `point`.
    pub root: PathBuf,
    pub point: PathBuf,
    /// Type of the file system.
    pub kind: &'a str,
    /// Options of the mount, and then those of its file system.
    pub options: Vec<&'a str>,
}

/// Reads the table of this process.
pub fn read() -> io::Result<String> {
    // The path of any mount may have bytes that are not UTF-8.
    Ok(String::from_utf8_lossy(&std::fs::read(FILE)?).into_owned())
}

/// Returns the mounts of a table. Of several at one point, the last is visible.
pub fn parse(table: &str) -> impl DoubleEndedIterator<Item = Mount<'_>> {
    table.lines().filter_map(|line| {
        let words = Vec::from_iter(line.split(' '));
        let [_, _, device, root, point, options, .., "-", kind, _, more] = words[..] else {
            return None;
        };
        let path = |text: &str| text.replace("\\040", " ").into();
        let more = more.split(',').filter(|option| *option != "rw");
        Some(Mount {
            device,
            root: path(root),
            point: path(point),
            kind,
            options: options.split(',').chain(more).collect(),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: lines are read with and without optional fields and a source, and other lines are skipped.
    #[test]
    fn mount_table() {
        let table = "22 1 254:0 / / rw - ext4 /dev/root rw,discard\nnonsense\n\n\
                     30 22 0:25 /a\\040b /my\\040data ro,nosuid shared:3 master:1 - tmpfs  rw\n";
        let text = |it: Mount<'_>| {
            let options = it.options.join(",");
            format!(
                "{} {:?} {:?} {} {options}",
                it.device, it.root, it.point, it.kind
            )
        };
        let expected = [
            r#"254:0 "/" "/" ext4 rw,discard"#,
            r#"0:25 "/a b" "/my data" tmpfs ro,nosuid"#,
        ];
        assert_eq!(Vec::from_iter(parse(table).map(text)), expected);
    }
}
