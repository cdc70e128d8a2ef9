//! Start of each shard: its files on the main thread, then its recovery and its task on its core.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kontiki_datadir::checkpoint::CheckpointThread;
use kontiki_datadir::directory::DataDirectory;
use kontiki_datadir::diverged;
use kontiki_datadir::held::HeldFile;
use kontiki_datadir::identity::{self, Identity};
use kontiki_datadir::known;
use kontiki_datadir::log::LogWriter;
use kontiki_datadir::segments::{DiskSettings, DiskThread};
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::{CHECKPOINT_BLOCKS_WAITING_MAX, SEGMENT_SIZE_BYTES};
use kontiki_engine::shard::event::{ClientRequest, Member};
use kontiki_engine::shard::{BulkLimits, Settings, Shard};
use kontiki_engine::wal::{Geometry, LogIdentity};
use kontiki_replica::driver::active::open_active;
use kontiki_replica::driver::core::{Ending, ShardCore, Turns};
use kontiki_replica::driver::recorder::Recorder;
use kontiki_replica::driver::recovery::{self, GroupRecord, RecoveryError, ShardPaths, recover};
use kontiki_replica::driver::router::{Doorbell, Outbound, Router};
use kontiki_replica::driver::scrub::{self, Scrubbed};
use kontiki_replica::limits::PEER_HANDSHAKES_MAX;
use kontiki_runtime::io::executor::{Queue, Task, sleep, spawn_local, timeout};
use kontiki_runtime::io::heap;
use kontiki_runtime::io::mailbox::{Receiver, Sender, mailbox};
use kontiki_runtime::io::memory_budget;
use kontiki_runtime::io::ordering::ordering;
use kontiki_runtime::io::placement::Core;
use tracing::{Instrument, Span};

use super::member::{Failure, Shared};
use super::peers::{self, PeerPort};
use super::{ServerError, repair, settings};
use crate::config::{Config, FilesInMemory};
use crate::limits::MAILBOX_BATCHES_MAX;

/// Time between two measurements of the heap during a recovery.
const HEAP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Messages from the disk thread that the core has not looked at.
const DISK_RESPONSES_MAX: usize = 64;
/// Messages from the thread that writes checkpoints: one for each block, one for the whole, one for a read, one for the
/// reserve.
const CHECKPOINT_RESPONSES_MAX: usize = CHECKPOINT_BLOCKS_WAITING_MAX + 4;
/// Longest time that a starting member of a group waits for a leader before it serves without one, in seconds.
const LEADER_WAIT_SECONDS_MAX: u64 = 5;

/// Mailbox of a shard for the requests of other cores.
pub(super) type Requests = Sender<Vec<ClientRequest>>;

/// A shard before its recovery.
pub(super) struct OpenShard {
    pub(super) settings: Settings,
    pub(super) paths: ShardPaths,
    pub(super) port: PeerPort,
    requests: Receiver<Vec<ClientRequest>>,
    /// `--checkpoint-log-bytes`.
    asked_log_bytes: u64,
}

/// Way from the tasks of a core to a shard.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) outbound: Rc<Outbound>,
    pub(super) doorbell: Rc<Doorbell>,
    pub(super) ending: Rc<Ending>,
}

impl Default for Line {
    fn default() -> Line {
        let doorbell = Rc::default();
        Line {
            outbound: Rc::new(Outbound::new(Rc::clone(&doorbell))),
            doorbell,
            ending: Rc::default(),
        }
    }
}

