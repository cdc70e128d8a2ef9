//! Output and exit codes of the binary for each kind of command line.

use std::fs::{File, Permissions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use kontiki_node::config::flags::{FLAGS, Group, Support};

/// Runs the program in an empty directory. The checkout may hold the data directory of `cargo run`.
fn kontiki(arguments: &[&str]) -> Output {
    let directory = tempfile::tempdir().expect("a directory");
    Command::new(env!("CARGO_BIN_EXE_kontiki"))
        .current_dir(&directory)
        .env_clear()
        .args(arguments)
        .output()
        .expect("the binary starts")
}

/// Checks that `arguments` are refused with `code` and with `message` on standard error.
#[track_caller]
fn check_refused(arguments: &[&str], code: i32, message: &str) {
    let output = kontiki(arguments);
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(output.stdout.is_empty() && text.contains(message), "{text}");
}

/// Returns the standard output of a command that must succeed without a word on standard error.
#[track_caller]
fn printed(arguments: &[&str]) -> String {
    let output = kontiki(arguments);
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{arguments:?}: {output:?}"
    );
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Goal: under each name of the program, descriptions stand below their flags, whatever the terminal's width.
#[test]
fn help_layout() {
    for (name, line) in [
        ("kontiki", "tune -h"),
        ("kontiki", "ctl get -h"),
        ("etcdctl", "get -h"),
        ("etcdutl", "snapshot restore -h"),
    ] {
        let [narrow, wide] = ["40", "400"].map(|columns| {
            let output = Command::new(env!("CARGO_BIN_EXE_kontiki"))
                .arg0(name)
                .args(line.split(' '))
                .env("COLUMNS", columns)
                .output();
            String::from_utf8(output.expect("the binary starts").stdout).expect("UTF-8")
        });
        assert_eq!(narrow, wide, "{name} {line}");
        assert!(wide.contains("--help\n"), "{name} {line}: {wide}");
    }
}

/// Goal: a command keeps its exit code if the reader of its errors has closed the pipe.
#[test]
fn errors_into_a_closed_pipe() {
    for line in [
        "tune --cert=missing",
        "ctl get --cert=missing --timeout=1s key",
        "timeouts set",
        "restore missing",
        "--no-such-flag",
    ] {
        let arguments = Vec::from_iter(line.split(' '));
        let directory = tempfile::tempdir().expect("a directory");
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let status = Command::new(env!("CARGO_BIN_EXE_kontiki"))
            .current_dir(&directory)
            .env_clear()
            .args(&arguments)
            .stderr(writer)
            .status();
        assert_eq!(
            status.expect("the binary starts"),
            kontiki(&arguments).status,
            "{line}"
        );
    }
}

const COMMANDS: &str = "ctl local-cluster gateway preflight deploy explain tune quota read-mode backup history undo restore inspect verify \
                        recover completion manual version help";

/// Goal: the help lists the commands first, then each flag of a member that has an effect.
#[test]
fn help_of_the_program() {
    let help = printed(&["--help"]);
    for same in [&["help"][..], &["-h"], &["-help"], &["--name=a", "--help"]] {
        assert_eq!(printed(same), help, "{same:?}");
    }
    let (commands, flags) = help.split_once("--name").expect("the first flag");
    for command in COMMANDS.split(' ') {
        assert!(commands.contains(&format!("\n  {command} ")), "{command}");
    }
    for flag in working_flags().skip(1) {
        assert!(flags.contains(&format!("  --{flag}")), "{flag}");
    }
}

fn working_flags() -> impl Iterator<Item = &'static str> {
    let flags = FLAGS.iter().filter(|flag| flag.name != "help");
    flags
        .filter(|flag| flag.support == Support::Works && flag.group != Group::Older)
        .map(|flag| flag.name)
}

