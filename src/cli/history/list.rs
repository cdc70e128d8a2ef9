//! `kontiki history`: one line for each change of a key or a prefix, from a cluster or an archive.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::process::ExitCode;

use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use kontiki_engine::keyspace::revision::FIRST_MAIN;
use kontiki_etcd::api::pb::mvccpb::{Event, KeyValue};
use serde_json::json;

use super::ArchiveFlags;
use super::cluster::{Cluster, Watch, compacted};
use super::diff::diff;
use super::scope::{Range, Scope};
use super::spool::{Spool, scratch_error};
use super::text::{Lines, size};
use crate::backup::archive::{Goal, Reader, parse_time};
use crate::changes::time_text;
use crate::connect::flags::{Flags, Format};
use crate::connect::keys::{after, bytes, prefix_range};
use crate::terminal::failure::{Failure, Outcome, finish};
use crate::terminal::progress;

/// Revision of the first change of any store.
const FIRST_CHANGE: i64 = FIRST_MAIN + 1;
/// Keys whose last values `--diff` can find in its temporary file. Each takes about 50 bytes of memory.
const DIFF_KEYS_MAX: usize = 10_000_000;

#[derive(clap::Args)]
pub(crate) struct History {
    /// Key whose changes are listed
    key: OsString,
    /// List all keys that begin with the key
    #[arg(long)]
    prefix: bool,
    /// First revision to list; with --from also a time, such as 2027-01-31T14:05:00Z
    #[arg(long, value_name = "POINT", value_parser = parse_point)]
    since: Option<Goal>,
    /// Last revision to list; with --from also a time
    #[arg(long, value_name = "POINT", value_parser = parse_point)]
    until: Option<Goal>,
    /// Show how each value has changed
    #[arg(long)]
    diff: bool,
    #[command(flatten)]
    archive: ArchiveFlags,
    #[command(flatten)]
    flags: Flags,
}

/// Prints the changes of a revision once their number is known.
struct Listing {
    out: Lines,
    is_json: bool,
    shows_diffs: bool,
    has_begun: bool,
    is_empty: bool,
    /// Number and time of the revision in `changes`.
    revision: (i64, Option<i64>),
    changes: Spool,
}

/// Last value of each key, in a temporary file.
struct Values {
    file: File,
    size_bytes: u64,
    /// Offset and size, by a digest of the key.
    places: BTreeMap<[u8; 16], (u64, usize)>,
}

impl History {
    pub(crate) fn run(self) -> ExitCode {
        finish(self.list())
    }

    fn list(&self) -> Outcome {
        if !matches!(self.flags.write_out, Format::Simple | Format::Json) {
            return Err(Failure::unsupported("use --write-out simple or json"));
        }
        if let (Some(Goal::Revision(since)), Some(Goal::Revision(until)))
        | (Some(Goal::Time(since)), Some(Goal::Time(until))) = (self.since, self.until)
            && since > until
        {
            return Err(Failure::arguments(
                "--since is later than --until: swap them",
            ));
        }
        let range = match bytes(&self.key) {
            key if self.prefix => prefix_range(&key),
            key if key.is_empty() => {
                return Err(Failure::arguments(
                    "the key is empty: add --prefix for all keys",
                ));
            }
            key => (key.clone(), after(&key)),
        };
        let mut listing = Listing {
            out: Lines::new(self.flags.hex),
            is_json: self.flags.write_out == Format::Json,
            shows_diffs: self.diff,
            has_begun: false,
            is_empty: true,
            revision: (0, None),
            changes: Spool::default(),
        };
        let until_ms = match self.until {
            Some(Goal::Time(time_ms)) => Some(time_ms),
            _ => None,
        };
        let listed = match self.archive.open(until_ms)? {
            Some(reader) => self.list_archive(&reader, range, &mut listing),
            None => self.list_cluster(range, &mut listing),
        };
        let listed = listed.and_then(|()| listing.finish());
        listed.and(listing.out.flush())
    }