/// Checks and repairs the directories of all shards.
pub(super) fn open(
    config: &Config,
    directory: &DataDirectory,
    identity: &Identity,
    contacts: &[Member],
) -> Result<(Vec<OpenShard>, Vec<Requests>), ServerError> {
    let (ports, arrivals): (Vec<_>, Vec<_>) = identity
        .prefixes
        .shards()
        .map(|_| mailbox(PEER_HANDSHAKES_MAX))
        .unzip();
    let open = |(shard, arrivals)| {
        let paths = ShardPaths {
            log: repair::log_directory(directory, shard)?,
            checkpoints: directory.checkpoint_directory(shard)?,
        };
        identity::check_owner(&paths.log, identity.incarnation)?;
        diverged::set_aside(&paths.log, &paths.checkpoints)?;
        let known = known::load_or_forget(&paths.log)?;
        let seed = kontiki_runtime::io::random::random_u64()
            .map_err(super::system("read random bytes"))?;
        let settings =
            settings::shard_settings(config, identity, shard, contacts.to_vec(), known, seed);
        let port = PeerPort {
            listeners: Vec::new(),
            shards: ports.clone(),
            arrivals,
        };
        let (sender, requests) = mailbox(MAILBOX_BATCHES_MAX);
        Ok((
            OpenShard {
                settings,
                paths,
                port,
                requests,
                asked_log_bytes: config.placement.checkpoint_log_bytes,
            },
            sender,
        ))
    };
    identity.prefixes.shards().zip(arrivals).map(open).collect()
}

/// Recovers a shard on this core. Returns its task once it serves.
pub(super) async fn start(
    core: &Core,
    shared: &Shared,
    shard: OpenShard,
    line: Line,
    router: Rc<Router>,
) -> Result<Task<()>, Failure> {
    let span = if shard.settings.prefixes.is_empty() {
        Span::none()
    } else {
        tracing::error_span!("shard", shard = shard.settings.shard.0)
    };
    let mut turns = recover_shard(core, shared, shard, line, router)
        .instrument(span.clone())
        .await?;
    until_serving(&mut turns).instrument(span.clone()).await;
    Ok(spawn_local(
        Queue::Shard,
        ordering(turns.run().instrument(span)),
    ))
}

/// Turns until the shard serves. A member of a group does not wait for ever: one that has lost the others must say
/// that there is no leader, not nothing.
async fn until_serving(turns: &mut Turns) {
    if turns.is_alone() {
        return turns.until_serving().await;
    }
    let wait_max = Duration::from_secs(LEADER_WAIT_SECONDS_MAX);
    if timeout(wait_max, turns.until_serving()).await.is_ok() {
        return;
    }
    if turns.has_leader() {
        tracing::info!("still catching up with the leader; a learner cannot be promoted yet");
    } else {
        tracing::warn!(
            waited_seconds = LEADER_WAIT_SECONDS_MAX,
            "no leader yet; requests that need a leader fail until one is elected"
        );
    }
}

