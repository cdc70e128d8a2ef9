//! Runs the manual's commands with `sh` in a temporary directory, and compares their output with the page.
//!
//! The page's ports are replaced by free ones. In shown output, `...` matches any text. An id of 16 hexadecimal digits,
//! or a number after `pid`, matches any word, and that word replaces it in later commands.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::symlink;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use kontiki_harness::server::free_local_cluster_ports;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Ports of three local members, as the manual shows them: client and peer port of each.
const SHOWN_PORTS: [u16; 6] = [2379, 2380, 12379, 12380, 22379, 22380];
/// Wait for a line of output after which a command counts as hung.
const LINE_WAIT_MAX: Duration = Duration::from_secs(120);

pub(super) struct Terminal {
    /// Commands that are still running, oldest first.
    running: Vec<Child>,
    /// Real ports, ids and pids, by the word that the page shows for them.
    real: BTreeMap<String, String>,
    /// Stands for the checkout.
    home: TempDir,
}

impl Terminal {
    pub(super) fn new() -> Terminal {
        let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let release = home.path().join("target/release");
        fs::create_dir_all(&release).expect("created");
        symlink(env!("CARGO_BIN_EXE_kontiki"), release.join("kontiki")).expect("linked");
        let ports = SHOWN_PORTS
            .into_iter()
            .zip(free_local_cluster_ports().expect("free ports"));
        let real = ports.map(|(shown, real)| (shown.to_string(), real.to_string()));
        let terminal = Terminal {
            running: Vec::new(),
            real: real.collect(),
            home,
        };
        let variables = terminal.translate("export ETCDCTL_ENDPOINTS=127.0.0.1:2379\n");
        fs::write(terminal.home.path().join("variables"), variables).expect("written");
        terminal
    }

    /// Runs a command to its end. It must print exactly `shown`, and succeed unless that is an error.
    pub(super) fn run(&mut self, command: &str, shown: &[String]) {
        if command.starts_with("kill ") {
            let pid = command.rsplit(' ').next().expect("a word");
            assert!(self.real.contains_key(pid), "{command}: unknown pid");
        }
        let script = format!("{command}\nstatus=$?\nexport -p >variables\nexit $status");
        let result = self.shell(&script).output().expect("sh runs");
        let printed = String::from_utf8_lossy(&result.stdout);
        let shown = shown.join("\n");
        assert!(
            self.matches(&shown, printed.trim_end()),
            "$ {command}\nthe page shows:\n{shown}\nbut it printed:\n{printed}"
        );
        let fails = shown.starts_with("Error:");
        assert_eq!(result.status.success(), !fails, "$ {command}");
    }

    /// Starts a command, and waits until it has printed the `shown` lines in their order. It may print others too.
    pub(super) fn start(&mut self, command: &str, shown: &[String]) {
        let command = command.replace("cargo run --release", "target/release/kontiki");
        // Without these flags, the program would listen on its default ports.
        let ports = match command.split_whitespace().nth(1) {
            Some("ctl") => "",
            Some("local-cluster") => "--port 2379",
            _ => {
                "--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
                 --listen-peer-urls http://127.0.0.1:2380"
            }
        };
        let mut shell = self.shell(&format!("exec {command} {ports}"));
        let mut child = shell.stdout(Stdio::piped()).spawn().expect("sh runs");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        self.running.push(child);
        let (sender, lines) = mpsc::channel();
        // Reads to the end, so that the command never blocks on its pipe.
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let _ = sender.send(line);
            }
        });
        let mut printed = String::new();
        for expected in shown {
            loop {
                let Ok(line) = lines.recv_timeout(LINE_WAIT_MAX) else {
                    panic!("$ {command}\nthe page shows:\n{expected}\nbut it printed:\n{printed}");
                };
                printed = format!("{printed}{line}\n");
                if self.matches(expected, &line) {
                    break;
                }
            }
        }
    }

    /// Stops the newest running command.
    pub(super) fn interrupt(&mut self) {
        let mut child = self.running.pop().expect("a command runs at ^C");
        // Not SIGINT, which the command ignores if the tests run in the background of a shell.
        let _ = kill_process(Pid::from_child(&child), Signal::TERM);
        let _ = child.wait();
    }

    /// Prepares a shell that has the variables which earlier commands have exported.
    fn shell(&self, script: &str) -> Command {
        let script = format!("exec 2>&1\n. ./variables\n{}", self.translate(script));
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &script])
            .current_dir(self.home.path())
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .stdin(Stdio::null());
        shell
    }

    fn translate(&self, text: &str) -> String {
        let real = |word| self.real.get(word).map_or(word, String::as_str);
        words(text).into_iter().map(real).collect()
    }

    fn matches(&mut self, shown: &str, printed: &str) -> bool {
        match_words(&words(shown), &words(printed), &mut self.real)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        while !self.running.is_empty() {
            self.interrupt();
        }
    }
}

/// Splits a text into runs of letters and digits, and single other characters.
fn words(mut text: &str) -> Vec<&str> {
    let mut words = Vec::new();
    while let Some(first) = text.chars().next() {
        let end = text.find(|c: char| !c.is_alphanumeric());
        let (word, rest) = text.split_at(end.unwrap_or(text.len()).max(first.len_utf8()));
        words.push(word);
        text = rest;
    }
    words
}

/// Compares shown with printed words. On a match, adds the printed ids and pids to `real`.
fn match_words(shown: &[&str], printed: &[&str], real: &mut BTreeMap<String, String>) -> bool {
    let is_id = |word: &str| word.len() == 16 && word.chars().all(|c| c.is_ascii_hexdigit());
    let (variable, value, shown, printed) = match (shown, printed) {
        ([".", ".", ".", shown @ ..], _) => {
            // A line of its own may stand for no line at all.
            let shown = shown.strip_prefix(&["\n"]).unwrap_or(shown);
            return (0..=printed.len()).any(|skip| match_words(shown, &printed[skip..], real));
        }
        (["pid", " ", pid, shown @ ..], ["pid", " ", value, printed @ ..]) => {
            (pid, value, shown, printed)
        }
        ([id, shown @ ..], [value, printed @ ..]) if is_id(id) && !real.contains_key(*id) => {
            (id, value, shown, printed)
        }
        ([word, shown @ ..], [value, printed @ ..]) => {
            let expected = real.get(*word).map_or(*word, String::as_str);
            return expected == *value && match_words(shown, printed, real);
        }
        _ => return shown.is_empty() && printed.is_empty(),
    };
    let matches = match_words(shown, printed, real);
    if matches {
        real.insert((*variable).to_owned(), (*value).to_owned());
    }
    matches
}

/// Goal: the comparison rejects other output, and carries a printed pid into later commands.
#[test]
fn comparison() {
    let mut terminal = Terminal::new();
    assert!(terminal.matches("a ... c", "a b b c"));
    assert!(terminal.matches("...\nOK", "OK"));
    assert!(!terminal.matches("a ... c", "a b d"));
    assert!(!terminal.matches("OK", "OK\nmore"));
    assert!(!terminal.matches("OK", ""));
    assert!(!terminal.matches("port 2379", "port 2379"));
    assert!(terminal.matches("m1 (pid 77)", "m1 (pid 5)"));
    assert_eq!(terminal.translate("kill 77 770"), "kill 5 770");
}
