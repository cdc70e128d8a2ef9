//! Reasons why a deployment stops, each with the next step for the operator.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use kontiki_client::ClientError;
use kontiki_client::advice::findings::Finding;
use kontiki_datadir::directory::DirectoryError;
use kontiki_host::absence::Absence;
use kontiki_host::permission;
use kontiki_host::tls::TlsError;
use kontiki_node::server::{RestoreError, SettingFileError};

use super::authority::Flaw;
use super::inventory::Fault;
use super::survivors::Doubt;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}: {1}")]
    File(PathBuf, io::Error),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("{0}: {1}")]
    Inventory(PathBuf, Fault),
    #[error("another kontiki deploy uses {0}; wait until it exits")]
    Locked(PathBuf),
    #[error(
        "{0} is neither a Debian package nor a release archive; make-deb and make-archive in tools/deploy make them"
    )]
    NoPackage(PathBuf),
    #[error(
        "{0} must be UTF-8 text with a profile [default] that has aws_access_key_id and aws_secret_access_key"
    )]
    Credentials(PathBuf),
    #[error(
        "settings of {0}: {1}\nA relative path names a file beside the inventory; for a file of the host, use an absolute path"
    )]
    SettingFile(String, Box<Error>),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(
        "{0}: the certificate lacks {1}, which {2}; use one with that subjectAltName, or correct the inventory"
    )]
    MissingName(PathBuf, String, String),
    #[error(
        "on this machine, {0} must resolve to {1}, and to no other host of the inventory; correct DNS, /etc/hosts or `names`"
    )]
    Lookup(String, IpAddr),
    #[error(
        "backups or the gateways would reject the new server certificate of {0}, because it has another CA or lacks the name that they dial. First deploy only the new `names`, and a `server-ca` with the old and the new CA. To accept their outage instead, take `clients` and the backups out for this run"
    )]
    GatewayTrust(String),
    #[error(
        "{} has a certificate of `server-ca`, so that CA could admit clients or peers: leave only the cluster's own CA in that file", .0.display()
    )]
    SharedServerCa(PathBuf),
    #[error(transparent)]
    RootPassword(#[from] SettingFileError),
    #[error(
        "the continuous backup on {0} is not ready:\n{1}\nFix the cause or raise --patience, and run the command again"
    )]
    BackupProcess(String, String),
    #[error(
        "the continuous backup on {0} is stopped or not ready; see `journalctl -u kontiki-follower` there. During a migration, it may fail until `kontiki migrate finish`; otherwise --apply starts it"
    )]
    NoBackupProcess(String),
    #[error(
        "{0} has a member or its data, or a gateway that is not of this deployment; correct its address, or take it out of `clients`"
    )]
    NoClient(String),
    #[error("the gateway on {0} is not running; --apply starts it")]
    Gateway(String),
    #[error(
        "a call through the gateway on {0} has failed ({1}); see `journalctl -u kontiki-gateway` there"
    )]
    GatewayCall(String, String),
    #[error("the gateway on {0} is not healthy")]
    UnhealthyGateway(String),
    #[error(
        "the gateway on {0} is set to cluster {1:x}, but the members serve cluster {2:x}; remove any cluster-id from its settings, and deploy with --apply"
    )]
    GatewayCluster(String, u64, u64),
    #[error(
        "the gateways on these client hosts have failed: {0}. Fix the causes above, and deploy again. \
         Do not repeat a restore or a rotation for this"
    )]
    Gateways(String),
    #[error("the inventory has no member {0}; name a host that is not retired")]
    UnknownName(String),
    #[error("cannot make a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot run ssh: {0}")]
    Ssh(io::Error),
    #[error(
        "{0} cannot be reached: {1}\nCheck its address, its login and `ssh-options`. If this host is lost for good, mark it `retired: true`"
    )]
    Unreachable(String, String),
    #[error("{0} failed ({1}):\n{2}\nFix the cause, and run the command again")]
    Script(String, ExitStatus, String),
    #[error(
        "{0} has a member that was not deployed with {1}; check the address and `cluster`, or restore the cluster's certificates. If they are lost, use --replace-ca"
    )]
    Foreign(String, PathBuf),
    #[error(
        "{0} has a member or its data, but no /etc/kontiki/ca.crt; check the address. If its system was reinstalled and the data is of this cluster, copy {1}/ca.crt to that path, and deploy again"
    )]
    NoCa(String, PathBuf),
    #[error(
        "ssh to {0} reaches the member at {1}; check `ssh` and `address`. To change an address, retire the host first"
    )]
    OtherMember(String, String),
    #[error(
        "the member {0} cannot move from {1} to {2}; put the old address and port back into the inventory. To change them, also after a failed join, first deploy with the old values and `retired: true`. Then deploy with the new values, without `retired`, and with --rejoin {0}"
    )]
    MovedUrl(String, String, String),
    #[error(
        "the member {0} has its log on {1}, so its log-disk cannot change. Change that key for one host at a time: stop its member, and deploy with --rejoin {0}. With fewer than 3 members, use --restore"
    )]
    MovedLog(String, String),
    #[error(
        "the cluster has a member at {0}, that the inventory does not list; list its host, with `retired: true` to remove it"
    )]
    Unlisted(String),
    #[error(
        "{0} is a member but has no data or no log; mount its disks, or add it again with --rejoin {1}"
    )]
    DataLost(String, String),
    #[error("{name} runs but cannot start again, because {}. {}{}", .1.fact(), .1.remedy(), rejoin_hint(.0, *.1), name = .0)]
    DataGone(String, Absence),
    #[error("{}. {}", .0.fact, .0.advice)]
    Risk(Finding),
    #[error("{0} has data but is not a member; --rejoin {1} moves that data aside")]
    DataStale(String, String),
    #[error(
        "no member has data, but the cluster is not new; mount the disks or restore a backup with --restore. To start empty, or to replace a host after a failed first start, run --remove --delete-data --apply, and then list no retired host"
    )]
    AllDataLost,
    #[error(
        "no majority responds: {0}\nCheck that this machine reaches the client ports. Members that you stop are updated and started. If most hosts are lost for good, use --recover"
    )]
    NoMajority(ClientError),
    #[error("the cluster lost its majority again; see `journalctl -u kontiki` on its hosts")]
    Unstable,
    #[error("gave up on {0}: {1}\nSee `journalctl -u kontiki` there, and run the command again")]
    Late(String, ClientError),
    #[error("settings of {host}: with {name} at {limit}, writes could fail; set at least {needed}")]
    Limit {
        host: String,
        name: &'static str,
        limit: u64,
        needed: u64,
    },
    #[error(
        "settings of {0}: the data has the shard-prefixes {1:?}, which cannot change; set these, or deploy a new cluster"
    )]
    Prefixes(String, String),
    #[error(
        "settings of {0}: election-timeout is too short for the network and the disks; set at least {1}. To override this on a running cluster, first run `kontiki timeouts set --force`"
    )]
    ShortTimeout(String, u64),
    #[error(
        "root-password-file enables authentication, which would lock out the issued certificates without a user: {0}. Run `kontiki ctl user add NAME --no-password` and grant roles, or delete unused certificates from {1}"
    )]
    LockedOut(String, PathBuf),
    #[error("cannot read the users at {0}: {1}\nRun the command again")]
    Users(String, ClientError),
    #[error(
        "the backup has the shard-prefixes {1:?}, unlike the settings of {0}. If you named a file shard-N.db, name its parent directory, which has all shards. Otherwise set the backup's shard-prefixes"
    )]
    BackupPrefixes(String, String),
    #[error(
        "with migrate-from, a cluster with restored data or data of its own rejects all clients; remove the migrate- settings from the inventory"
    )]
    MigrateFrom,
    #[error(
        "{0} rejects writes: {1}\n`kontiki explain` shows the remedy. After you raise a quota, run `kontiki ctl alarm disarm`"
    )]
    Writes(String, String),
    #[error(
        "{0} runs version {1}, and this command needs 0.5.0 or newer. First upgrade to 0.5.0, with the kontiki deploy of that version. Or save a snapshot, run `systemctl stop kontiki` on all hosts, and deploy again"
    )]
    OldMember(String, String),
    #[error("{1}\n{0} runs with its previous files, and no further host was changed")]
    RolledBack(String, Box<Error>),
    #[error("{0}\nThe rollback failed too: {1}")]
    Rollback(Box<Error>, Box<Error>),
    #[error("{0} is not healthy; without --status, the command plans a repair")]
    Unhealthy(String),
    #[error(
        "the scheduled backup on {0} {1}; see `journalctl -u kontiki-backup` and `systemctl status kontiki-backup.timer` there. Fix the cause, and run `systemctl start kontiki-backup`"
    )]
    Snapshot(String, &'static str),
    #[error("{0} lacks the inventory's backup schedule; --apply installs it")]
    NoSchedule(String),
    #[error("{1} on {0} is disabled or stopped; --apply enables and starts it")]
    Disabled(String, String),
    #[error("{}", .0.join("\n"))]
    Status(Vec<String>),
    #[error(
        "{0} is neither a snapshot nor a directory of `kontiki backup`; after --keep, name a backup inside it. For a continuous backup, first run `kontiki restore ARCHIVE --save DIRECTORY`"
    )]
    NoBackup(PathBuf),
    #[error(
        "{0} has no checksum at its end, so it is truncated or not a snapshot; use another copy"
    )]
    Truncated(PathBuf),
    #[error(
        "{0} has only shard {1} of its cluster; name the directory of a `kontiki backup`, which has all shards. To deploy this shard alone, run `kontiki restore --shard {1}`, and name a `kontiki backup --data-dir` of the result"
    )]
    OneShard(PathBuf, u32),
    #[error(transparent)]
    Backup(#[from] Box<RestoreError>),
    #[error(
        "a --restore or --recover was interrupted on {0}; repeat that command. To abandon it, remove /var/lib/kontiki/deploy-staged there, and on each host without data rename the newest data-until-TIME to data"
    )]
    Unfinished(String),
    #[error(
        "most hosts still have their data, so --recover could lose writes needlessly; deploy without it, or list the lost hosts with `retired: true`"
    )]
    MajorityHasData,
    #[error(
        "the cluster still serves the gateway on {0}, although this machine reaches no majority, so a new cluster would lose acknowledged writes. Repair the network, and remove `retired` from the hosts that run. To give up those writes, run `systemctl stop kontiki-gateway` on {0}, and repeat the command"
    )]
    StillServes(String),
    #[error(
        "cannot check whether the cluster still serves the gateway on {0}: {1}\nTo skip this check, take {0} out of `clients` for this run"
    )]
    LossUnconfirmed(String, Box<Error>),
    #[error(
        "{0} has no log to recover from; mount its disk, name another survivor, or use --restore"
    )]
    NoLog(String),
    #[error(
        "the log disk is missing on {0}, and may have newer writes; mount it. To recover without those writes, add --rejoin {0}"
    )]
    LogDisk(String),
    #[error("{0} has a newer log; use --recover {0}")]
    NewerLog(String),
    #[error(
        "{0} has a newer log in one shard and an older log in another, so either choice may lose writes. To recover without its data, mark it `retired: true`"
    )]
    NewerShard(String),
    #[error("the backup {0} {1}\nTo recover without its writes, move it out of that directory")]
    NewerSnapshot(String, Doubt),
    #[error(
        "the backup {0} {1}\nFor --restore, first run `kontiki restore ARCHIVE --save DIRECTORY`. To recover without its writes, take continuous-backup out of the inventory for this run"
    )]
    NewerArchive(String, Doubt),
    #[error("{1}\nTo recover without the data of {0}, mark it `retired: true`")]
    Uncompared(String, Box<Error>),
    #[error("{0}: {1}")]
    Authority(PathBuf, Flaw),
    #[error(
        "{0} is corrupt; write the number of the last stage that --rotate-ca has printed into it"
    )]
    Stage(PathBuf),
    #[error("{0} has no root.pem; deploy the cluster first, or put its certificates back")]
    NoCertificates(PathBuf),
    #[error("--browser needs a working openssl on this machine: {0}")]
    Openssl(io::Error),
    #[error(
        "{0} and {1} have the data of different clusters; stop the members that have missed a restore or recovery, and retire them or name them all in --rejoin. If no majority remains, use --rejoin together with --recover"
    )]
    TwoClusters(String, String),
}

impl Error {
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> Error {
        |error| Error::File(path.into(), permission::explain(path, error))
    }
}

fn rejoin_hint(name: &str, absence: Absence) -> String {
    match absence {
        Absence::Renamed => String::new(),
        Absence::Inaccessible | Absence::Deleted => {
            format!(" To replace the member, stop it and use --rejoin {name}")
        }
    }
}
