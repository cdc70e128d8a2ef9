//! Scripts on other hosts, through the user's own `ssh`.

use std::process::Command;

/// Placed after the user's options, because ssh takes the first value of each.
const OPTIONS: [&str; 4] = [
    "-T",
    "-oBatchMode=yes",
    "-oConnectTimeout=15",
    "-oServerAliveInterval=15",
];
/// Exit code of ssh for its own errors.
pub const EXIT_SSH: i32 = 255;
/// Begin of a command that is to run as root.
pub const AS_ROOT: &str = "exec $([ $(id -u) = 0 ] || echo sudo -n)";

/// Adds our options and the destination to `ssh`, which has the user's options. Only the remote command may follow.
pub fn with_destination(mut ssh: Command, destination: &str) -> Command {
    ssh.args(OPTIONS).args(["--", destination]);
    ssh
}

/// Returns a command that runs `script` with sh at `destination`. `ssh` is a line for a shell, such as `ssh -l admin`.
pub fn command(ssh: &str, destination: &str, script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{ssh} \"$@\""), "ssh"]);
    let mut command = with_destination(shell, destination);
    command.arg(for_any_shell(script));
    command
}

/// Returns a remote command that runs `script` with sh. It has no quote, `!` or line break of the script, which a login
/// shell such as tcsh would read otherwise.
pub fn for_any_shell(script: &str) -> String {
    let escaped = script.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b' ' => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    });
    format!(
        r#"sh -c 'eval "$(printf "{}")"'"#,
        String::from_iter(escaped)
    )
}