/// Goal: every command has its own help with an example, in both spellings.
#[test]
fn help_of_each_command() {
    for command in COMMANDS.split(' ') {
        let help = printed(&[command, "--help"]);
        let (_, examples) = help.split_once("\nExample").expect(command);
        assert!(examples.contains(&format!("kontiki {command}")), "{help}");
        if command != "help" {
            assert!(
                help.contains(&format!("Usage: kontiki {command}")),
                "{help}"
            );
            assert_eq!(printed(&["help", command]), help);
        }
    }
    assert!(printed(&["help", "ctl", "put"]).contains("Usage: kontiki ctl put"));
    assert!(printed(&["ctl"]).contains("--endpoints"));
}

/// Goal: every way to request the version prints the line that tools read, and `-v` starts no member.
#[test]
fn version() {
    for word in ["version", "--version", "-version", "-v", "--v", "-V"] {
        assert!(
            printed(&[word]).contains("\netcd Version: 3.7.5\n"),
            "{word}"
        );
    }
}

/// Goal: a mistyped command or flag gets a suggestion, and a client command a pointer to `ctl`.
#[test]
fn suggestions() {
    for (line, code, expected) in [
        ("restor", 2, "'restore'"),
        ("restore f --datadir d", 2, "'--data-dir'"),
        ("local-cluster -member 3", 2, "'--members'"),
        ("--datadir=d", 2, "did you mean --data-dir?"),
        ("verify --wal-dri=d", 2, "did you mean --wal-dir?"),
        ("ctl get a --prefx", 1, "'--prefix'"),
        ("put a b", 2, "`kontiki ctl put"),
        ("member list", 2, "`kontiki ctl member"),
        ("help get", 2, "`kontiki ctl get"),
        ("--endpoints=a:1 get a", 2, "`kontiki ctl get"),
        ("--data-dir=d verify", 2, "comes first: kontiki verify"),
    ] {
        check_refused(&line.split(' ').collect::<Vec<_>>(), code, expected);
    }
}

/// Goal: Go's spellings of flags are accepted, and errors have the exit codes of the released versions.
#[test]
fn spellings_and_exit_codes() {
    let unreadable = "/nonexistent/f: cannot read the snapshot";
    for (line, code, expected) in [
        ("restore -name a -name=b /nonexistent/f", 1, unreadable),
        ("restore --name -x /nonexistent/f", 1, unreadable),
        (
            "restore /nonexistent/f -mark-compacted=false",
            1,
            unreadable,
        ),
        (
            "restore /nonexistent/f --data-dir= --wal-dir=",
            1,
            unreadable,
        ),
        ("restore", 1, "<FILE>"),
        ("restore a b", 2, "'b'"),
        ("restore a --name", 2, "--name"),
        ("restore a --skip-hash-check=x", 1, "--skip-hash-check"),
        ("restore a --bump-revision 5", 1, "needs --mark-compacted"),
        (
            "restore a --mark-compacted=true",
            1,
            "needs --bump-revision",
        ),
        ("restore a --bump-revision x", 1, "out of range"),
        ("restore a --initial-cluster a=http://x:1", 1, "local name"),
        ("restore a --initial-cluster default=http://x:1", 1, "ports"),
        ("restore a --initial-advertise-peer-urls x", 1, "-peer-urls"),
        ("ctl snapshot restore a --bump-revision x", 128, "range"),
        ("backup", 128, "<DIRECTORY>"),
        ("local-cluster -members x", 2, "--members"),
        ("read-mode lease index", 2, "'index'"),
        ("read-mode -endpoints a", 1, "--endpoints: URL address"),
        ("read-mode --cert=c", 1, "needs --key"),
        ("verify -data-dir /nonexistent", 1, "no member data"),
        ("inspect --accept-cut", 2, "--accept-cut"),
        ("recover", 1, "one of two flags"),
        ("recover --salvage", 1, "one of two flags"),
        ("recover --salvage d --accept-cut", 1, "one of two flags"),
        ("recover -data-dir /nonexistent --salvage=d", 1, "no member"),
        ("manual x", 2, "'x'"),
        ("completion csh", 2, "bash, zsh, fish"),
    ] {
        check_refused(&line.split(' ').collect::<Vec<_>>(), code, expected);
    }
}

