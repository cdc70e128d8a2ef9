//! `kontiki backup`. A backup gets its name only when all its files are complete, durable and read back.

use std::fs;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use kontiki_client::{Client, NEVER, Retry, now};
use kontiki_datadir::checkpoint::PacedFile;
use kontiki_datadir::directory::DataDirectory;
use kontiki_datadir::identity;
use kontiki_datadir::private;
use kontiki_engine::base::{ClusterId, Instant, ShardId};
use kontiki_etcd::api::maintenance::SnapshotRequest;
use kontiki_etcd::api::pb::etcdserverpb::StatusRequest;
use kontiki_etcd::api::pb::kontiki::Shard;
use kontiki_etcd::backup::auth;
use kontiki_node::config::{self, Invocation};
use kontiki_node::server::{Manifest, SavedShard, check_backup};

use super::download::{download, file_error, require_single_endpoint};
use super::series::Series;
use crate::changes::Position;
use crate::changes::snapshot::{
    CORRUPT_SOURCE, has_corrupt_alarm, list_shards, open_database, v2_index,
};
use crate::changes::stream::read_header;
use crate::connect::flags::Flags;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::output::print_error;
use crate::terminal::{print_line, progress};

/// Longest wait for another backup into the same directory. If that backup hangs, a periodic job must fail.
const LOCK_TIMEOUT: Duration = Duration::from_mins(10);
const LOCK_PAUSE: Duration = Duration::from_millis(100);
/// Longest wait for a leader before a backup.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct Backup {
    /// New directory for the snapshots, or the archive of --follow
    pub(crate) directory: PathBuf,
    /// Save into a new subdirectory backup-TIME of DIRECTORY, and then remove all but this many of the same history
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
    /// Name the backups of --keep as `kontiki deploy` expects them: snapshot-TIME.db, a file unless there are shards
    #[arg(long, requires = "keep", hide = true)]
    as_snapshots: bool,
    /// Read the data directory of a stopped member instead of an endpoint; needs no leader and no login
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<String>,
    /// Directory of that member's log, if it is not inside --data-dir
    #[arg(long, value_name = "DIRECTORY", requires = "data_dir")]
    wal_dir: Option<String>,
}

/// Complete backup under a temporary name.
struct Saved {
    part: PathBuf,
    manifest: Manifest,
    /// Reason why it may lack acknowledged writes.
    doubt: Option<String>,
}

/// Counters of a backup that only rise within a history.
#[derive(Default)]
struct Revisions {
    /// Versions of the users and of the v2 tree.
    root: [i64; 2],
    shards: Vec<i64>,
}

impl Backup {
    pub(crate) fn run(self, flags: &Flags) -> Outcome {
        let series = &self.directory;
        if series.starts_with("s3:") {
            return Err(Failure::arguments(
                "only `kontiki backup --follow` writes to a bucket",
            ));
        }
        let Some(keep) = self.keep else {
            let saved = self.save(flags, &self.directory)?;
            return saved.publish(&self.series(), &self.directory);
        };
        private::create_dir_all(series).map_err(file_error(series))?;
        let _lock = lock(series, flags.command_timeout.unwrap_or(LOCK_TIMEOUT))?;
        let newest = self.series().next();
        self.series()
            .remove_parts(&newest)
            .map_err(file_error(series))?;
        let saved = self.save(flags, &newest)?;
        let measure = |backup: &Path| Some(Revisions::of(backup).ok()?.all());
        if let Some(doubt) = &saved.doubt {
            let kept =
                self.series()
                    .keep_unconfirmed(&saved.part, saved.manifest.history, &measure);
            return Err(match kept.map_err(file_error(series))? {
                (path, true) => unconfirmed(&path, doubt),
                (path, false) => Failure::error(format!(
                    "no backup was saved, because {} has a higher revision or is unreadable, and {doubt}. To save it all \
                     the same, move that backup away",
                    path.display()
                )),
            });
        }
        saved.publish(&self.series(), &newest)?;
        let kept = self
            .series()
            .prune(&newest, saved.manifest.history, keep, &measure);
        let [others, higher] = kept.map_err(file_error(series))?;
        if let Some((first, last)) = others.first().zip(others.last()) {
            print_error(format!(
                "Warning: {} has {} older backups of another or an unknown history, from {first} to {last}. --keep \
                 never removes them: delete them when you no longer need them",
                series.display(),
                others.len()
            ));
        }
        if !higher.is_empty() {
            print_error(format!(
                "Warning: the new backup lacks writes of these older ones, so they stay: {}",
                higher.join(", ")
            ));
        }
        Ok(())
    }