    fn list_cluster(&self, range: Range, listing: &mut Listing) -> Outcome {
        let [since, until] = [self.since, self.until].map(|point| match point {
            None => Ok(None),
            Some(Goal::Revision(number)) => Ok(Some(number)),
            Some(_) => Err(Failure::arguments(
                "a cluster keeps no times: name a revision, or read a continuous backup with --from ARCHIVE",
            )),
        });
        let (since, until) = (since?, until?);
        let mut cluster = Cluster::connect(&self.flags, range)?;
        if let Some(since) = since.filter(|since| since - 1 > cluster.revision) {
            return Err(cluster.future(since));
        }
        let last = cluster.revision.min(until.unwrap_or(i64::MAX));
        let watch = Watch {
            first: since.unwrap_or(0).max(FIRST_CHANGE),
            last,
            skips_compacted: since.is_none(),
            wants_previous: self.diff,
            ..Watch::default()
        };
        let title = |first| match since.is_none() && first > FIRST_CHANGE {
            true => {
                format!("revisions {first} to {last}; the cluster has compacted all earlier ones")
            }
            false if first > last => format!("the cluster has no revision after {last}"),
            false => format!("revisions {first} to {last}"),
        };
        let first = progress::show("reading the history", || {
            cluster.changes(watch, &mut |first, change, previous| {
                listing.begin(|| title(first))?;
                listing.add(None, change, previous.cloned())
            })
        })?;
        if first > last.max(FIRST_CHANGE) && since.is_none() && until == Some(last) {
            return Err(compacted(last));
        }
        listing.begin(|| title(first))
    }

    fn list_archive(&self, reader: &Reader, range: Range, listing: &mut Listing) -> Outcome {
        let scope = Scope::new(range, &reader.prefixes(), self.flags.shard)?;
        let (shard, until) = (scope.shard, self.until.unwrap_or(Goal::Newest));
        let (begin, begin_ms) = reader.begin(shard);
        let (start, since_ms) = match self.since {
            Some(Goal::Revision(number)) => (number.max(FIRST_CHANGE) - 1, i64::MIN),
            Some(Goal::Time(time_ms)) => (reader.revision_before(shard, time_ms), time_ms),
            _ => (begin, i64::MIN),
        };
        reader.require(shard, start)?;
        if let Goal::Revision(last) = until
            && last < begin
        {
            reader.require(shard, last)?;
        }
        listing.begin(|| {
            format!(
                "{} begins after revision {begin}, at {}, and ends with revision {}",
                reader.title(),
                time_text(begin_ms),
                reader.end(shard)
            )
        })?;
        progress::show("reading the archive", || {
            let is_wanted = |key: &[u8]| scope.contains(key);
            let mut values = self.diff.then(Values::new).transpose()?;
            if let Some(values) = &mut values {
                let keep = &mut |change: &KeyValue| values.replace(change).map(drop);
                reader.state(shard, Goal::Revision(start), &is_wanted, keep)?;
            }
            reader.changes(shard, start, until, &is_wanted, &mut |change, time_ms| {
                let previous = values
                    .as_mut()
                    .map_or(Ok(None), |all| all.replace(change))?;
                match time_ms < since_ms {
                    true => Ok(()),
                    false => listing.add(Some(time_ms), change, previous),
                }
            })
        })
    }
}

impl Listing {
    /// Says once where the history begins.
    fn begin(&mut self, title: impl Fn() -> String) -> Outcome {
        match (std::mem::replace(&mut self.has_begun, true), self.is_json) {
            (true, _) => {}
            (false, true) => eprintln!("{}", title()),
            (false, false) => self.out.push(title())?,
        }
        Ok(())
    }

    fn add(
        &mut self,
        time_ms: Option<i64>,
        change: &KeyValue,
        previous: Option<KeyValue>,
    ) -> Outcome {
        if change.mod_revision != self.revision.0 {
            self.print_revision()?;
            self.revision = (change.mod_revision, time_ms);
        }
        if std::mem::take(&mut self.is_empty) && !self.is_json {
            let time = time_ms.map_or(String::new(), |_| format!("{:26}", "time"));
            self.out
                .push(format!("  revision  {time}kind       size     keys  key"))?;
        }
        self.changes.push(&Event {
            kv: Some(change.clone()),
            prev_kv: previous,
            ..Event::default()
        })
    }

