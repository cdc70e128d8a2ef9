//! Scripts on other hosts, through the user's own `ssh`.

use std::process::Command;

/// Placed after the user's options, because ssh takes the first value of each.
const OPTIONS: &str = "-T -oBatchMode=yes -oConnectTimeout=15 -oServerAliveInterval=15";
/// Exit code of ssh for its own errors.
pub const EXIT_SSH: i32 = 255;
/// Begin of a command that is to run as root.
pub const AS_ROOT: &str = "exec $([ $(id -u) = 0 ] || echo sudo -n)";

/// Returns a command that runs `script` with sh on `host`. `ssh` is a line for a shell, such as `ssh -l admin`.
pub fn command(ssh: &str, host: &str, script: &str) -> Command {
    let mut command = Command::new("sh");
    let line = format!("{ssh} {OPTIONS} -- \"$@\"");
    command.args(["-c", &line, "ssh", host, &for_any_shell(script)]);
    command
}

/// Returns a command that runs `script` with sh. It has no quote, `!` or line break of the script, which a login shell such
/// as tcsh would read otherwise.
fn for_any_shell(script: &str) -> String {
    let escaped = script.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b' ' => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    });
    format!(
        r#"sh -c 'eval "$(printf "{}")"'"#,
        String::from_iter(escaped)
    )
}
