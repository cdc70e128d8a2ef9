//! A directory of periodic backups, each named by its time in UTC. Must never remove anything with another name,
//! or a backup of another or an unknown history: an empty cluster may have taken the place and the id of a lost one.
//! Must never remove a backup for one with lower revisions: the member of the new one may lack writes.

use std::fs;
use std::io;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;
use kontiki_datadir::directory::{rename_durably, replace_file};
use kontiki_engine::base::{ClusterId, ShardId};
use kontiki_host::clock;
use kontiki_node::offline::{HISTORY_FILE, Manifest};
use serde::{Deserialize, Serialize};

const NAME_FORMAT: &str = "backup-%Y%m%dT%H%M%S%.3fZ";
/// Name of a backup that `kontiki deploy` has scheduled. It is a file, unless the member has shards.
const SNAPSHOT_FORMAT: &str = "snapshot-%Y%m%dT%H%M%S%.3fZ.db";
const UNCONFIRMED: &str = "unconfirmed";
const CLUSTER_FILE: &str = "cluster-id";
const LINEAGE_FILE: &str = "lineage.json";
const REVISIONS_FILE: &str = "revisions";
/// Labels that retention reads.
const LABELS: [&str; 3] = [HISTORY_FILE, LINEAGE_FILE, REVISIONS_FILE];

/// Reads the revisions of a backup without that label. Returns `None` if its snapshots are unreadable.
///
/// Revisions are all counters that only rise within a history. A directory without snapshots has none.
type Measure<'a> = &'a dyn Fn(&Path) -> Option<Vec<i64>>;

/// State of a backup's source that reports no history id.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SourceState {
    pub(super) cluster: u64,
    /// Revision of each shard.
    pub(super) revisions: Vec<i64>,
}

impl SourceState {
    /// Returns whether `next` may have the same history: it has this cluster id, and no revision has decreased.
    pub(super) fn seems_continued_by(&self, next: &SourceState) -> bool {
        self.cluster == next.cluster && has_reached(&next.revisions, &self.revisions)
    }
}

/// Substitute for the history id, if the source reports none.
#[derive(Serialize, Deserialize)]
struct Lineage {
    /// Name of the first of the backups that seem to have this history.
    first: String,
    #[serde(flatten)]
    source: SourceState,
}

impl Lineage {
    /// Returns `None` for a missing or damaged file, so that its backup is kept.
    fn load(backup: &Path) -> Option<Lineage> {
        serde_json::from_slice(&fs::read(label_path(backup, LINEAGE_FILE)).ok()?).ok()
    }
}

/// Directory of periodic backups.
pub(super) struct Series<'a> {
    pub(super) directory: &'a Path,
    /// Whether the names have the [`SNAPSHOT_FORMAT`].
    pub(super) has_snapshots: bool,
}

