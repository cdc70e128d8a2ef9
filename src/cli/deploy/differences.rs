//! The old and new values that a plan shows for a host. No I/O. Never shows keys or credentials.

use std::collections::BTreeSet;

use super::files::digest;
use super::report::{Report, expiry, unit_settings};

/// Returns a line for each difference between a host and the wanted package and files. Without any, they are equal.
pub(super) fn between(
    report: &Report,
    package_digest: &str,
    files: &[(impl AsRef<str>, impl AsRef<[u8]>)],
) -> Vec<String> {
    let mut lines = Vec::new();
    let installed = report.value("package").unwrap_or("unknown");
    if installed != package_digest {
        lines.push(format!("package: {installed:.8} -> {package_digest:.8}"));
    }
    let mut found = report.digests();
    for (path, contents) in files {
        let (path, text) = (path.as_ref(), &String::from_utf8_lossy(contents.as_ref()));
        match found.remove(path) {
            Some(old) if old == digest(contents) => {}
            Some(_) => lines.extend(of_file(name_of(path), &report.text(path), text)),
            None => lines.push(format!("{}: added", name_of(path))),
        }
    }
    lines.extend(
        found
            .keys()
            .map(|path| format!("{}: removed", name_of(path))),
    );
    let disabled = report.values("disabled");
    lines.extend(disabled.map(|unit| format!("{unit}: off -> on")));
    lines
}

fn of_file(name: &str, old: &str, new: &str) -> Vec<String> {
    let mut lines = match name.rsplit('.').next() {
        Some("crt" | "pem") => vec![format!(
            "{name}: {} -> {}",
            certificates(old),
            certificates(new)
        )],
        Some("conf") => of_unit("", old, new),
        Some("service" | "timer") => of_unit(&format!("{name}: "), old, new),
        _ => Vec::new(),
    };
    if lines.is_empty() {
        lines.push(format!("{name}: replaced"));
    }
    lines
}

fn of_unit(heading: &str, old: &str, new: &str) -> Vec<String> {
    let (old, new) = (unit_settings(old), unit_settings(new));
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let changed = names
        .into_iter()
        .filter(|name| old.get(*name) != new.get(*name));
    changed
        .map(|name| {
            let [old, new] = [&old, &new].map(|settings| shown(name, settings.get(name)));
            format!("{heading}{name}: {old} -> {new}")
        })
        .collect()
}

/// Hides what may be a secret. A unit may have been edited on the host.
fn shown<'a>(name: &str, value: Option<&'a String>) -> &'a str {
    let is_secret =
        matches!(name, "Environment" | "user" | "auth-jwt-token") || name.ends_with("password");
    match value {
        None => "(default)",
        Some(value) if is_secret || value.contains('@') => "(hidden)",
        Some(value) => value,
    }
}

fn certificates(pem: &str) -> String {
    let Some(end) = expiry(pem) else {
        return "invalid".into();
    };
    let validity = format!("valid until {}", end.strftime("%F"));
    match pem.matches("BEGIN CERTIFICATE").count() {
        1 => validity,
        count => format!("{count} certificates, {validity}"),
    }
}

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
