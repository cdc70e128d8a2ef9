//! The configuration file: etcd's keys in YAML, of which JSON is a part.
//!
//! Follows etcd, which turns YAML into Go's JSON: names in any letter case, the last of two equal keys counts, keys
//! without a value are absent.

use std::collections::BTreeMap;

use super::document::{self, Content, Node};
use super::error::ConfigError;
use super::flags::{self, FILE_SECTIONS, Flag};
use super::given::{FileLine, Given, Place};
use super::report::Report;
use super::sources::{EMPTY, Setting};
use super::value::{Kind, Value, ValueError};
use super::{ConfigFile, Notice};

/// Reads the options of `file`; mistakes and unknown keys go to `report`.
pub(super) fn parse(file: &ConfigFile<'_>, report: &mut Report) -> Vec<(&'static Flag, Setting)> {
    let malformed = |reason: String| ConfigError::FileMalformed {
        path: file.path.to_owned(),
        reason,
    };
    let content = match document::parse(file.bytes) {
        Ok(node) => node.content,
        Err(reason) => {
            report.errors.push(malformed(reason));
            return Vec::new();
        }
    };
    let mut reader = Reader {
        path: file.path,
        report,
        given: Vec::new(),
    };
    match content {
        Content::Map(entries) => reader.read_options(entries),
        Content::Null => {}
        Content::Scalar(_) | Content::List(_) => {
            let reason = "it is not a list of lines such as \"name: value\"".to_owned();
            reader.report.errors.push(malformed(reason));
        }
    }
    if reader.given.is_empty() && reader.report.errors.is_empty() {
        let reason = "it sets no option of a member, which would start on the default data directory. Restore the \
                      file, or start without it";
        reader.report.errors.push(malformed(reason.to_owned()));
    }
    reader.given
}

struct Reader<'a> {
    path: &'a str,
    report: &'a mut Report,
    given: Vec<(&'static Flag, Setting)>,
}

impl Reader<'_> {
    fn read_options(&mut self, entries: Vec<(String, Node)>) {
        for (key, node) in self.without_repeats(entries, "") {
            let mut sections = FILE_SECTIONS.iter();
            let section = sections.find(|(name, _)| name.eq_ignore_ascii_case(&key));
            match (section, node.content) {
                (Some((name, keys)), Content::Map(map)) => self.read_section(name, keys, map),
                (Some(_), Content::Null) => {}
                (Some(_), _) => {
                    let given = self.given(&key, node.line, String::new());
                    let reason = ValueError::NotSection;
                    self.report
                        .errors
                        .push(ConfigError::InvalidValue { given, reason });
                }
                (None, content) => {
                    let flag = flags::find(&key.to_ascii_lowercase());
                    self.take(flag.filter(|flag| in_files(flag)), &key, node.line, content);
                }
            }
        }
    }

    fn read_section(&mut self, section: &str, keys: &[(&str, &str)], entries: Vec<(String, Node)>) {
        for (inner, node) in self.without_repeats(entries, &format!("{section}.")) {
            let row = keys
                .iter()
                .find(|(key, _)| key.eq_ignore_ascii_case(&inner));
            let flag = row.and_then(|(_, flag)| flags::find(flag));
            let key = format!("{section}.{inner}");
            self.take(flag, &key, node.line, node.content);
        }
    }

    /// The last entry for each key. Sorted as in Go's JSON: of one name in two letter cases the lower one counts.
    fn without_repeats(
        &mut self,
        entries: Vec<(String, Node)>,
        section: &str,
    ) -> BTreeMap<String, Node> {
        let mut last = BTreeMap::new();
        for (key, node) in entries {
            let line = node.line;
            let earlier: Option<Node> = last.insert(key.clone(), node);
            if let Some(earlier) = earlier {
                let lines = format!("{} and {line}", earlier.line);
                self.report.notices.push(Notice::warning(
                    "the configuration file sets an option twice; the last value applies",
                    &[("option", &format!("{section}{key}")), ("lines", &lines)],
                ));
            }
        }
        last
    }

    fn take(&mut self, flag: Option<&'static Flag>, key: &str, line: u64, content: Content) {
        let Some(flag) = flag else {
            self.report.notices.push(Notice::warning(
                "the configuration file sets an unknown option",
                &[("option", key), ("line", &line.to_string())],
            ));
            return self.check_unknown(key, line, &content);
        };
        let text = match text_of(flag.kind, content) {
            // As in etcd, where an empty token is a token.
            Ok(Some(text)) if !text.is_empty() || flag.name == "initial-cluster-token" => text,
            // Any other empty value means the default, but this one would leave the cluster open.
            Ok(_) if flag.name.ends_with("root-password-file") => {
                let place = self.given(key, line, String::new()).place;
                return self.report.ignore(flag, place, EMPTY);
            }
            Ok(_) => return,
            Err(reason) => {
                let given = self.given(key, line, "...".to_owned());
                self.report
                    .errors
                    .push(ConfigError::InvalidValue { given, reason });
                return;
            }
        };
        let value = Value::parse_yaml(flag.kind, &text);
        let given = self.given(key, line, flag.shown(&text));
        match value {
            Ok(value) => self.given.push((flag, Setting { value, given })),
            Err(reason) => self
                .report
                .errors
                .push(ConfigError::InvalidValue { given, reason }),
        }
    }

    /// Reports Kontiki's own options that are misspelt, or stand in a section.
    fn check_unknown(&mut self, key: &str, line: u64, content: &Content) {
        let in_section = key.rsplit('.').next().and_then(flags::find_meant);
        if let Some(meant) = flags::find_meant(key).or(in_section) {
            let reason = format!("it is unknown: write {} at the top level", meant.name);
            let place = self.given(key, line, String::new()).place;
            self.report.ignore(meant, place, reason);
        }
        if let Content::Map(entries) = content {
            for (inner, node) in entries {
                self.check_unknown(inner, node.line, &node.content);
            }
        }
    }

    fn given(&self, key: &str, line: u64, text: String) -> Given {
        let key = key.to_owned();
        let line = FileLine {
            path: self.path.to_owned(),
            number: line,
        };
        let place = Place::FileKey { key, line };
        Given { place, text }
    }
}