impl Series<'_> {
    /// Returns the path for a new backup.
    pub(super) fn next(&self) -> PathBuf {
        let now = Timestamp::UNIX_EPOCH + clock::wall();
        self.directory.join(now.strftime(self.format()).to_string())
    }

    /// Removes the incomplete backups before `newest`, which may take the room that it needs.
    pub(super) fn remove_parts(&self, newest: &Path) -> io::Result<()> {
        for name in self.names_before(newest)? {
            if name
                .strip_suffix(".part")
                .is_some_and(|it| self.is_backup(it))
            {
                fs::remove_dir_all(self.directory.join(name))?;
            }
        }
        Ok(())
    }

    /// Notes in a backup of a series which cluster it is from, and its revisions.
    pub(super) fn label(backup: &Path, cluster: ClusterId, revisions: &[i64]) -> io::Result<()> {
        replace_file(
            &backup.join(REVISIONS_FILE),
            &serde_json::to_vec(revisions)?,
        )
        .map_err(io::Error::other)?;
        replace_file(
            &backup.join(CLUSTER_FILE),
            format!("{cluster}\n").as_bytes(),
        )
        .map_err(io::Error::other)
    }

    /// Labels a new backup without a history id. See [`SourceState::seems_continued_by`].
    pub(super) fn infer_history(
        &self,
        newest: &Path,
        cluster: ClusterId,
        revisions: Vec<i64>,
        is_confirmed: bool,
    ) -> io::Result<()> {
        let series = self.directory;
        let names = self.names_before(newest)?;
        let previous = names.iter().rfind(|name| self.is_backup(name));
        let previous = previous.and_then(|name| Lineage::load(&series.join(name)));
        let source = SourceState {
            cluster: cluster.0,
            revisions,
        };
        let is_continued = |old: &Lineage| old.source.seems_continued_by(&source);
        // Otherwise each backup of a member that stays behind would begin a lineage, and none would replace another.
        // A confirmed one below the previous backup is of a replaced cluster.
        let unconfirmed = series.read_dir()?.flatten().filter_map(|entry| {
            let is_unconfirmed = entry.file_name().to_str()?.starts_with(UNCONFIRMED);
            Lineage::load(&entry.path()).filter(|old| is_unconfirmed && is_continued(old))
        });
        let unconfirmed = unconfirmed.filter(|_| !is_confirmed);
        let continued = previous
            .filter(is_continued)
            .or_else(|| unconfirmed.max_by_key(|old| sum(&old.source.revisions)));
        let name = newest.file_name().unwrap_or_default().to_string_lossy();
        let first = continued.map_or_else(
            || name.trim_end_matches(".part").to_owned(),
            |old| old.first,
        );
        let lineage = Lineage { first, source };
        replace_file(&newest.join(LINEAGE_FILE), &serde_json::to_vec(&lineage)?)
            .map_err(io::Error::other)
    }

    /// Makes the directory `new` the only unconfirmed backup of its history. If the present one has any higher
    /// revision or is unreadable, removes `new` instead. Returns the unconfirmed backup, and whether it is the new one.
    pub(super) fn keep_unconfirmed(
        &self,
        new: &Path,
        id: Option<NonZeroU64>,
        measure: Measure<'_>,
    ) -> io::Result<(PathBuf, bool)> {
        let path = new.with_file_name(self.unconfirmed_name(new, id)?);
        if path.exists() {
            let pair = revisions_of(&path, measure).zip(revisions_of(new, measure));
            if !pair.is_some_and(|(old, new)| has_reached(&new, &old)) {
                return fs::remove_dir_all(new).map(|()| (path, false));
            }
            // A rename replaces only a file.
            if path.is_dir() {
                remove(&path)?;
            }
        }
        self.rename(new, &path).map(|()| (path, true))
    }

    /// Gives the directory `part` the name of a confirmed backup.
    pub(super) fn publish(&self, part: &Path, backup: &Path) -> io::Result<()> {
        for label in LABELS
            .iter()
            .filter(|it| self.has_snapshots && part.join(it).exists())
        {
            let text = fs::read(part.join(label))?;
            replace_file(&label_path(backup, label), &text).map_err(io::Error::other)?;
        }
        self.rename(part, backup)
    }

    fn rename(&self, part: &Path, backup: &Path) -> io::Result<()> {
        if !self.has_snapshots || Manifest::snapshot_path(part, ShardId(1)).exists() {
            return rename_durably(part, backup);
        }
        rename_durably(&Manifest::snapshot_path(part, ShardId::ROOT), backup)?;
        fs::remove_dir_all(part)
    }

    /// Removes the backups with the history of `newest`, lowest revisions first, until `keep` are left. Also removes
    /// that history's unconfirmed backup.
    ///
    /// Returns the names of two kinds of older backups that stay beyond `keep`: those of another or an unknown history,
    /// oldest first, and those with a higher revision than `newest`.
    pub(super) fn prune(
        &self,
        newest: &Path,
        id: Option<NonZeroU64>,
        keep: NonZeroUsize,
        measure: Measure<'_>,
    ) -> io::Result<[Vec<String>; 2]> {
        let series = self.directory;
        let (history, mut complete, mut others) = (history_of(newest)?, Vec::new(), Vec::new());
        for name in self.names_before(newest)? {
            let path = series.join(&name);
            if self.is_backup(&name) {
                let is_own = history.is_some() && history_of(&path)? == history;
                match is_own.then(|| revisions_of(&path, measure)).flatten() {
                    Some(revisions) => complete.push((name, revisions)),
                    None => others.push(name),
                }
            }
        }
        complete.sort_by_key(|(_, revisions)| sum(revisions));
        complete.truncate(complete.len().saturating_sub(keep.get() - 1));
        if id.is_some()
            && let name = self.unconfirmed_name(newest, id)?
            && series.join(&name).exists()
        {
            let revisions = revisions_of(&series.join(&name), measure);
            complete.extend(revisions.map(|revisions| (name, revisions)));
        }
        let reached = revisions_of(newest, measure).ok_or(io::ErrorKind::InvalidData)?;
        let mut higher = Vec::new();
        for (name, revisions) in complete {
            if has_reached(&reached, &revisions) {
                remove(&series.join(name))?;
            } else {
                higher.push(name);
            }
        }
        Ok([others, higher])
    }

    /// Returns the name of the unconfirmed backup with the history of `backup`, which has this `id`.
    fn unconfirmed_name(&self, backup: &Path, id: Option<NonZeroU64>) -> io::Result<String> {
        let suffix = id.map_or_default(|history| format!("-{history:016x}"));
        if self.has_snapshots {
            return Ok(format!("{UNCONFIRMED}{suffix}.db"));
        } else if id.is_some() {
            return Ok(format!("{UNCONFIRMED}{suffix}"));
        }
        let lineage = Lineage::load(backup).filter(|lineage| self.is_backup(&lineage.first));
        let first = lineage.ok_or(io::ErrorKind::InvalidData)?.first;
        Ok(first.replacen("backup", UNCONFIRMED, 1))
    }

    fn format(&self) -> &'static str {
        match self.has_snapshots {
            true => SNAPSHOT_FORMAT,
            false => NAME_FORMAT,
        }
    }

    fn is_backup(&self, name: &str) -> bool {
        DateTime::strptime(self.format(), name).is_ok()
    }

    /// Returns the sorted names that precede `newest`, and may be backups.
    fn names_before(&self, newest: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in self.directory.read_dir()? {
            let entry = entry?;
            let path = entry.path();
            if *path < *newest && (is_snapshot(&path) || entry.file_type()?.is_dir()) {
                names.extend(entry.file_name().into_string().ok());
            }
        }
        names.sort();
        Ok(names)
    }
}