/// Goal: the manual page and all completions cover the commands and the flags of a member.
#[test]
fn manual_and_completions() {
    assert_eq!(printed(&["completion"]), printed(&["completion", "bash"]));
    let manual = printed(&["manual"]).replace("\\-", "-");
    assert!(manual.contains("\n.SH KONTIKI RESTORE\n") && !manual.contains("(1)"));
    let scripts = ["bash", "zsh", "fish"].map(|shell| printed(&["completion", shell]));
    for text in scripts.iter().chain([&manual]) {
        for word in working_flags().chain(["bump-revision", "make-mirror"]) {
            assert!(text.contains(word), "{word} in {}", &text[..40]);
        }
    }
}

/// Goal: each kind of file that the user may not use is reported with its owner, the current user and a remedy.
#[test]
fn permission_errors() {
    /// Permissions do not apply to root, so root runs the program as this user.
    const OTHER_USER: u32 = 54_321;
    let home = tempfile::tempdir().expect("a directory");
    let create = |name: &str, mode| {
        let path = home.path().join(name);
        std::fs::create_dir_all(&path).expect("created");
        std::fs::set_permissions(&path, Permissions::from_mode(mode)).expect("its mode is set");
    };
    create("", 0o777);
    create("closed", 0o000);
    // The other user may have no access to the directories above the program, and needs none for an open file.
    let program = File::open(env!("CARGO_BIN_EXE_kontiki")).expect("the program");
    let is_root = rustix::process::geteuid().is_root();
    let peer_tls = "--listen-peer-urls=https://127.0.0.1:0 --peer-trusted-ca-file=closed/c \
                    --peer-cert-file=closed/c --peer-key-file=closed/k";
    for line in [
        "--data-dir=closed",
        "--data-dir=closed/data",
        "--wal-dir=closed",
        "--log-outputs=closed/log",
        "--config-file=closed/file",
        "--auth-token=jwt,sign-method=RS256,priv-key=closed/key",
        peer_tls,
        "verify --data-dir=closed",
        "restore closed/snapshot --data-dir=new",
        "restore snapshot --data-dir=closed",
        "ctl --endpoints=127.0.0.1:1 --cacert=closed/ca get a",
        "ctl --endpoints=127.0.0.1:1 snapshot save closed/file",
    ] {
        let mut command = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()));
        if is_root {
            command.uid(OTHER_USER).gid(OTHER_USER);
        }
        command.env_clear().current_dir(&home).args(line.split(' '));
        let output = command.output().expect("it starts");
        let error = String::from_utf8_lossy(&output.stderr);
        let expected = match is_root {
            true => "closed is owned by root with mode 000, and this process runs as 54321: ",
            false => ": grant the access with `chmod u+rwX`",
        };
        assert!(
            !output.status.success() && error.contains(expected),
            "{line}: {error}"
        );
        let changes_owner = is_root && line.ends_with("=closed");
        assert_eq!(error.contains("chown -R 54321"), changes_owner, "{error}");
    }
    create("closed", 0o700);
}

/// Goal: a second save to one path leaves the file of the first alone, which once reported success for a damaged file.
#[test]
fn overlapping_saves() {
    let home = tempfile::tempdir().expect("a directory");
    let part = home.path().join("f.part");
    std::fs::write(&part, "first").expect("written");
    let first = File::open(&part).expect("opened");
    first.lock().expect("locked");
    let mut command = Command::new(env!("CARGO_BIN_EXE_kontiki"));
    let line = "ctl snapshot save f --endpoints=127.0.0.1:1 --command-timeout=1ms";
    command.env_clear().current_dir(&home).args(line.split(' '));
    let error = command.output().expect("it starts").stderr;
    let error = String::from_utf8_lossy(&error);
    assert!(error.contains("another process is saving"), "{error}");
    assert_eq!(std::fs::read(&part).expect("still there"), b"first");
}