    fn finish(&mut self) -> Outcome {
        match self.is_empty && !self.is_json {
            true => self.out.push("no changes"),
            false => self.print_revision(),
        }
    }

    fn print_revision(&mut self) -> Outcome {
        let count = self.changes.count;
        for event in std::mem::take(&mut self.changes).read::<Event>()? {
            let Event { kv, prev_kv, .. } = event?;
            self.print(&kv.unwrap_or_default(), prev_kv.as_ref(), count)?;
        }
        Ok(())
    }

    fn print(&mut self, change: &KeyValue, previous: Option<&KeyValue>, count: u64) -> Outcome {
        let (revision, time) = (self.revision.0, self.revision.1.map(time_text));
        let kind = match change.version {
            0 => "delete",
            1 => "create",
            _ => "update",
        };
        let lines = match previous {
            _ if !self.shows_diffs => Vec::new(),
            Some(previous) => diff(&previous.value, &change.value),
            None if change.version == 1 => diff(&[], &change.value),
            None => {
                let note = "(the value before this change is compacted)".to_owned();
                [vec![note], diff(&[], &change.value)].concat()
            }
        };
        if self.is_json {
            let encoded = |bytes| BASE64_STANDARD.encode::<&[u8]>(bytes);
            let mut object = json!({
                "revision": revision, "time": time, "kind": kind, "size": change.value.len(), "keys": count,
                "key": encoded(&change.key), "lease": change.lease,
                "value": (change.version > 0).then(|| encoded(&change.value)),
            });
            if self.shows_diffs {
                object["previous_value"] = json!(previous.map(|previous| encoded(&previous.value)));
                object["diff"] = json!(lines);
            }
            return self.out.push(object);
        }
        let time = time.map_or(String::new(), |time| time + "  ");
        let size = match change.version {
            0 => "-".to_owned(),
            _ => size(change.value.len()),
        };
        let key = self.out.key(&change.key);
        self.out.push(format_args!(
            "{revision:>10}  {time}{kind}  {size:>7}  {count:>7}  {key}"
        ))?;
        lines
            .iter()
            .try_for_each(|line| self.out.push(format_args!("    {line}")))
    }
}

impl Values {
    fn new() -> Outcome<Values> {
        Ok(Values {
            file: tempfile::tempfile().map_err(scratch_error)?,
            size_bytes: 0,
            places: BTreeMap::new(),
        })
    }

    /// Applies a change, and returns the value before it.
    fn replace(&mut self, change: &KeyValue) -> Outcome<Option<KeyValue>> {
        let id = digest(&SHA256, &change.key);
        let id = *id.as_ref().first_chunk().expect("a digest has 32 bytes");
        let previous = self.places.remove(&id);
        if change.version > 0 {
            if self.places.len() >= DIFF_KEYS_MAX {
                return Err(Failure::error(format!(
                    "--diff follows at most {DIFF_KEYS_MAX} keys of an archive: name a longer prefix"
                )));
            }
            let written = self.file.write_all_at(&change.value, self.size_bytes);
            written.map_err(scratch_error)?;
            self.places
                .insert(id, (self.size_bytes, change.value.len()));
            self.size_bytes += change.value.len() as u64;
        }
        let Some((offset, size_bytes)) = previous else {
            return Ok(None);
        };
        let mut value = vec![0; size_bytes];
        self.file
            .read_exact_at(&mut value, offset)
            .map_err(scratch_error)?;
        Ok(Some(KeyValue {
            value: value.into(),
            ..KeyValue::default()
        }))
    }
}

/// A number is always a revision, because revisions can be as large as Unix seconds.
fn parse_point(text: &str) -> Result<Goal, &'static str> {
    match text.trim().parse() {
        Ok(number @ 0..) => Ok(Goal::Revision(number)),
        _ => parse_time(text).map(Goal::Time).map_err(
            |_| "write a revision, a time with its zone such as 2027-01-31T14:05:00Z, or @ and Unix seconds",
        ),
    }
}