fn is_snapshot(backup: &Path) -> bool {
    backup.extension().is_some_and(|it| it == "db")
}

/// Returns the path of a label. Those of a snapshot are hidden files beside it.
fn label_path(backup: &Path, label: &str) -> PathBuf {
    let name = backup.file_name().unwrap_or_default().display();
    match is_snapshot(backup) {
        true => backup.with_file_name(format!(".{name}.{label}")),
        false => backup.join(label),
    }
}

fn has_reached(new: &[i64], old: &[i64]) -> bool {
    old.iter().zip(new).all(|(old, new)| old <= new)
}

fn revisions_of(backup: &Path, measure: Measure<'_>) -> Option<Vec<i64>> {
    let label = fs::read(label_path(backup, REVISIONS_FILE)).unwrap_or_default();
    let labelled = serde_json::from_slice(&label).ok();
    labelled.or_else(|| measure(backup))
}

fn sum(revisions: &[i64]) -> i128 {
    revisions.iter().copied().map(i128::from).sum()
}

/// Renames a directory first, because a partly removed one must not look complete after a crash.
fn remove(backup: &Path) -> io::Result<()> {
    let part = backup.with_added_extension("part");
    if part.exists() {
        fs::remove_dir_all(&part)?;
    }
    if backup.symlink_metadata()?.is_dir() {
        fs::rename(backup, &part)?;
        fs::remove_dir_all(part)?;
    } else {
        fs::remove_file(backup)?;
    }
    for label in LABELS {
        // Ignores errors: most backups have no such file.
        let _ = fs::remove_file(label_path(backup, label));
    }
    Ok(())
}