/// Goal: a long command shows its progress on a terminal and erases it before its error. A pipe gets only the error.
#[test]
fn progress_on_a_terminal() {
    let home = tempfile::tempdir().expect("a directory");
    let endpoint = "--endpoints=127.0.0.1:1 --command-timeout=1ms";
    for (line, status) in [
        ("restore missing".to_owned(), "restoring"),
        ("verify".to_owned(), "checking"),
        ("ctl snapshot restore missing".to_owned(), "restoring"),
        (
            format!("ctl snapshot save f {endpoint}"),
            "to prepare a snapshot",
        ),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kontiki"));
        command.env_clear().current_dir(&home).args(line.split(' '));
        command.env("TERM", "xterm");
        let piped = command.output().expect("it starts").stderr;
        let piped = String::from_utf8_lossy(&piped);
        assert!(!piped.contains(['\r', '\x1b']), "{piped:?}");

        // The master side of a new pseudo-terminal echoes what is written to it, with `^[` for the escape character.
        let terminal = File::options().read(true).write(true).open("/dev/ptmx");
        let mut terminal = terminal.expect("a pseudo-terminal");
        command.stderr(terminal.try_clone().expect("another handle"));
        assert!(!command.status().expect("it starts").success());
        terminal.write_all(b"$").expect("the end is marked");
        let mut shown = Vec::new();
        let read = BufReader::new(terminal).read_until(b'$', &mut shown);
        read.expect("the echo");
        let shown = String::from_utf8_lossy(&shown);
        let (progress, last) = shown.rsplit_once("^[[2K").expect(&line);
        assert!(progress.contains(status), "{shown}");
        assert!(!last.contains("^["), "{shown}");
        assert!(
            last.contains(piped.lines().last().expect("an error")),
            "{shown}"
        );
    }
}

/// Goal: refusals reach standard error with their exit codes.
#[test]
fn refusals() {
    check_refused(&["--nmae=a"], 2, "flag provided but not defined: -nmae");
    check_refused(&["--proxy=on"], 2, "--proxy=on is not supported");
    check_refused(
        &["--heartbeat-interval=0"],
        1,
        "--heartbeat-interval must be >0",
    );
    check_refused(&["--config-file=/nonexistent/f"], 1, "/nonexistent/f");
    check_refused(
        &["--log-outputs=/nonexistent/f"],
        1,
        "--log-outputs: cannot open /nonexistent/f",
    );
}

/// Goal: `local-cluster` has its own help and flags.
#[test]
fn local_cluster() {
    let output = kontiki(&["local-cluster", "--help"]);
    assert!(output.status.success());
    assert!(String::from_utf8_lossy(&output.stdout).contains("--members <NUMBER>"));
    check_refused(&["local-cluster", "--members=0"], 1, "it must be 1 to 7");
    check_refused(
        &["local-cluster", "--cores=1"],
        2,
        "unexpected argument '--cores'",
    );
}

/// Goal: `read-mode` has its own help, refuses unknown modes, and names the member that it cannot reach.
#[test]
fn read_mode() {
    let output = kontiki(&["read-mode", "--help"]);
    assert!(output.status.success());
    assert!(String::from_utf8_lossy(&output.stdout).contains("CLOCK_BOOTTIME"));
    assert!(String::from_utf8_lossy(&output.stdout).contains("[default: 5s]"));
    check_refused(&["read-mode", "quorum"], 2, "possible values: index, lease");
    // No process listens on this port.
    let endpoint = "--endpoints=127.0.0.1:1";
    check_refused(&["read-mode", endpoint], 1, "http://127.0.0.1:1: ");
    let output = kontiki(&["read-mode", "--user=root", "--endpoints=invalid"]);
    assert!(output.stdout.is_empty(), "no prompt: {output:?}");
    check_refused(
        &["read-mode", "lease", "--endpoints=127.0.0.1:1,127.0.0.1:1"],
        1,
        "2 of 2 members did not respond",
    );
}