/// Finds the log again and makes the shard of it.
async fn recover_shard(
    core: &Core,
    shared: &Shared,
    shard: OpenShard,
    line: Line,
    router: Rc<Router>,
) -> Result<Turns, Failure> {
    let OpenShard {
        settings,
        paths,
        port,
        requests,
        asked_log_bytes,
    } = shard;
    let apply_budget = budget_applier(&settings, asked_log_bytes, shared.edge.held_bytes_max);
    let log_identity = LogIdentity {
        cluster: shared.identity.cluster,
        member: shared.identity.member,
        incarnation: settings.incarnation,
        shard: settings.shard,
    };
    let geometry = Geometry::new(SEGMENT_SIZE_BYTES);
    let ShardPaths {
        log: directory,
        checkpoints,
    } = &paths;
    let turns = recovery::Turns {
        clock: shared.clock,
        stats: &core.stats,
        memory_budget_bytes: settings.memory_budget_bytes,
        core_count: shared.mail.len(),
    };
    let group = GroupRecord {
        known: settings.known.clone(),
        // A member that joined a cluster is not among the first ones.
        began_in_group: settings.initial_members.len() != 1,
    };
    // Measuring gives a large state huge pages while it is loaded.
    let measuring = spawn_local(Queue::Background, async {
        loop {
            sleep(HEAP_POLL_INTERVAL).await;
            heap::allocated_bytes();
        }
    });
    let log = match recover(&paths, geometry, log_identity, group, &turns).await {
        Ok(log) => log,
        Err(error @ RecoveryError::Corrupt { .. }) => {
            tracing::error!("{error}");
            return Err(error.into());
        }
        Err(error) => return Err(error.into()),
    };
    drop(measuring);
    tracing::info!(
        entries = log.entry_count,
        bytes = log.size_bytes,
        checkpoint_bytes = log.checkpoint_bytes,
        revision = log.replayed.committed_revision(),
        torn_at = ?log.torn_at,
        "log recovered"
    );
    let (answers, mut disk_responses) = mailbox(DISK_RESPONSES_MAX);
    let disk = DiskThread::start(
        DiskSettings {
            directory: directory.clone(),
            segment_size_bytes: SEGMENT_SIZE_BYTES,
            mode: shared.mode,
            is_in_memory: settings.checkpoints.is_log_in_memory,
        },
        answers,
    )?;
    let (answers, checkpoint_responses) = mailbox(CHECKPOINT_RESPONSES_MAX);
    let checkpoint_thread = CheckpointThread::start(checkpoints.clone(), answers)?;
    let record = HeldFile::beside(checkpoints, settings.incarnation);
    let recorder = Recorder::start(paths.clone(), record, &log)?;
    let writer = LogWriter::start(shared.mode);
    if let Some(sequence) = log.active {
        let path = directory.join(sequence.file_name());
        open_active(&writer, &disk, &mut disk_responses, path, sequence).await?;
    }
    let scrubbed = Rc::new(Scrubbed::default());
    let scrub = scrub::run(
        directory.clone(),
        checkpoints.clone(),
        geometry,
        log_identity,
        Rc::clone(&scrubbed),
        Rc::clone(&line.doorbell),
    );
    spawn_local(Queue::Background, scrub).detach();
    let losses = scrub::report_losses(
        settings.shard,
        Rc::clone(&scrubbed),
        Rc::clone(&line.doorbell),
    );
    spawn_local(Queue::Background, losses).detach();
    // Clients are refused by the role in the root shard.
    let is_learner = if settings.shard == ShardId::ROOT {
        shared.edge.is_learner.clone()
    } else {
        Arc::default()
    };
    if settings.shard == ShardId::ROOT {
        shared.root_recovering.complete();
    } else {
        // Otherwise this member could come to lead a prefix shard, and take no write for lack of users and leases.
        shared.root_recovering.wait().await;
    }
    let peers = peers::start(
        &settings,
        &shared.first_members,
        port,
        shared.peer_tls.clone(),
        is_learner,
        shared.mail.len(),
    );

    // Damage that was found is stored by now.
    let settings = Settings {
        known: log.known,
        ..settings
    };
    let clients = Arc::clone(&shared.edge.memory);
    let shard_core = ShardCore {
        shard: Shard::new(settings, log.appender, log.replayed),
        core: core.id,
        clock: shared.clock,
        stats: Arc::clone(&core.stats),
        writer,
        disk,
        disk_responses,
        checkpoints: checkpoint_thread,
        checkpoint_responses,
        recorder,
        log_directory: directory.clone(),
        identity: Arc::clone(&shared.identity_files),
        doorbell: line.doorbell,
        local: line.outbound,
        remote: requests,
        router,
        cores: (0..)
            .zip(&shared.mail)
            .map(|(id, mail)| (id != core.id.0).then(|| mail.clone()))
            .collect(),
        ending: line.ending,
        stop: shared.stop.clone(),
        scrubbed,
        memory_used_bytes: Box::new(move || {
            heap::allocated_bytes().saturating_sub(clients.held_bytes())
        }),
        leaders: Arc::clone(&shared.edge.leaders),
        milestones: Arc::clone(&shared.edge.milestones),
        apply_budget,
        demand: Arc::clone(&shared.edge.demand),
    };
    Ok(Turns::new(shard_core, peers))
}

/// Returns [`ShardCore::apply_budget`].
fn budget_applier(
    settings: &Settings,
    asked_log_bytes: u64,
    client_bytes_max: u64,
) -> Box<dyn Fn(&mut Shard)> {
    let shard_count = settings.prefixes.shard_count() as u64;
    let files = FilesInMemory {
        log: settings.checkpoints.is_log_in_memory,
        ..FilesInMemory::default()
    };
    Box::new(move |shard| {
        let bytes = memory_budget::bytes();
        shard.set_memory_budget(
            bytes,
            files.log_bytes_max(asked_log_bytes, bytes / shard_count),
        );
        shard.set_bulk_limits(BulkLimits {
            waiting_bytes_max: memory_budget::client_bytes(client_bytes_max),
            ..BulkLimits::default()
        });
    })
}
