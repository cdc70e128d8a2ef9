//! Checks of new settings against a host and its data, made before any member stops. No I/O.

use kontiki_client::shell::quote;
use kontiki_engine::base::advice::{Advice, Latencies, RETRANSMISSION_MS_SHORT};
use kontiki_engine::base::limits::QUOTA_BYTES_DEFAULT;
use kontiki_etcd::api::pb::kontiki::TimeoutsResponse;
use kontiki_etcd::api::pb::kontiki::timeout_policy::Kind as Policy;
use kontiki_node::config::{Kind, Value, flags};

use super::error::Error;
use super::files::{BACKUP_PROCESS_PATH, DROP_IN_PATH};
use super::inventory::{Host, Inventory};
use super::outputs;
use super::plan::Facts;
use super::report::{Report, unit_settings};
use super::setting_files::{self, COPY_PREFIX};

const QUOTA: &str = "quota-backend-bytes";
const ELECTION: &str = "election-timeout";
const BUDGET: &str = "memory-budget-bytes";
/// Least `max-request-bytes`. A lower value was probably meant in another unit.
pub(super) const REQUEST_BYTES_MIN: u64 = 1 << 10;
/// Room that a lowered quota must leave above the data.
const QUOTA_ROOM_BYTES: u64 = 1 << 20;
/// Room that a lowered memory budget must leave above the data, for the rest of the process.
const MEMORY_ROOM_BYTES: u64 = 64 << 20;
pub(super) const TOO_FEW_VOTERS: &str =
    "with fewer than 3 members, the failure of any host stops the cluster";
/// Log destinations that are not files.
const LOG_STREAMS: [&str; 4] = ["default", "stderr", "stdout", "systemd/journal"];

/// Size of a cluster's data. The quota counts the plain size, and the memory budget the stored one.
#[derive(Clone, Copy, Default)]
pub(super) struct DataSize {
    pub(super) plain_bytes: u64,
    pub(super) stored_bytes: u64,
}

/// Rejects a limit that is lowered too far. Only the leader enforces limits, so a restart would show the fault too late.
pub(super) fn limits(
    inventory: &Inventory,
    host: &Host,
    report: &Report,
    data: DataSize,
) -> Result<(), Error> {
    let (old, new) = (
        unit_settings(&report.text(DROP_IN_PATH)),
        inventory.config(host),
    );
    for (name, limit, default, needed) in [
        (
            QUOTA,
            new.limits.quota_bytes,
            QUOTA_BYTES_DEFAULT.unsigned_abs(),
            data.plain_bytes + QUOTA_ROOM_BYTES,
        ),
        (
            BUDGET,
            new.memory_budget_bytes,
            u64::MAX,
            data.stored_bytes + MEMORY_ROOM_BYTES,
        ),
        (
            "max-request-bytes",
            Some(new.limits.request_size_bytes_max),
            u64::MAX,
            REQUEST_BYTES_MIN,
        ),
        (
            "max-txn-ops",
            Some(new.limits.txn_operations_max),
            u64::MAX,
            1,
        ),
    ] {
        let before = match old.get(name).map(|text| Value::parse(Kind::Uint, text)) {
            None | Some(Ok(Value::Uint(0))) => default,
            Some(Ok(Value::Uint(bytes))) => bytes,
            // A negative quota is unlimited.
            Some(_) => u64::MAX,
        };
        at_least(host, name, limit, before.min(needed))?;
    }
    Ok(())
}

