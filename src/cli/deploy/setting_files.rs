//! Files that settings name. An absolute path is the host's. A relative path is beside the inventory, and the host gets
//! a copy. No I/O.

/// Start of the paths of such copies. `host.sh` has it too.
pub(super) const COPY_PREFIX: &str = "/etc/kontiki/setting-";

/// File that a program reads on its host.
pub(super) struct SettingFile {
    pub(super) host_path: String,
    /// Path relative to the inventory, if the host gets a copy.
    pub(super) source: Option<String>,
}

/// Returns the value of a setting as its host needs it, and the files that it names.
pub(super) fn locate(name: &str, value: &str) -> (String, Vec<SettingFile>) {
    let mut files = Vec::new();
    let mut locate = |given: &str, suffix: &str| {
        if given.is_empty() {
            return String::new();
        }
        let source = (!given.starts_with('/')).then(|| given.to_owned());
        let host_path = match source {
            Some(_) => format!("{COPY_PREFIX}{name}{suffix}"),
            None => given.to_owned(),
        };
        files.push(SettingFile {
            host_path: host_path.clone(),
            source,
        });
        host_path
    };
    let items = (1..).zip(value.split(','));
    let items: Vec<String> = match name {
        "auth-token" => Vec::from_iter(items.map(|(_, item)| match item.split_once('=') {
            Some((key @ ("priv-key" | "pub-key"), path)) => {
                format!("{key}={}", locate(path, &format!("-{key}")))
            }
            _ => item.to_owned(),
        })),
        // The spaces around an absolute path stay, or the member's unit would change.
        "migrate-cert-file" | "migrate-key-file" => Vec::from_iter(items.map(|(number, item)| {
            item.replacen(item.trim(), &locate(item.trim(), &format!("-{number}")), 1)
        })),
        _ if name.ends_with("-file") || name == "s3-cacert" => vec![locate(value, "")],
        _ => vec![value.to_owned()],
    };
    (items.join(","), files)
}