/// Time for a command to connect.
const TIME_MAX: Duration = Duration::from_secs(10);

/// Names and values of headers.
type Fields = &'static [(&'static str, &'static str)];

/// Response to each call.
#[derive(Clone, Copy)]
struct Answer {
    /// HTTP status.
    status: u16,
    headers: Fields,
    /// Body; `None` for a response of headers only.
    data: Option<&'static [u8]>,
    trailers: Fields,
}

const GRPC: (&str, &str) = ("content-type", "application/grpc");
/// Message for the mode `index`, with gRPC's prefix.
const INDEX: &[u8] = &[0, 0, 0, 0, 2, 0x10, 1];

impl Answer {
    const GOOD: Answer = Answer {
        status: 200,
        headers: &[GRPC],
        data: Some(INDEX),
        trailers: &[("grpc-status", "0")],
    };

    fn with_status(self, status: u16) -> Answer {
        Answer { status, ..self }
    }

    fn with_data(self, data: &'static [u8]) -> Answer {
        let data = Some(data);
        Answer { data, ..self }
    }

    fn with_trailers(self, trailers: Fields) -> Answer {
        Answer { trailers, ..self }
    }

    /// Removes the body.
    fn ending(self, headers: Fields) -> Answer {
        let data = None;
        Answer {
            headers,
            data,
            ..self
        }
    }

    fn send(self, mut respond: h2::server::SendResponse<Bytes>) -> Result<(), h2::Error> {
        let mut head = Response::new(());
        *head.status_mut() = self.status.try_into().expect("a status");
        *head.headers_mut() = header_map(self.headers);
        let mut body = respond.send_response(head, self.data.is_none())?;
        let Some(data) = self.data else {
            return Ok(());
        };
        body.send_data(Bytes::from_static(data), self.trailers.is_empty())?;
        match self.trailers {
            [] => Ok(()),
            trailers => body.send_trailers(header_map(trailers)),
        }
    }
}

fn header_map(fields: Fields) -> HeaderMap {
    let field = |(name, value)| {
        let name = http::HeaderName::from_static(name);
        (name, HeaderValue::from_static(value))
    };
    fields.iter().copied().map(field).collect()
}

/// Serves one connection and gives every call the same response.
async fn answer(tell: mpsc::Sender<SocketAddr>, answer: Answer) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a port");
    let address = listener.local_addr().expect("an address");
    tell.send(address).expect("it is awaited");
    let accepted = tokio::time::timeout(TIME_MAX, listener.accept()).await;
    let (stream, _) = accepted.expect("in time").expect("a connection");
    let mut connection = h2::server::handshake(stream).await.expect("HTTP/2");
    // The client closes the connection after the response.
    while let Some(Ok((request, respond))) = connection.accept().await {
        let authority = request.uri().authority().expect("it names one");
        assert_eq!(authority.as_str(), address.to_string());
        answer.send(respond).expect("the client is there");
    }
}

/// Runs `read-mode` against a server with this response. Returns standard output and standard error.
fn run_against(given: Answer) -> (String, String) {
    let (tell, told) = mpsc::channel();
    let server = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.expect("a reactor");
        runtime.block_on(answer(tell, given));
    });
    let address = told.recv().expect("a server");
    let output = kontiki(&["read-mode", &format!("--endpoints=HTTP://{address}")]);
    server.join().expect("the client has sent a valid call");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr))
}