/// Rejects an election timeout that `kontiki timeouts set` would reject, unless the host already has it or a shorter one.
/// Without a leader's measurements, the limit is that of an ideal network and disk.
pub(super) fn election_timeout(
    inventory: &Inventory,
    host: &Host,
    report: &Report,
    leader: Option<&TimeoutsResponse>,
) -> Result<(), Error> {
    let ideal = Advice::new(Latencies {
        round_trip_ms_usual: 0.0,
        round_trip_ms_tail: 0.0,
        sync_ms_tail: 0.0,
        retransmission_ms: RETRANSMISSION_MS_SHORT,
    });
    let shortest_ms = match leader {
        Some(leader) => leader.shortest_election_ms.min(leader.election_ms),
        None => ideal.map_or(0, |advice| advice.election_ms),
    };
    let [old, new] = [
        unit_settings(&report.text(DROP_IN_PATH)),
        inventory.settings_of(host),
    ]
    .map(|settings| {
        let default = flags::find(ELECTION).map(|flag| flag.default);
        match Value::parse(
            Kind::Uint,
            settings.get(ELECTION).map(String::as_str).or(default)?,
        ) {
            Ok(Value::Uint(ms)) => Some(ms),
            _ => None,
        }
    });
    match new.zip(old) {
        Some((new, old)) if new < shortest_ms.min(old) => {
            Err(Error::ShortTimeout(host.name.clone(), shortest_ms))
        }
        _ => Ok(()),
    }
}

/// Returns a warning if a new cluster may lack the timeouts of the old cluster. `found` is from any member that responds.
pub(super) fn lost_timeouts(found: Option<&TimeoutsResponse>) -> Option<String> {
    let remedy = match found.and_then(|found| found.policy) {
        None => "If you had set any, set them again".into(),
        Some(policy) if policy.kind() == Policy::Auto => {
            "Afterwards, run `kontiki timeouts auto`".into()
        }
        Some(policy) if policy.kind() == Policy::Fixed => format!(
            "Afterwards, run `kontiki timeouts set --heartbeat-interval {} --election-timeout {}`",
            policy.heartbeat_ms, policy.election_ms
        ),
        Some(_) => return None,
    };
    Some(format!(
        "the new cluster lacks the timeouts of `kontiki timeouts` and `kontiki tune`. {remedy}"
    ))
}

/// Rejects limits under which a new cluster would begin full. `data` is the output of `kontiki verify`.
pub(super) fn room(inventory: &Inventory, host: &Host, data: &Report) -> Result<(), Error> {
    let ends = outputs::shards(data);
    let entries = ends.iter().map(|end| end.last_entry);
    let config = inventory.config(host);
    // Each shard has the whole quota.
    let largest = entries
        .clone()
        .map(|last| last.keyspace_bytes)
        .max()
        .ok_or_else(|| Error::NoLog(host.name.clone()))?;
    at_least(
        host,
        QUOTA,
        config.limits.quota_bytes,
        largest + QUOTA_ROOM_BYTES,
    )?;
    let stored = entries.map(|last| last.stored_bytes.unwrap_or(last.keyspace_bytes));
    at_least(
        host,
        BUDGET,
        config.memory_budget_bytes,
        stored.sum::<u64>() + MEMORY_ROOM_BYTES,
    )
}

fn at_least(host: &Host, name: &'static str, limit: Option<u64>, needed: u64) -> Result<(), Error> {
    match limit {
        Some(limit) if limit < needed => Err(Error::Limit {
            host: host.name.clone(),
            name,
            limit,
            needed,
        }),
        _ => Ok(()),
    }
}

/// Rejects other shard prefixes than the data has. As for a member, the setting may be left out.
pub(super) fn prefixes(inventory: &Inventory, host: &Host, report: &Report) -> Result<(), Error> {
    let wanted = inventory.config(host).placement.prefixes;
    match report.identity().map(|identity| identity.prefixes) {
        Some(found) if !wanted.is_empty() && wanted.texts() != found => {
            Err(Error::Prefixes(host.name.clone(), found.join(",")))
        }
        _ => Ok(()),
    }
}

/// Rejects hosts of two clusters. After a recovery, lost hosts may return with a majority of the old cluster.
pub(super) fn one_cluster(
    hosts: &[(&Host, Facts, &Report)],
    rejoin: &[String],
) -> Result<(), Error> {
    let keeps_data = |host: &Host| !host.retired && !rejoin.contains(&host.name);
    let counted = hosts
        .iter()
        .filter(|(host, facts, _)| facts.serves || keeps_data(host));
    same_cluster(counted.map(|&(host, _, report)| (host, report)))
}

