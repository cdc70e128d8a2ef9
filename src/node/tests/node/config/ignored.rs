//! Options that would have no effect. Kontiki's own are errors, and etcd's are ignored as by etcd.

use super::{errors, read};

#[track_caller]
fn check(line: &str, environment: &[(&str, &str)], file: Option<&str>, parts: [&str; 2]) {
    let message = errors(line, environment, file).to_string();
    assert!(parts.iter().all(|part| message.contains(part)), "{message}");
}

/// Goal: an unset variable of a shell or a template does not start an open or unrelated cluster.
#[test]
fn empty_values() {
    const REMEDY: &str = "give it a value, or remove it";
    for flag in [
        "--root-password-file",
        "--initial-root-password-file",
        "--audit-log",
        "--migrate-from",
        "--replicas-file",
    ] {
        check(&format!("{flag}="), &[], None, [flag, REMEDY]);
        check(&format!("{flag}=a {flag}="), &[], None, [flag, REMEDY]);
    }
    for key in ["root-password-file", "initial-root-password-file"] {
        for value in ["", "null", "''", "[]"] {
            let file = format!("name: a\n{key}: {value}");
            check("", &[], Some(&file), ["line 2", REMEDY]);
        }
    }
    let variables = [("KONTIKI_ROOT_PASSWORD_FILE", ""), ("ETCD_AUDIT_LOG", "")];
    read("--wal-dir= --shard-prefixes=", &variables, None).expect("valid");
    read(
        "--wal-dir=",
        &variables,
        Some("name: a\nwal-dir:\naudit-log:"),
    )
    .expect("valid");
}

/// Goal: the error for a misspelt or misplaced key names the right one.
#[test]
fn misspelt_keys() {
    for (line, meant) in [
        ("root_password_file: p", "root-password-file"),
        ("rootPasswordFile: p", "root-password-file"),
        ("root-pasword-file: p", "root-password-file"),
        ("--root-password-file: p", "root-password-file"),
        ("KONTIKI_ROOT_PASSWORD_FILE: p", "root-password-file"),
        ("kontiki: {root-password-file: p}", "root-password-file"),
        ("peer-transport-security: {audit-log: a}", "audit-log"),
        ("migrate_from: http://a:1", "migrate-from"),
    ] {
        let (file, remedy) = (format!("name: a\n{line}"), format!("write {meant} "));
        check("", &[], Some(&file), ["line 2", &remedy]);
    }
    read("", &[], Some("name: a\ndata_dir: d\ncert_file: c")).expect("etcd starts");
}

/// Goal: the error for a variable with the wrong prefix names the right one.
#[test]
fn misspelt_variables() {
    for (name, meant) in [
        ("ETCD_ROOT_PASSWORD_FILE", "KONTIKI_ROOT_PASSWORD_FILE"),
        ("KONTIKI_ROOT_PASWORD_FILE", "KONTIKI_ROOT_PASSWORD_FILE"),
        ("ETCD_AUDIT_LOG", "KONTIKI_AUDIT_LOG"),
        ("KONTIKI_CLIENT_CERT_AUTH", "ETCD_CLIENT_CERT_AUTH"),
    ] {
        check("", &[(name, "true")], None, [name, meant]);
    }
    let variable = [("ETCD_ROOT_PASSWORD_FILE", "p")];
    read("--root-password-file=p", &variable, None).expect("the option is set");
    // Scripts and Kubernetes set these.
    let others = [
        "ETCD_ROOT_PASSWORD",
        "ETCD_CA_CERT_FILE",
        "ETCD_CERTS_FILE",
        "KONTIKI_PORT",
        "KONTIKI_VERSION",
    ];
    read("", &others.map(|name| (name, "a")), None).expect("valid");
}

/// Goal: a file does not silently drop a flag or a variable that etcd lacks.
#[test]
fn beside_a_file() {
    const REMEDY: &str = "move it into the file";
    for (name, variable, value) in [
        ("root-password-file", "KONTIKI_ROOT_PASSWORD_FILE", "p"),
        ("root-password-file", "ETCD_ROOT_PASSWORD_FILE", "p"),
        ("audit-log", "KONTIKI_AUDIT_LOG", "a"),
        ("migrate-from", "KONTIKI_MIGRATE_FROM", "http://a:1"),
        ("shard-prefixes", "KONTIKI_SHARD_PREFIXES", "/a/"),
        ("import-etcd-data", "ETCD_IMPORT_ETCD_DATA", "true"),
    ] {
        let (flag, environment) = (format!("--{name}={value}"), [(variable, value)]);
        check(&flag, &[], Some("name: a"), [name, REMEDY]);
        check("", &environment, Some("name: a"), [variable, REMEDY]);
        read(&flag, &environment, Some(&format!("{name}: {value}"))).expect("valid");
    }
    let variables = [("ETCD_DATA_DIR", "d"), ("ETCD_CERT_FILE", "c")];
    read("--name=b --client-cert-auth", &variables, Some("name: a")).expect("etcd starts");
}