fn history_of(backup: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(label_path(backup, HISTORY_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok(Lineage::load(backup).map(|lineage| lineage.first.into_bytes()))
        }
        // A backup of another user must not stop the removal of the others.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        label => label.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Option<NonZeroU64> = NonZeroU64::new(1);

    fn at(directory: &Path) -> Series<'_> {
        Series {
            directory,
            has_snapshots: false,
        }
    }

    /// Goal: the backups with the lowest revisions go first, and none goes that has any revision above the new backup's.
    #[test]
    fn prunes_by_revision() {
        let root = tempfile::tempdir().expect("a directory");
        let save = |year: u32, revisions: [i64; 2]| {
            let backup = root.path().join(format!("backup-{year}0101T000000.000Z"));
            fs::create_dir(&backup).expect("made");
            fs::write(backup.join(HISTORY_FILE), "1").expect("written");
            Series::label(&backup, ClusterId(1), &revisions).expect("written");
            backup
        };
        let [higher, high, low] =
            [(2020, [1, 7]), (2021, [6, 6]), (2022, [5, 5])].map(|old| save(old.0, old.1));
        let two = NonZeroUsize::new(2).expect("not zero");
        let kept = at(root.path()).prune(&save(2023, [9, 6]), ID, two, &|_| None);
        assert_eq!(kept.expect("pruned")[1], ["backup-20200101T000000.000Z"]);
        assert!(higher.exists() && high.exists() && !low.exists());
    }

    /// Goal: a snapshot is a file with hidden labels, or a directory with shards. Both go with their labels.
    #[test]
    fn snapshots() {
        let root = tempfile::tempdir().expect("a directory");
        let series = Series {
            has_snapshots: true,
            ..at(root.path())
        };
        let part = |year: u32, shards: u32| {
            let part = root
                .path()
                .join(format!("snapshot-{year}0101T000000.000Z.db.part"));
            fs::create_dir(&part).expect("made");
            for shard in (0..shards).map(ShardId) {
                fs::write(Manifest::snapshot_path(&part, shard), "").expect("written");
            }
            fs::write(part.join(HISTORY_FILE), "1").expect("written");
            Series::label(&part, ClusterId(1), &[year.into()]).expect("written");
            part
        };
        let [file, directory, newest] = [(2020, 1), (2021, 2), (2024, 1)].map(|(year, shards)| {
            let part = part(year, shards);
            series
                .publish(&part, &part.with_extension(""))
                .expect("published");
            part.with_extension("")
        });
        assert!(file.is_file() && directory.is_dir());
        let measure = |_: &Path| Some(vec![2022]);
        for year in [2022, 2023] {
            let kept = series.keep_unconfirmed(&part(year, 1), ID, &measure);
            assert_eq!(
                kept.expect("kept"),
                (root.path().join("unconfirmed-0000000000000001.db"), true)
            );
        }
        series
            .prune(&newest, ID, NonZeroUsize::MIN, &measure)
            .expect("pruned");
        let entries = root.path().read_dir().expect("listed").flatten();
        let mut left = Vec::from_iter(entries.map(|entry| entry.path()));
        left.sort();
        let labels = [HISTORY_FILE, REVISIONS_FILE].map(|label| label_path(&newest, label));
        assert_eq!(left, [&labels[..], &[newest]].concat());
    }

    /// Goal: an unconfirmed backup replaces only a readable one of its lineage, and none with any higher revision.
    #[test]
    fn replaces_unconfirmed_by_revision() {
        let root = tempfile::tempdir().expect("a directory");
        let keep = |year: u32, cluster, [users, keys]: [i64; 2]| {
            let (series, cluster) = (root.path(), ClusterId(cluster));
            let new = series.join(format!("backup-{year}0101T000000.000Z.part"));
            fs::create_dir(&new).expect("made");
            Series::label(&new, cluster, &[users, keys]).expect("written");
            at(series)
                .infer_history(&new, cluster, vec![keys], false)
                .expect("written");
            at(series)
                .keep_unconfirmed(&new, None, &|_| None)
                .expect("kept")
        };
        let first = root.path().join("unconfirmed-20200101T000000.000Z");
        assert_eq!(keep(2020, 1, [5, 5]), (first.clone(), true));
        assert_eq!(keep(2021, 1, [5, 6]), (first.clone(), true));
        assert_eq!(keep(2022, 1, [4, 9]), (first.clone(), false));
        assert_ne!(keep(2023, 2, [9, 9]).0, first);
        let confirmed = root.path().join("backup-20230202T000000.000Z.part");
        fs::create_dir(&confirmed).expect("made");
        at(root.path())
            .infer_history(&confirmed, ClusterId(1), vec![7], true)
            .expect("written");
        let lineage = Lineage::load(&confirmed).expect("a lineage");
        assert_eq!(lineage.first, "backup-20230202T000000.000Z");
        fs::remove_file(first.join(REVISIONS_FILE)).expect("removed");
        assert_eq!(keep(2024, 1, [9, 9]), (first, false));
    }

    /// Goal: the oldest backups and abandoned parts go. The newest backups stay, and so do every other name and
    /// the backups of another or an unknown history. Two unknown histories are not equal.
    #[test]
    fn prunes_only_old_backups() {
        let root = tempfile::tempdir().expect("a directory");
        let newest = at(root.path()).next();
        let label = |backup: &Path, id| fs::write(backup.join(HISTORY_FILE), id).expect("written");
        let gone = [
            "backup-20200101T000000.000Z",
            "backup-20200103T000000.000Z.part",
        ];
        let (foreign, unknown) = ("backup-20180101T000000.000Z", "backup-20170101T000000.000Z");
        let kept = [
            foreign,
            unknown,
            "backup-20200102T000000.000Z",
            "backup-20190101T000000.000Z.mine",
            "backup-99990101T000000.000Z",
            "backup-1",
            "archive",
        ];
        for name in gone.iter().chain(&kept) {
            fs::create_dir_all(root.path().join(name).join("inner")).expect("made");
            if *name != unknown {
                label(
                    &root.path().join(name),
                    if *name == foreign { "2" } else { "1" },
                );
            }
        }
        at(root.path()).remove_parts(&newest).expect("removed");
        assert!(!root.path().join(gone[1]).exists());
        fs::create_dir(&newest).expect("made");
        let prune = |keep| at(root.path()).prune(&newest, ID, keep, &|_| Some(Vec::new()));
        let [others, _] = prune(NonZeroUsize::MIN).expect("pruned");
        assert_eq!(others, [unknown, foreign, gone[0], kept[2]]);
        label(&newest, "1");
        let two = NonZeroUsize::new(2).expect("not zero");
        let [others, _] = prune(two).expect("pruned");
        assert_eq!(others, [unknown, foreign]);
        let exists = |name: &&str| root.path().join(name).exists();
        assert!(newest.exists() && kept.iter().all(exists));
        assert_eq!(
            root.path().read_dir().expect("listed").count(),
            kept.len() + 1
        );
    }
}
