//! Checks what the Markdown files refer to: links, paths of the repository, and messages of the program.

use std::fs;
use std::path::{Path, PathBuf};

use super::{read, root};

/// Directories of the repository. A word that begins with one of them and a slash is a path.
const DIRECTORIES: [&str; 8] = [
    ".ci",
    "bench-results",
    "benches",
    "docs",
    "proto",
    "src",
    "tests",
    "tools",
];

/// Goal: every relative link leads to a file, and to a heading of it if it names one.
#[test]
fn links_exist() {
    let mut broken = Vec::new();
    let mut link_count = 0;
    for page in pages() {
        for after in read(&page).split("](").skip(1) {
            let link = after.split(')').next().expect("one part at least");
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                _ => page.parent().expect("a directory").join(file),
            };
            if !target.exists() || !(anchor.is_empty() || has_heading(&target, anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
            link_count += 1;
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
    assert!(link_count > 100, "only {link_count} links were found");
}

/// Goal: every path of the repository that a page names exists.
#[test]
fn paths_exist() {
    let mut missing = Vec::new();
    let mut path_count = 0;
    for page in pages() {
        let text = read(&page);
        // A kept benchmark shows its command with the paths of its commit.
        let lines = text.lines().filter(|line| !line.starts_with("| command |"));
        for path in lines.flat_map(named_paths) {
            if !root().join(path).exists() {
                missing.push(format!("{}: {path}", page.display()));
            }
            path_count += 1;
        }
    }
    assert!(missing.is_empty(), "missing paths: {missing:#?}");
    assert!(path_count > 100, "only {path_count} paths were found");
}

/// Goal: the program has every message that the troubleshooting page quotes in the first column of a table.
#[test]
fn quoted_messages_exist() {
    let files = files_below(&root().join("src"), "rs");
    let sources: String = files.iter().map(|file| product_code(file)).collect();
    let page = read(&root().join("docs/operating/troubleshooting.md"));
    let cells = page
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split('|').next());
    let messages: Vec<_> = cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .collect();
    let missing: Vec<_> = messages
        .iter()
        .filter(|message| !sources.contains(**message))
        .collect();
    assert!(missing.is_empty(), "not in the sources: {missing:#?}");
    assert!(messages.len() > 20, "only {messages:?} were found");
}

fn pages() -> Vec<PathBuf> {
    let top = ["README", "ARCHITECTURE", "CHANGELOG", "CONTRIBUTING"];
    let top = top.map(|name| root().join(name).with_extension("md"));
    let below = DIRECTORIES.map(|directory| files_below(&root().join(directory), "md"));
    top.into_iter().chain(below.concat()).collect()
}

/// Lists the files with an extension, except those in build directories.
fn files_below(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() && !path.ends_with("target") {
            files.extend(files_below(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            files.push(path);
        }
    }
    files
}

/// Whether a heading of the page has this anchor, by GitHub's rules.
fn has_heading(page: &Path, anchor: &str) -> bool {
    let anchor_of = |heading: &str| {
        let text = heading.trim_start_matches('#').trim().to_lowercase();
        let is_dropped = |c: char| !c.is_alphanumeric() && !" -_".contains(c);
        text.replace(is_dropped, "").replace(' ', "-")
    };
    let text = read(page);
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| anchor_of(heading) == anchor)
}

/// Returns the paths in a line, without patterns such as `tests/*.rs` and placeholders such as `bench-results/TOPIC`.
fn named_paths(line: &str) -> impl Iterator<Item = &str> {
    let is_placeholder = |path: &str| {
        let last = path.rsplit(['/', '-']).next().expect("one part at least");
        path.contains('*') || (!last.is_empty() && last.chars().all(|c| c.is_ascii_uppercase()))
    };
    line.split(|c: char| !c.is_alphanumeric() && !"/._-*".contains(c))
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| {
            word.split_once('/')
                .is_some_and(|(first, _)| DIRECTORIES.contains(&first))
        })
        .filter(move |path| !is_placeholder(path))
}

/// Returns a source file without tests and comment lines, and with continued string literals joined.
fn product_code(file: &Path) -> String {
    let relative = file.strip_prefix(root()).expect("in the repository");
    if relative
        .with_extension("")
        .iter()
        .any(|part| part == "tests")
    {
        return String::new();
    }
    let text = read(file);
    let code = text.split("\nmod tests {").next().expect("one part");
    code.lines()
        .map(str::trim_start)
        .filter(|line| !line.starts_with("//"))
        .map(|line| match line.strip_suffix('\\') {
            Some(continued) => continued.to_owned(),
            None => format!("{line}\n"),
        })
        .collect()
}
