//! Workloads as YAML files that people read and edit. The keys of a file have the names of the flags and subcommands.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::ops::RangeInclusive;
use std::path::Path;
use std::str::FromStr;

use serde::Deserialize;
use serde_saphyr::{Spanned, UserMessageFormatter};

use super::keys::key_order;
use super::values::{COMPRESSION_MAX, size_bytes, value_size};
use super::{KeySpec, Kind, PrefixLoad, ValueSpec, WorkloadSpec};
use crate::flags::duration;
use crate::shape::RATE_MAX;

/// Each prefix has two digits in its keys.
pub(crate) const PREFIXES_MAX: usize = 100;
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Limit of all keys. A key of a `txn` takes 8 bytes of the generator's memory.
pub(crate) const KEYS_MAX: u64 = 100_000_000;
/// Limit of the watchers and of the leases of one prefix.
pub(crate) const COUNT_MAX: u64 = 1_000_000;
pub(crate) const KEY_BYTES_MAX: usize = 4_096;
/// The workload that comes with the program.
const KUBERNETES: &str = include_str!("kubernetes.yaml");

/// Keys of rates, each with the requests that one such operation takes. A grant is followed by a revocation, or by a put.
const RATES: [(&str, Kind, f64); 9] = [
    ("put", Kind::Put, 1.0),
    ("txn", Kind::Txn, 1.0),
    ("create", Kind::Create, 1.0),
    ("delete", Kind::Delete, 1.0),
    ("get", Kind::Get, 1.0),
    ("range", Kind::Range, 1.0),
    ("grant", Kind::Grant, 2.0),
    ("renew", Kind::Renew, 1.0),
    ("expire", Kind::Expiry, 2.0),
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    prefixes: Vec<Spanned<BTreeMap<String, Spanned<String>>>>,
}

/// Returns the load of a prefix whose other keys are missing in the file.
pub(crate) fn default_load() -> PrefixLoad {
    let keys = KeySpec::uniform("", 1_000);
    PrefixLoad {
        fill: true,
        ..PrefixLoad::new(Vec::new(), keys, ValueSpec::equal(256), 0)
    }
}

/// Reads a file, or the shipped workload. Its keys are below `prefix`, whatever prefixes it names.
pub(crate) fn read(
    path: &Path,
    prefix: &str,
    seed: u64,
    threads: usize,
) -> Result<WorkloadSpec, String> {
    let at_path = |why: &dyn Display| format!("{}: {why}", path.display());
    let mut bytes = Vec::new();
    if path == Path::new("kubernetes") {
        bytes.extend(KUBERNETES.bytes());
    } else {
        (File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)))
            .map_err(|error| {
            at_path(&format_args!(
                "{error}; name a workload file, or kubernetes"
            ))
        })?;
    }
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(at_path(&"a workload file has at most 1 MiB"));
    }
    let text = kontiki_host::text::decode(&bytes).map_err(|error| at_path(&error))?;
    let mut loads = parse(&text).map_err(|why| at_path(&why))?;
    for (index, load) in loads.iter_mut().enumerate() {
        load.keys.prefix = format!("{prefix}{index:02}/");
        load.seed = seed.wrapping_add((index as u64) << 16);
        if load.does(Kind::Expiry) {
            // Each thread sees the ends of its leases through a watcher of its own.
            load.watchers = load.watchers.max(threads as u64);
        }
        if load.watchers > 0 {
            load.add_room_for_stamps();
        }
    }
    let mut workload = WorkloadSpec {
        prefix: prefix.to_owned(),
        loads,
        stated_rate: None,
    };
    workload.stated_rate = Some(workload.weight_sum());
    Ok(workload)
}

fn parse(text: &str) -> Result<Vec<PrefixLoad>, String> {
    let options = serde_saphyr::options! { with_snippet: false };
    let document: Document =
        serde_saphyr::from_str_with_options(text, options).map_err(|error| {
            let error = kontiki_client::shown(&error.render_with_formatter(&UserMessageFormatter));
            format!("{error}; `kontiki-load run kubernetes --print-workload` shows the format")
        })?;
    let mut loads: Vec<PrefixLoad> = Vec::new();
    for entry in &document.prefixes {
        let mut load = default_load();
        for (key, text) in &entry.value {
            set(&mut load, key, &text.value).map_err(|why| {
                format!(
                    "line {}: {}: {why}",
                    text.referenced.line(),
                    key.escape_debug()
                )
            })?;
        }
        load.mix.retain(|(_, rate)| *rate > 0.0);
        if load.leases > 1
            && !load
                .mix
                .iter()
                .any(|it| matches!(it.0, Kind::Grant | Kind::Renew | Kind::Expiry))
        {
            // Clients renew a lease three times within its TTL.
            let rate = 3.0 * load.leases as f64 / load.lease_ttl_seconds as f64;
            load.mix.push((Kind::Renew, rate));
        }
        load.mix.sort_by_key(|(kind, _)| *kind);
        let fault = if !entry.value.contains_key("prefix") {
            "the key `prefix` is missing; add it"
        } else if loads.iter().any(|earlier| earlier.name == load.name) {
            "an earlier entry has the same prefix; merge the two"
        } else if loads.len() == PREFIXES_MAX {
            "a workload has at most 100 prefixes; merge some"
        } else if loads.iter().map(|it| it.keys.count).sum::<u64>() + load.keys.count > KEYS_MAX {
            "all prefixes together have at most 100 million keys; lower `keys`"
        } else if load.watched_keys > load.keys.count {
            "`watched-keys` exceeds `keys`; lower it"
        } else if load.does(Kind::Expiry) && (load.mix.len() > 1 || load.watched_keys > 0) {
            "`expire` needs a prefix without other rates and without `watched-keys`; move it to a prefix of its own"
        } else {
            loads.push(load);
            continue;
        };
        return Err(format!("line {}: {fault}", entry.referenced.line()));
    }
    match loads.iter().any(|load| !load.mix.is_empty()) {
        true => Ok(loads),
        false => Err("no prefix has an operation; add a rate such as `put: 100/s`".into()),
    }
}

