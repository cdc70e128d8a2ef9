//! The stages in which both authorities are replaced. Hosts in two successive stages accept each other.
//!
//! The directory `next` has the new authorities, copies of the old ones, and the stage. While it has a stage, the
//! authorities beside it are derived from it. At the end it is renamed, and identifies hosts that missed the rotation.

use std::fs;
use std::path::Path;

use kontiki_datadir::directory::{exists, rename_durably};
use kontiki_host::clock;

use super::authority::{Authority, Mode, read, store};
use super::error::Error;

const NEXT: &str = "next";
const STAGE_FILE: &str = "next/stage";
const FINISHED_PREFIX: &str = "rotation-";

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(super) enum Stage {
    Trust = 1,
    Clients,
    Hosts,
    Distrust,
}

impl Stage {
    pub(super) const ALL: [Stage; 4] =
        [Stage::Trust, Stage::Clients, Stage::Hosts, Stage::Distrust];

    pub(super) fn read(directory: &Path) -> Result<Option<Stage>, Error> {
        let path = directory.join(STAGE_FILE);
        if !exists(&path)? {
            return Ok(None);
        }
        let text = read(&path)?;
        let stage = Stage::ALL
            .into_iter()
            .find(|stage| text.trim().parse() == Ok(*stage as u8));
        stage.map(Some).ok_or(Error::Stage(path))
    }

    /// Records this stage. All members must have completed the stage before it.
    pub(super) fn enter(self, directory: &Path) -> Result<(), Error> {
        if Stage::read(directory)?.is_none() {
            prepare(directory)?;
        }
        store(&directory.join(STAGE_FILE), format!("{}\n", self as u8))
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Stage::Trust => "members trust the old and the new CAs",
            Stage::Clients => "root.pem and --issue use the new CA",
            Stage::Hosts => "members get certificates of the new CAs",
            Stage::Distrust => "members reject all certificates of the old CAs",
        }
    }

    /// Returns the authority with the certificates that this stage trusts. Its key is the new one from `signs_from` on.
    pub(super) fn authority(
        self,
        directory: &Path,
        name: &str,
        signs_from: Stage,
    ) -> Result<Authority, Error> {
        let next = directory.join(NEXT);
        let (old, new) = (
            Authority::open(&next, &format!("old-{name}"))?,
            Authority::open(&next, name)?,
        );
        let trusted = match self {
            Stage::Distrust => new.pem.clone(),
            _ => both(&old.pem, &new.pem),
        };
        let mut authority = if self >= signs_from { new } else { old };
        authority.pem = trusted;
        Ok(authority)
    }
}

pub(super) fn finish(directory: &Path) -> Result<(), Error> {
    let kept = directory.join(format!("{FINISHED_PREFIX}{}", clock::wall().as_millis()));
    rename_durably(&directory.join(NEXT), &kept).map_err(Error::file(&kept))
}

/// Returns each text of `ca.crt` that a rotation has replaced.
pub(super) fn earlier_texts(directory: &Path) -> Result<Vec<String>, Error> {
    let mut texts = Vec::new();
    if !exists(directory)? {
        return Ok(texts);
    }
    for entry in fs::read_dir(directory).map_err(Error::file(directory))? {
        let path = entry.map_err(Error::file(directory))?.path();
        if let (Ok(old), Ok(new)) = (read(&path.join("old-ca.crt")), read(&path.join("ca.crt"))) {
            texts.extend([both(&old, &new), old]);
        }
    }
    Ok(texts)
}

/// Makes the new authorities, unless the operator has supplied them, and copies the old ones.
fn prepare(directory: &Path) -> Result<(), Error> {
    let next = directory.join(NEXT);
    let (clients, peers) = (
        Authority::create(&next, "ca", Mode::Store)?,
        Authority::create(&next, "peer-ca", Mode::Store)?,
    );
    peers.check_separate(&clients)?;
    for name in ["ca", "peer-ca"] {
        let old = Authority::open(directory, name)?;
        clients.check_separate(&old)?;
        peers.check_separate(&old)?;
        old.save(&next, &format!("old-{name}"))?;
    }
    Ok(())
}

fn both(old: &str, new: &str) -> String {
    format!("{}\n{new}", old.trim_end())
}
