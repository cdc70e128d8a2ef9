//! The difference between two values: text by lines, JSON after indenting, and other bytes as changed ranges.

use std::time::Duration;

use serde::de::IgnoredAny;
use similar::{Algorithm, TextDiff};

use super::text::{escaped, visible};

/// Search for a short difference. A longer one is returned after this time.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(1);
/// Equal bytes on each side of a changed range.
const CONTEXT_BYTES: usize = 8;
/// Printed bytes of a range, and printed ranges of a value.
const RANGE_BYTES_MAX: usize = 1 << 10;
const RANGES_MAX: usize = 100;
/// Levels of JSON that are indented.
const DEPTH_MAX: usize = 40;

/// Returns the lines of a unified difference, without control characters. A missing value counts as empty.
pub(super) fn diff(old: &[u8], new: &[u8]) -> Vec<String> {
    let Some((old, new)) = as_text(old).zip(as_text(new)) else {
        return diff_bytes(old, new);
    };
    match indented(old).zip(indented(new)) {
        Some((old, new)) if old != new => diff_lines(&old, &new),
        _ => diff_lines(old, new),
    }
}

fn as_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|_| !value.contains(&0))
}

fn diff_lines(old: &str, new: &str) -> Vec<String> {
    // A last line break then shows as an empty line.
    let ended = |text: &str| format!("{text}{}", if text.is_empty() { "" } else { "\n" });
    let (old, new) = (ended(old), ended(new));
    let [old, new] = [&old, &new].map(|text| Vec::from_iter(text.split_terminator('\n')));
    let mut settings = TextDiff::configure();
    let diff = settings.timeout(SEARCH_TIME_MAX).diff_slices(&old, &new);
    let mut lines = Vec::new();
    for hunk in diff.unified_diff().iter_hunks() {
        lines.push(hunk.header().to_string());
        let changes = hunk.iter_changes();
        lines.extend(changes.map(|line| format!("{}{}", line.tag(), visible(line.value()))));
    }
    lines
}

fn diff_bytes(old: &[u8], new: &[u8]) -> Vec<String> {
    #[expect(clippy::disallowed_methods, reason = "the library takes this type")]
    let deadline = std::time::Instant::now() + SEARCH_TIME_MAX;
    let steps = similar::capture_diff_slices_deadline(Algorithm::Myers, old, new, Some(deadline));
    let groups = similar::group_diff_ops(steps, CONTEXT_BYTES);
    let mut lines = Vec::new();
    for group in groups.iter().take(RANGES_MAX) {
        let (first, last) = (group[0], group[group.len() - 1]);
        let before = first.old_range().start..last.old_range().end;
        let after = first.new_range().start..last.new_range().end;
        lines.push(format!(
            "@@ bytes -{},{} +{},{} @@",
            before.start,
            before.len(),
            after.start,
            after.len()
        ));
        for (sign, bytes) in [('-', &old[before]), ('+', &new[after])] {
            match bytes.split_at_checked(RANGE_BYTES_MAX) {
                Some((shown, rest @ [_, ..])) => {
                    lines.push(format!(
                        "{sign}{} ({} more bytes)",
                        escaped(shown),
                        rest.len()
                    ));
                }
                _ if bytes.is_empty() => {}
                _ => lines.push(format!("{sign}{}", escaped(bytes))),
            }
        }
    }
    if groups.len() > RANGES_MAX {
        lines.push(format!("({} more ranges)", groups.len() - RANGES_MAX));
    }
    lines
}

/// Indents a JSON text, or an empty one. Changes only blanks: a parser would round numbers and drop repeated fields.
fn indented(text: &str) -> Option<String> {
    if !text.is_empty() {
        serde_json::from_str::<IgnoredAny>(text).ok()?;
    }
    let mut out = String::new();
    let (mut depth, mut previous) = (0_usize, ' ');
    let mut letters = text.chars();
    while let Some(letter) = letters.find(|letter| !letter.is_ascii_whitespace()) {
        let (has_opened, closes) = (matches!(previous, '{' | '['), matches!(letter, '}' | ']'));
        depth = depth + usize::from(has_opened) - usize::from(closes);
        if has_opened != closes || previous == ',' {
            out.push('\n');
            out += &"  ".repeat(depth.min(DEPTH_MAX));
        } else if previous == ':' {
            out.push(' ');
        }
        out.push(letter);
        previous = letter;
        let mut is_in_text = letter == '"';
        while is_in_text {
            let inside = letters.next()?;
            out.push(inside);
            match inside {
                '\\' => out.extend(letters.next()),
                '"' => is_in_text = false,
                _ => {}
            }
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(old: impl AsRef<[u8]>, new: impl AsRef<[u8]>, expected: &str) {
        assert_eq!(diff(old.as_ref(), new.as_ref()).join("|"), expected);
    }

    /// Goal: each kind of value has its form, and no difference is hidden.
    #[test]
    fn shows_each_kind() {
        check("a", "a", "");
        check("", "a", "@@ -0,0 +1 @@|+a");
        check("a\nb", "a\nc", "@@ -1,2 +1,2 @@| a|-b|+c");
        check("a", "a\n", "@@ -1 +1,2 @@| a|+");
        check(
            "a\r",
            "\x1b[2J\u{9b}\u{202e}é",
            r"@@ -1 +1 @@|-a\r|+\x1b[2J\u{9b}\u{202e}é",
        );
        check("{ }", "{}", "@@ -1 +1 @@|-{ }|+{}");
        check(
            r#"{"z":[],"a":{"s":"\", {","n":10000000000000000000001}}"#,
            r#"{"z":[],"a":{"s":"\", {","n":10000000000000000000002}}"#,
            r#"@@ -2,6 +2,6 @@|   "z": [],|   "a": {|     "s": "\", {",|-    "n": 10000000000000000000001|+    "n": 10000000000000000000002|   }| }"#,
        );
        check(
            b"k8s\0 0123456789 a\xff",
            b"k8s\0 0123456789 b\xff",
            r"@@ bytes -8,10 +8,10 @@|-3456789 a\xff|+3456789 b\xff",
        );
    }

    /// Goal: any two values give a difference exactly if they differ, and it has no control character.
    #[test]
    fn random_values_stay_text() {
        const PARTS: [&[u8]; 14] = [
            b"{", b"}", b"[", b"]", b"\"", b"\\", b",", b"1", b" ", b"\n", b"\r", b"\x1b", b"\xc2",
            b"\x9b",
        ];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5_000 {
            let [old, new] = [(); 2].map(|()| {
                let count = random.usize(..5);
                Vec::from_iter((0..count).map(|_| PARTS[random.usize(..PARTS.len())])).concat()
            });
            let lines = diff(&old, &new);
            assert_eq!(lines.is_empty(), old == new, "{old:?} {new:?}");
            assert!(!lines.concat().contains(char::is_control), "{lines:?}");
        }
    }
}