pub(super) fn same_cluster<'a>(
    hosts: impl Iterator<Item = (&'a Host, &'a Report)>,
) -> Result<(), Error> {
    let mut known = hosts.filter_map(|(host, report)| Some((host, report.identity()?.cluster)));
    let Some((first, id)) = known.next() else {
        return Ok(());
    };
    match known.find(|(_, cluster)| *cluster != id) {
        Some((other, ..)) => Err(Error::TwoClusters(first.name.clone(), other.name.clone())),
        None => Ok(()),
    }
}

/// Returns the calls of `host.sh` that check the files and names in settings, unless the host has started with them.
pub(super) fn file_calls(inventory: &Inventory, host: &Host, report: &Report) -> String {
    let old = unit_settings(&(report.text(BACKUP_PROCESS_PATH) + &report.text(DROP_IN_PATH)));
    let is_new = |name: &str, value: &String| old.get(name) != Some(value) || report.has("changed");
    let continuous = inventory.continuous_backup_on(host);
    let mut settings = inventory.settings_of(host);
    settings.extend(
        continuous
            .into_iter()
            .flat_map(|backup| backup.settings.clone()),
    );
    let mut calls = String::new();
    for (name, value) in settings.iter().filter(|(name, value)| is_new(name, value)) {
        let read = setting_files::locate(name, value).1;
        let (access, paths): (_, Vec<&str>) = match name.as_str() {
            "audit-log" => ("write", vec![value]),
            "log-outputs" => ("write", value.split(',').map(str::trim).collect()),
            _ => ("read", read.iter().map(|file| &*file.host_path).collect()),
        };
        for path in paths {
            let is_exempt = ["/dev/", COPY_PREFIX]
                .iter()
                .any(|start| path.starts_with(start));
            if !path.is_empty() && !is_exempt && !LOG_STREAMS.contains(&path) {
                calls += &format!("check_{access} {name} {}\n", quote(path));
            }
        }
    }
    // Backups dial their own member as any client does.
    if let Some(name) = host
        .own_name
        .as_ref()
        .filter(|_| inventory.server_ca.is_some())
        && (inventory.backup.is_some() || continuous.is_some())
        && (is_new("advertise-client-urls", &host.advertised_url())
            || !report.digests().contains_key("/etc/kontiki/backup.pem"))
    {
        calls += &format!("check_lookup {} {}\n", quote(name), host.address);
    }
    calls
}

/// Returns the calls of `host.sh` that check the addresses, ports and log disk. They need no package.
pub(super) fn layout_calls(host: &Host) -> String {
    let mut calls = String::from_iter(
        host.peer_address
            .map(|address| format!("check_address {address}\n")),
    );
    for socket in [host.client_socket(), host.peer_socket()] {
        calls += &format!("check_port '{socket}'\n");
    }
    calls + "check_log_disk\n"
}

/// Returns a warning if `root-password-file` may lock out the clients of restored or migrated data.
pub(super) fn users(inventory: &Inventory, restores: bool) -> Option<&'static str> {
    inventory.root_password_file.as_ref()?;
    match restores {
        true => Some(
            "root-password-file also applies to the restored data. Root gets that password, and clients without a \
             user in the backup are locked out",
        ),
        false => inventory.migrating().and(Some(
            "after `kontiki migrate finish`, root has the password in root-password-file. If clients log in as root, \
             put the source's password into that file",
        )),
    }
}

/// Returns a warning if another number of members would tolerate more failures, or as many with fewer hosts.
pub(super) fn voters(count: usize) -> Option<String> {
    match count {
        1 | 2 => Some(TOO_FEW_VOTERS.into()),
        _ if count.is_multiple_of(2) => Some(format!(
            "{count} members tolerate no more failures than {}; use an odd number",
            count - 1
        )),
        _ => None,
    }
}