/// Goal: only a complete and successful response is accepted. Other servers are recognised, and their texts are
/// escaped for the terminal.
#[test]
fn responses_of_other_servers() {
    let (output, errors) = run_against(Answer::GOOD);
    assert!(output.ends_with(": index\n"), "{output}{errors}");
    let check = |answer: Answer, expected: &str| {
        let (output, errors) = run_against(answer);
        assert!(
            output.is_empty() && errors.contains(expected),
            "{output}{errors}"
        );
    };
    let good = Answer::GOOD;

    let nonsense = "the response is invalid";
    check(good.with_trailers(&[]), nonsense);
    check(good.with_trailers(&[("grpc-message", "fine")]), nonsense);
    check(good.with_data(b""), nonsense);
    check(good.with_data(&INDEX[..4]), nonsense);
    check(good.with_data(&INDEX[..6]), nonsense);
    check(good.with_data(&[1, 0, 0, 0, 2, 0x10, 1]), nonsense);
    check(good.with_data(&[0, 0, 0, 0, 2, 0x10, 9]), nonsense);
    check(good.ending(&[GRPC]), nonsense);
    check(good.ending(&[GRPC, ("grpc-status", "0")]), nonsense);

    let other_server = Answer {
        status: 404,
        headers: &[("content-type", "text/html")],
        data: Some(b"<html>"),
        trailers: &[],
    };
    let no_member = "and no gRPC; check";
    check(other_server, "HTTP 404 Not Found");
    check(other_server, no_member);
    check(other_server.with_status(200), no_member);
    check(good.with_status(502), no_member);

    let unknown = &[GRPC, ("grpc-status", "12"), ("grpc-message", "?")];
    check(good.ending(unknown), "does not implement this call");
    let refused = &[("grpc-status", "14"), ("grpc-message", "100%25%1B[2J")];
    check(
        good.with_data(b"").with_trailers(refused),
        "100%\u{fffd}[2J (code 14)",
    );
}

/// Goal: errors of a configuration file name it, and its size is bounded.
#[test]
fn configuration_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("kontiki.yaml");
    let argument = format!("--config-file={}", path.display());
    std::fs::write(&path, "heartbeat-interval: 0\n").expect("written");
    check_refused(&[&argument], 1, "--heartbeat-interval must be >0");
    std::fs::write(&path, "name: [\n").expect("written");
    check_refused(&[&argument], 1, "kontiki.yaml");
    std::fs::write(&path, vec![b'#'; 1024 * 1024 + 1]).expect("written");
    check_refused(&[&argument], 1, "larger than 1048576 bytes");
}

/// Goal: under the name `etcd` the default data directory is etcd's, unless the member names Kontiki's or has data there.
#[test]
fn default_data_directory_of_etcd() {
    let home = tempfile::tempdir().expect("a directory");
    let check = |flags: &[&str], expected: &str| {
        // The missing certificate ends the start after the directory is made.
        let output = Command::new(env!("CARGO_BIN_EXE_kontiki"))
            .arg0("/usr/local/bin/etcd")
            .current_dir(&home)
            .env_clear()
            .args(flags)
            .args(["--listen-client-urls=https://127.0.0.1:0"])
            .args(["--advertise-client-urls=https://127.0.0.1:1"])
            .args(["--cert-file=missing", "--key-file=missing"])
            .output()
            .expect("the binary starts");
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains(&format!("\"{expected}\"")), "{log}");
        assert!(home.path().join(expected).join("identity").exists());
    };
    check(&["--name=a"], "a.etcd");
    check(&["--name=b", "--data-dir=b.kontiki"], "b.kontiki");
    check(&["--name=b"], "b.kontiki");
    check(&["--name=c", "--initial-cluster-token=c.kontiki"], "c.etcd");
}

/// Goal: a command whose output is lost does not report success.
#[test]
fn output_to_a_full_disk() {
    let full = std::fs::File::create("/dev/full").expect("a device");
    let mut command = crate::cluster::group::client_command();
    let output = command
        .arg("manual")
        .stdout(full)
        .output()
        .expect("it runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && said.contains("cannot write the output"),
        "{said}"
    );
}