    fn series(&self) -> Series<'_> {
        Series {
            directory: &self.directory,
            has_snapshots: self.as_snapshots,
        }
    }

    /// Saves a backup beside the new `directory`, and reads it back.
    fn save(&self, flags: &Flags, directory: &Path) -> Outcome<Saved> {
        if let Some(data_dir) = &self.data_dir {
            let wal_dir = self.wal_dir.as_deref().unwrap_or_default();
            return with_part(directory, |part| {
                let manifest = save_stopped(data_dir, wal_dir, part)?;
                let revisions = check(part, &manifest)?;
                self.label(
                    part,
                    &manifest,
                    cluster_of_stopped(data_dir)?,
                    revisions,
                    true,
                )?;
                Ok((manifest, None))
            });
        }
        let mut client = flags.patient_client()?;
        require_single_endpoint(&mut client)?;
        let status = client.call(&StatusRequest {})?;
        let cluster = status.header.map(|header| ClusterId(header.cluster_id));
        let shards = list_shards(&mut client)?;
        let current = current_revisions(&mut client, &shards);
        let due = flags.command_timeout.map_or(NEVER, |time| now() + time);
        with_part(directory, |part| {
            let (manifest, is_confirmed) = save_running(&mut client, shards, part, due)?;
            let revisions = check(part, &manifest)?;
            let is_current = current.is_some_and(|current| {
                let mut pairs = current.iter().zip(&revisions.shards);
                pairs.all(|(current, saved)| current <= saved)
            });
            let doubt = if has_corrupt_alarm(&status) {
                Some(CORRUPT_SOURCE.to_owned())
            } else if is_confirmed || is_current {
                None
            } else {
                Some(format!(
                    "no leader has confirmed that {} has all acknowledged writes. Back up a member that has a leader",
                    client.endpoint()
                ))
            };
            self.label(part, &manifest, cluster, revisions, doubt.is_none())?;
            Ok((manifest, doubt))
        })
    }

    /// With `--keep`, notes which cluster and which history a backup is from, and its revisions.
    fn label(
        &self,
        part: &Path,
        manifest: &Manifest,
        cluster: Option<ClusterId>,
        revisions: Revisions,
        is_confirmed: bool,
    ) -> Outcome {
        if self.keep.is_none() {
            return Ok(());
        }
        let cluster = cluster.ok_or_else(|| Failure::error("the member has no cluster id"))?;
        Series::label(part, cluster, &revisions.all()).map_err(Failure::error)?;
        if manifest.history.is_some() {
            return Ok(());
        }
        self.series()
            .infer_history(part, cluster, revisions.shards, is_confirmed)
            .map_err(file_error(&self.directory))
    }
}

impl Saved {
    /// Gives the backup its name. An unconfirmed one may be the last copy of the data, but a periodic job must fail.
    fn publish(&self, series: &Series<'_>, directory: &Path) -> Outcome {
        series
            .publish(&self.part, directory)
            .map_err(file_error(directory))?;
        match &self.doubt {
            Some(doubt) => Err(unconfirmed(directory, doubt)),
            None => print_line(format!("Backup saved at {}", directory.display())),
        }
    }
}

impl Revisions {
    fn of(backup: &Path) -> Outcome<Revisions> {
        let mut revisions = Revisions::default();
        let paths = (0..).map(|id| Manifest::snapshot_path(backup, ShardId(id)));
        let whole = backup.is_file().then(|| backup.to_owned());
        for path in paths.take_while(|path| path.exists()).chain(whole) {
            let file = PacedFile(fs::File::open(&path).map_err(file_error(&path))?);
            let database = open_database(&file).map_err(Failure::error)?;
            if revisions.shards.is_empty() {
                let users = auth::version(&auth::import(&database).map_err(Failure::error)?);
                let v2 = v2_index(&database).map_err(Failure::error)?;
                revisions.root = [users, v2].map(u64::cast_signed);
            }
            let mut end = Position::default();
            end.read_snapshot(&database).map_err(Failure::error)?;
            revisions.shards.push(end.revision);
        }
        Ok(revisions)
    }

    fn all(&self) -> Vec<i64> {
        [&self.root[..], &self.shards].concat()
    }
}

fn unconfirmed(backup: &Path, doubt: &str) -> Failure {
    Failure::error(format!(
        "an unconfirmed backup is saved at {}, but {doubt}",
        backup.display()
    ))
}