fn set(load: &mut PrefixLoad, key: &str, text: &str) -> Result<(), String> {
    let whole = |bounds| number(text, "", bounds, "a whole number");
    let switch = || match text.to_lowercase().as_str() {
        "true" | "yes" | "on" => Ok(true),
        "false" | "no" | "off" => Ok(false),
        _ => Err(format!("{text:?} is neither true nor false")),
    };
    match key {
        "prefix" if text.contains(char::is_control) => {
            return Err("remove the control characters".into());
        }
        "prefix" => text.clone_into(&mut load.name),
        "keys" => load.keys.count = whole(1..=KEYS_MAX)?,
        "key-size" => {
            load.keys.size_bytes = (size_bytes(text).filter(|size| *size <= KEY_BYTES_MAX))
                .ok_or_else(|| {
                    format!("{text:?} is not a size such as 64, of at most {KEY_BYTES_MAX} B")
                })?;
        }
        "order" => load.keys.order = key_order(text)?,
        "fill" => load.fill = switch()?,
        "value-size" => {
            let sizes = value_size(text)?;
            (load.values.size_min, load.values.size_max) = (sizes.size_min, sizes.size_max);
        }
        "changed" => load.values.changed = number(text, "%", 0.0..=100.0, "a share")? / 100.0,
        "compression" => {
            load.values.compression = number(text, "", 1.0..=COMPRESSION_MAX, "a factor")?
        }
        "range-keys" => load.range_keys = whole(1..=KEYS_MAX)?,
        "serializable" => load.serializable = switch()?,
        "watchers" => load.watchers = whole(0..=COUNT_MAX)?,
        "watched-keys" => load.watched_keys = whole(0..=COUNT_MAX)?,
        "watch-streams" => load.watch_streams = whole(1..=COUNT_MAX)?,
        "previous-values" => load.previous_values = switch()?,
        "leases" => load.leases = whole(1..=COUNT_MAX)?,
        "ttl" if duration(text)?.as_secs() == 0 => return Err("it must be at least 1s".into()),
        "ttl" => load.lease_ttl_seconds = duration(text)?.as_secs().cast_signed(),
        _ if let Some((_, kind, requests)) = RATES.iter().find(|(name, ..)| *name == key) => {
            load.mix.push((
                *kind,
                requests * number(text, "/s", 0.0..=RATE_MAX, "a rate")?,
            ));
        }
        _ if key.contains("compact") => {
            return Err(
                "a file cannot order a compaction, which affects all keys; use --compact-every"
                    .into(),
            );
        }
        _ => {
            let known = entries(load).into_iter().map(|(known, _)| known);
            let nearest = known.min_by_key(|known| strsim::damerau_levenshtein(known, key));
            return Err(format!(
                "unknown key; the most similar one is `{}`",
                nearest.unwrap_or_default()
            ));
        }
    }
    Ok(())
}

fn number<T: FromStr + PartialOrd + Display>(
    text: &str,
    unit: &str,
    bounds: RangeInclusive<T>,
    what: &str,
) -> Result<T, String> {
    let number = text
        .strip_suffix(unit)
        .and_then(|number| number.trim().replace('_', "").parse().ok());
    let (first, last) = (bounds.start(), bounds.end());
    let remedy = if text.ends_with(unit) {
        String::new()
    } else {
        format!("; end it with {unit}")
    };
    (number.filter(|number| bounds.contains(number)))
        .ok_or_else(|| format!("{text:?} is not {what} from {first}{unit} to {last}{unit}{remedy}"))
}