/// Whether a flag can be set in a file at all.
fn in_files(flag: &Flag) -> bool {
    !matches!(flag.name, "config-file" | "version" | "help")
}

/// The text for an option of `kind`; `None` when there is none.
fn text_of(kind: Kind, content: Content) -> Result<Option<String>, ValueError> {
    match content {
        Content::Null => Ok(None),
        Content::Scalar(text) => Ok(Some(text)),
        // `log-outputs: [stderr, a.log]`; other lists are comma strings in etcd, and mean the same.
        Content::List(items) if kind == Kind::Text => {
            let text = |item: Node| match item.content {
                Content::Scalar(text) => Ok(text),
                _ => Err(ValueError::NotScalar),
            };
            let texts: Result<Vec<String>, ValueError> = items.into_iter().map(text).collect();
            Ok(Some(texts?.join(",")))
        }
        Content::List(_) | Content::Map(_) => Err(ValueError::NotScalar),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> (Vec<String>, Report) {
        let mut report = Report::default();
        let given = parse(&ConfigFile { path: "f", bytes }, &mut report);
        let given = given
            .iter()
            .map(|(flag, setting)| format!("{}={}", flag.name, setting.given.text))
            .collect();
        (given, report)
    }

    /// `text` sets `expected`, as `name=value`, without a mistake or a remark.
    #[track_caller]
    fn check(text: &str, expected: &[&str]) {
        let (given, report) = read(text.as_bytes());
        assert_eq!(given, expected, "{text}");
        assert!(report.errors.is_empty(), "{text}: {:?}", report.errors);
        assert!(report.notices.is_empty(), "{text}: {:?}", report.notices);
    }

    #[track_caller]
    fn check_refused(text: &str, message: &str) {
        let (_, report) = read(text.as_bytes());
        let errors: Vec<String> = report.errors.iter().map(ToString::to_string).collect();
        assert!(
            matches!(errors.as_slice(), [error] if error.contains(message)),
            "{text}: {errors:?}"
        );
    }

    /// Goal: YAML and JSON, sections, lists, nanoseconds and empty values mean what they mean in etcd.
    #[test]
    fn accepted() {
        check(
            "name: a\nheartbeat-interval: 50\n",
            &["heartbeat-interval=50", "name=a"],
        );
        check(
            r#"{"name": "a", "pre-vote": false}"#,
            &["name=a", "pre-vote=false"],
        );
        check(
            "grpc-keepalive-min-time: 5000000000",
            &["grpc-keepalive-min-time=5000000000"],
        );
        check(
            "grpc-keepalive-min-time: 5s",
            &["grpc-keepalive-min-time=5s"],
        );
        check(
            "log-outputs: [stderr, a.log]",
            &["log-outputs=stderr,a.log"],
        );
        check(
            "socket-options: {reuse-port: on}",
            &["socket-reuse-port=on"],
        );
        check(
            "peer-transport-security:\n  cert-file: c\n",
            &["peer-cert-file=c"],
        );
        check(
            "wal-dir:\nname: null\ndata-dir: ''\nsocket-options:\ncors: a",
            &["cors=a"],
        );
        check("initial-cluster-token: ''", &["initial-cluster-token="]);
    }

    /// Goal: a name of digits was read as a number, so that member `0100` called itself 100.
    #[test]
    fn a_name_of_digits_stays_as_typed() {
        check("name: 0100", &["name=0100"]);
        check("name: 1e2 # ours", &["name=1e2"]);
        check("name: yes\n", &["name=yes"]);
        check("name: &n 007\nwal-dir: *n\n", &["name=007", "wal-dir=007"]);
    }

    /// Goal: names in another letter case were ignored, though etcd knows them.
    #[test]
    fn names_in_any_letter_case_are_known() {
        check(
            "Name: a\nSocket-Options: {Reuse-Port: true}",
            &["name=a", "socket-reuse-port=true"],
        );
        // Go's JSON has the lower case last.
        let (given, _) = read(b"name: a\nNAME: b\n");
        assert_eq!(given.last().map(String::as_str), Some("name=a"));
    }

    /// Goal: a key that came twice stopped the start; etcd takes the last one.
    #[test]
    fn the_last_of_two_equal_keys_counts() {
        let (given, report) = read(b"name: a\nname: b\n");
        assert_eq!(given, ["name=b"]);
        let fields = [
            ("option", "name".to_owned()),
            ("lines", "1 and 2".to_owned()),
        ];
        assert_eq!(report.notices[0].fields, fields);
    }

    /// Goal: an empty file, or that of another program, starts no member with the default directory and without TLS.
    #[test]
    fn an_empty_file_is_rejected() {
        for text in ["", "# only a remark\n", "{}", "name:", "kind: Pod"] {
            check_refused(text, "it sets no option");
        }
    }

    /// Goal: a key that does not exist is told with its line.
    #[test]
    fn unknown_keys_are_told() {
        let (given, report) = read(b"nmae: a\nsocket-options: {x: 1}\nversion: true\ncors: a");
        assert!(given == ["cors=a"] && report.errors.is_empty());
        let told: Vec<_> = report.notices.iter().map(|notice| &notice.fields).collect();
        let expected = [("nmae", "1"), ("socket-options.x", "2"), ("version", "3")];
        let field =
            |(key, line): (&str, &str)| vec![("option", key.to_owned()), ("line", line.to_owned())];
        assert_eq!(told, expected.map(field).iter().collect::<Vec<_>>());
    }

    /// Goal: editors of other systems save the same file in other bytes; it is read the same, or refused with the way
    /// out, and never misread.
    #[test]
    fn files_of_other_editors() {
        let text = "name: größe\r\nheartbeat-interval: 7\r\n";
        let expected = ["heartbeat-interval=7", "name=größe"];
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
        ] {
            assert_eq!(read(&bytes).0, expected, "{bytes:?}");
        }
        for (bytes, message) in [
            (little, "line 1 is not UTF-8: save the file as UTF-8"),
            (
                b"name: a\ndata-dir: gr\xf6\xdfe".to_vec(),
                "line 2 is not UTF-8: save",
            ),
            (b"\xff\xfen".to_vec(), "line 1 is not UTF-8"),
        ] {
            let (given, report) = read(&bytes);
            assert!(given.is_empty(), "{given:?}");
            let error = report.errors[0].to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    /// Goal: a file with a mistake is refused and never half-read.
    #[test]
    fn refused() {
        let malformed = "cannot parse the configuration file f: ";
        for text in ["- a", "name", "name: [", "{\"name\": "] {
            check_refused(text, malformed);
        }
        check_refused(
            "name: {a: b}",
            "invalid value \"...\" for name (f, line 1): not a single value",
        );
        check_refused(
            "\nheartbeat-interval: fast",
            "\"fast\" for heartbeat-interval (f, line 2): not a whole number",
        );
        check_refused("heartbeat-interval: -1", "\"-1\"");
        check_refused("pre-vote: [true]", "not a single value");
        check_refused("client-transport-security: a", "not a section");
    }

    /// Goal: a file that is built to exhaust memory or stack is refused, quickly.
    #[test]
    fn hostile() {
        let deep = "[".repeat(100_000);
        let deep_map = (0..2_000)
            .map(|depth| format!("{}a:\n", " ".repeat(depth)))
            .collect::<String>();
        let mut bomb = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
        for level in 1..10 {
            let alias = format!("*a{}", level - 1);
            let aliases = vec![alias; 10].join(", ");
            bomb.push_str(&format!("a{level}: &a{level} [{aliases}]\n"));
        }
        for text in [deep, deep_map, bomb] {
            let (_, report) = read(text.as_bytes());
            let start = &text[..40];
            assert!(
                matches!(
                    report.errors.as_slice(),
                    [ConfigError::FileMalformed { .. }]
                ),
                "{start}"
            );
        }
    }
}