/// Excludes other runs with `--keep`, which would remove this run's files. A file system without locks still gets its backup.
fn lock(series: &Path, timeout: Duration) -> Outcome<fs::File> {
    let directory = fs::File::open(series).map_err(file_error(series))?;
    let is_taken = || matches!(directory.try_lock(), Err(fs::TryLockError::WouldBlock));
    if is_taken() {
        let series = series.display();
        print_error(format!("Waiting for another backup into {series}"));
        let mut retry = Retry::every(LOCK_PAUSE).until(now() + timeout);
        while is_taken() {
            if !retry.wait() {
                return Err(Failure::error(format!(
                    "another backup still uses {series}: stop it, or raise --command-timeout"
                )));
            }
        }
    }
    Ok(directory)
}

/// Lets `save` fill a new directory beside `directory`. It returns the manifest and [`Saved::doubt`].
fn with_part(
    directory: &Path,
    save: impl FnOnce(&Path) -> Outcome<(Manifest, Option<String>)>,
) -> Outcome<Saved> {
    if directory.exists() {
        return Err(Failure::error(format!(
            "{} exists: choose a new directory",
            directory.display()
        )));
    }
    let part = directory.with_added_extension("part");
    if part.exists() {
        return Err(Failure::error(format!(
            "{} exists: remove it, unless another backup is running",
            part.display()
        )));
    }
    private::create_dir(&part).map_err(file_error(&part))?;
    // Ignore errors of the removal: the first error matters.
    let (manifest, doubt) = save(&part).inspect_err(|_| drop(fs::remove_dir_all(&part)))?;
    Ok(Saved {
        part,
        manifest,
        doubt,
    })
}

/// Stores the manifest, and reads the backup as a restore does.
fn check(backup: &Path, manifest: &Manifest) -> Outcome<Revisions> {
    manifest.store(backup).map_err(Failure::error)?;
    progress::show_io("reading back", || {
        check_backup(backup).map_err(|error| {
            Failure::error(format!(
                "no backup was saved, because it cannot be restored: {error}"
            ))
        })?;
        Revisions::of(backup)
    })
}

/// Returns the revision of each shard, if linearizable reads succeed. An etcd does not confirm its snapshots itself.
fn current_revisions(client: &mut Client, shards: &[Shard]) -> Option<Vec<i64>> {
    let settings = client.settings.clone();
    let is_patient = std::mem::take(&mut client.is_patient);
    client.settings.shard = None;
    client.settings.access.call_time = settings.access.call_time.min(CONFIRMATION_TIMEOUT);
    let read = |shard: &Shard| Some(read_header(client, &shard.prefix).ok()?.revision);
    let revisions = shards.iter().map(read).collect();
    (client.settings, client.is_patient) = (settings, is_patient);
    revisions
}

/// Also returns whether the member has reported that a leader has confirmed each snapshot.
fn save_running(
    client: &mut Client,
    listed: Vec<Shard>,
    directory: &Path,
    due: Instant,
) -> Outcome<(Manifest, bool)> {
    let (mut shards, mut history, mut is_confirmed) = (Vec::new(), None, true);
    for Shard { id, prefix, .. } in listed {
        client.settings.shard = (ShardId(id) != ShardId::ROOT).then_some(id);
        let path = Manifest::snapshot_path(directory, ShardId(id));
        let request = SnapshotRequest {
            is_of_all_shards: true,
        };
        let file = private::open(&path).map_err(file_error(&path))?;
        let last = download(client, request, &file, &path, due)?;
        if ShardId(id) == ShardId::ROOT {
            history = NonZeroU64::new(last.history);
        }
        is_confirmed &= last.is_confirmed;
        let sha256 = format!("{:x}", last.blob);
        shards.push(SavedShard { prefix, sha256 });
    }
    Ok((Manifest { shards, history }, is_confirmed))
}

fn save_stopped(data_dir: &str, wal_dir: &str, directory: &Path) -> Outcome<Manifest> {
    let flags = [
        format!("--data-dir={data_dir}"),
        format!("--wal-dir={wal_dir}"),
    ];
    let Invocation::Run(mut config, _) =
        config::parse(&flags, &[], None).map_err(Failure::arguments)?
    else {
        unreachable!("the flags request neither the help nor the version");
    };
    crate::member::plan_offline_memory(&mut config);
    progress::show_io("saving", || Manifest::save_stopped(&config, directory))
        .map_err(Failure::error)
}

fn cluster_of_stopped(data_dir: &str) -> Outcome<Option<ClusterId>> {
    let directory = DataDirectory::open(Path::new(data_dir)).map_err(Failure::error)?;
    let identity = identity::load(&directory).map_err(Failure::error)?;
    Ok(identity.map(|identity| identity.cluster))
}