/// Returns all keys of a prefix with their values.
fn entries(load: &PrefixLoad) -> Vec<(&'static str, String)> {
    let rounded = |value: f64| format!("{value:.3e}").parse().unwrap_or(value);
    let ValueSpec {
        size_min,
        size_max,
        changed,
        compression,
    } = load.values;
    let largest = if size_min < size_max {
        format!("-{size_max}")
    } else {
        String::new()
    };
    let mut entries = vec![
        // A string of JSON is one of YAML too.
        ("prefix", serde_json::Value::from(&*load.name).to_string()),
        ("keys", load.keys.count.to_string()),
        ("key-size", load.keys.size_bytes.to_string()),
        ("order", load.keys.order.to_string()),
        ("fill", load.fill.to_string()),
        ("value-size", format!("{size_min}{largest}")),
        ("changed", format!("{}%", rounded(100.0 * changed))),
        ("compression", rounded(compression).to_string()),
    ];
    entries.extend(RATES.map(|(name, kind, requests)| {
        (name, format!("{}/s", rounded(load.weight(kind) / requests)))
    }));
    entries.extend([
        ("range-keys", load.range_keys.to_string()),
        ("serializable", load.serializable.to_string()),
        ("watchers", load.watchers.to_string()),
        ("watched-keys", load.watched_keys.to_string()),
        ("watch-streams", load.watch_streams.to_string()),
        ("previous-values", load.previous_values.to_string()),
        ("leases", load.leases.to_string()),
        ("ttl", format!("{}s", load.lease_ttl_seconds)),
    ]);
    entries
}

/// Returns loads as a file, without most default values. `comment` gets the index of a load and a key.
pub(crate) fn text(
    loads: &[PrefixLoad],
    comment: impl Fn(usize, &str) -> Option<&'static str>,
) -> String {
    let defaults = entries(&default_load());
    let mut text = "prefixes:\n".to_owned();
    for (index, load) in loads.iter().enumerate() {
        for ((key, value), (_, default)) in entries(load).into_iter().zip(&defaults) {
            if value != *default || matches!(key, "prefix" | "keys" | "value-size") {
                let mark = if key == "prefix" { '-' } else { ' ' };
                let comment = comment(index, key).map_or_default(|it| format!("  # {it}"));
                text += &format!("  {mark} {key}: {value}{comment}\n");
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: each fault gets its line and its remedy.
    #[test]
    fn faults() {
        for (line, expected) in [
            (
                "wachers: 1",
                "line 4: wachers: unknown key; the most similar one is `watchers`",
            ),
            ("get: 5", "line 4: get: \"5\" is not a rate from 0/s"),
            ("get: nan/s", "line 4: get:"),
            (
                "value-size: 1 GB",
                "line 4: value-size: \"1 GB\" is not a size",
            ),
            (
                "changed: 120%",
                "line 4: changed: \"120%\" is not a share from 0% to 100%",
            ),
            ("compression: 0.5", "line 4: compression:"),
            (
                "compact-every: 1s",
                "line 4: compact-every: a file cannot order",
            ),
            ("put: 2/s", "line 4"),
            ("ttl: 0s", "line 4: ttl: it must be"),
            ("keys: [1]", "line 4"),
            ("expire: 1/s", "line 2: `expire` needs"),
            ("\n  - prefix: /a/", "line 5: an earlier entry"),
            ("\nrate: 5", "line 5"),
        ] {
            let error = parse(&format!(
                "prefixes:\n  - prefix: /a/\n    put: 1/s\n    {line}\n"
            ))
            .expect_err(line);
            assert!(
                error.contains(expected) && !error.contains("Option"),
                "{line}: {error}"
            );
        }
    }

    /// Goal: usual spellings have their meaning, and leases without a rate are kept alive.
    #[test]
    fn spellings() {
        let load =
            |keys| parse(&format!("prefixes: [{{prefix: a, get: 1/s, {keys}}}]")).expect(keys);
        for (usual, plain) in [
            (
                "value-size: 10KB-1Mi, key-size: 1_000",
                "value-size: 10000-1048576, key-size: 1000",
            ),
            ("keys: 10_000, put: 1_000/s", "keys: 10000, put: 1000/s"),
            (
                "fill: no, serializable: On",
                "fill: false, serializable: true",
            ),
            ("leases: 500", "leases: 500, renew: 25/s"),
        ] {
            assert_eq!(load(usual), load(plain));
        }
    }

    /// Goal: a workload with any value changed, or with any character, reads the same after printing, or is rejected.
    #[test]
    fn mutations() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut accepted, letters) = (
            0,
            Vec::from_iter("0159.-e%/:\"'\\#&*![{\n\t \u{e9}\u{2028}".chars()),
        );
        for _ in 0..500 {
            let mut mutated = KUBERNETES.to_owned();
            mutated.insert(
                random.usize(..mutated.len()),
                letters[random.usize(..letters.len())],
            );
            if let Ok(loads) = parse(&mutated) {
                let printed = text(&loads, |_, _| Some("guessed"));
                let again = parse(&printed).expect(&printed);
                assert_eq!(text(&again, |_, _| Some("guessed")), printed);
                accepted += usize::from(again == loads);
            }
        }
        assert!(accepted > 50, "{accepted}");
    }
}
