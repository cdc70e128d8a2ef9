//! `--issue`: a certificate for a client or a browser. Needs no host.

use std::io;
use std::path::Path;
use std::process::Command;

use aws_lc_rs::rand::{SystemRandom, generate};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use kontiki_datadir::directory::{exists, files_in};

use super::authority::store;
use super::certificates::Certificates;
use super::error::Error;
use super::inventory::Inventory;
use crate::terminal::output::say;

/// Longest common name in X.509.
const USER_BYTES_MAX: usize = 64;
const PASSWORD_BYTES: usize = 18;

/// Parses a user name, which also becomes a file name.
pub(super) fn user_name(text: &str) -> Result<String, String> {
    if !(1..=USER_BYTES_MAX).contains(&text.len())
        || text.contains(|letter: char| letter == '/' || letter.is_control())
    {
        return Err(format!(
            "use 1 to {USER_BYTES_MAX} bytes, without slashes and control characters"
        ));
    }
    Ok(text.into())
}

/// Fails if an issued certificate names none of these users. `root-password-file` creates the user root.
pub(super) fn check_users(certificates: &Certificates, users: &[String]) -> Result<(), Error> {
    let directory = certificates.directory.join("clients");
    if !exists(&directory)? {
        return Ok(());
    }
    let files = files_in(&directory)?;
    let issued = files
        .iter()
        .filter_map(|path| path.file_name()?.to_str()?.strip_suffix(".pem"));
    let missing = Vec::from_iter(
        issued.filter(|name| *name != "root" && !users.iter().any(|user| user == name)),
    );
    match missing.is_empty() {
        true => Ok(()),
        false => Err(Error::LockedOut(missing.join(", "), directory)),
    }
}

pub(super) fn run(
    inventory: &Inventory,
    certificates: &Certificates,
    user: &str,
    is_for_browser: bool,
) -> Result<(), Error> {
    let path = certificates.directory.join(format!("clients/{user}.pem"));
    let client = certificates.trust_servers(inventory, certificates.client(user, &path)?)?;
    say!(
        "{} has the certificate and key of the user {user}.",
        path.display()
    );
    if is_for_browser {
        export(&path)?;
        say!(
            "Let the browser trust {}.",
            client.ca_file.unwrap_or_default().display()
        );
    } else {
        super::print_variables(inventory, &client);
    }
    Ok(())
}

/// Converts a certificate and its key to PKCS#12, the only form that browsers import.
fn export(pem: &Path) -> Result<(), Error> {
    let [bundle, password_file] = ["p12", "password"].map(|end| pem.with_extension(end));
    let random =
        generate::<[u8; 32]>(&SystemRandom::new()).map_err(|_| rcgen::Error::RingUnspecified)?;
    let password = BASE64_URL_SAFE_NO_PAD.encode(&random.expose()[..PASSWORD_BYTES]);
    let output = Command::new("openssl")
        .args(["pkcs12", "-export", "-passout", "env:PASSWORD", "-in"])
        .arg(pem)
        .env("PASSWORD", &password)
        .output()
        .map_err(Error::Openssl)?;
    if !output.status.success() {
        return Err(Error::Openssl(io::Error::other(String::from_utf8_lossy(
            &output.stderr,
        ))));
    }
    store(&password_file, password + "\n")?;
    store(&bundle, output.stdout)?;
    say!(
        "Import {} with the password in {}.",
        bundle.display(),
        password_file.display()
    );
    Ok(())
}
