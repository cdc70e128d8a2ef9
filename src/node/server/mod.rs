//! Start and stop of a member: checks the machine, opens the directory and the sockets, and starts the cores in order.
//! Stops them in order.
//!
//! ```text
//! start   pre-flight -> directory, identity -> ports -> cores -> log recovered -> serving -> accept
//! stop    signal -> leadership handed over -> no new calls -> calls end -> log sealed -> exit
//! ```

mod bootstrap;
mod clients;
mod discovery;
mod join;
mod member;
mod peer_urls;
mod peers;
mod repair;
mod root_password;
mod setting_file;
mod settings;
mod shards;
mod stateful_set;
mod tls;
mod upkeep;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kontiki_datadir::device::DeviceReport;
use kontiki_datadir::directory::{DataDirectory, DirectoryError};
use kontiki_datadir::identity::{self, Identity, IdentityError, IdentityFiles};
use kontiki_datadir::known::KnownError;
use kontiki_datadir::log::WriteMode;
use kontiki_datadir::marks::Mark;
use kontiki_datadir::presence::Presence;
use kontiki_datadir::removed;
use kontiki_engine::base::url::socket_file;
use kontiki_engine::base::{ClusterId, MemberId, ShardId};
use kontiki_engine::shard::Prefixes;
use kontiki_etcd::api::jwt::KeyError;
use kontiki_host::clock::Clock;
use kontiki_host::tls::{TlsError, is_valid_server_name};
use kontiki_replica::driver::core::Mail;
use kontiki_runtime::io::backend::{self, Backend, RingRefused};
use kontiki_runtime::io::mailbox::mailbox;
use kontiki_runtime::io::net::{self, ListenError, Listener, Sharing};
use kontiki_runtime::io::placement::{self, PlacementError, StartError};
use kontiki_runtime::io::preflight::{self, PreflightError};
use kontiki_runtime::io::signals::{self, Signal};
use kontiki_runtime::io::spread::Loads;
use kontiki_runtime::io::stats::CoreStats;
use kontiki_runtime::io::systemd::Systemd;
use kontiki_runtime::io::{background, fatal, heap, mmap};
use kontiki_runtime::tls::Tls;
use kontiki_serve::rpc::{EdgeConfig, Metrics, Offer};
use socket2::TcpKeepalive;

use self::clients::ARRIVALS_MAX;
use self::member::{Countdown, Part, Shared, StoppedEarly, core_main};
use crate::config::{Config, ConfigError, ListenUrl};
use crate::limits::MAILBOX_BATCHES_MAX;
use crate::logging::audit::{AuditError, AuditThread};
use crate::offline::{force, import};

/// Version of the API that the members agree on.
const CLUSTER_VERSION: (u32, u32) = (3, 7);

/// Probes that close the idle connections of clients that have vanished. They begin as early as etcd's.
const CLIENT_KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(30));

/// Error that keeps a member from starting.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error(transparent)]
    Preflight(#[from] PreflightError),
    #[error("--io-backend=io_uring: {0}. Without the flag, this member uses epoll")]
    Ring(#[from] RingRefused),
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Founding(#[from] ConfigError),
    #[error(transparent)]
    Known(#[from] KnownError),
    #[error("cannot join the cluster: {0}")]
    Join(#[from] JoinFailure),
    #[error(
        "{}: the data directory belongs to member {member} of cluster {cluster}, but the members of --initial-cluster \
         belong to cluster {other}; to join that one, use an empty --data-dir",
        directory.display()
    )]
    OtherCluster {
        directory: PathBuf,
        member: MemberId,
        cluster: ClusterId,
        other: ClusterId,
    },
    #[error(
        "this cluster was created with --shard-prefixes={0:?}, which cannot change: remove the flag, or copy the keys to a new cluster"
    )]
    OtherPrefixes(String),
    #[error(transparent)]
    SettingFile(#[from] SettingFileError),
    #[error("discovery failed: {0}")]
    Discovery(#[from] Box<DiscoveryError>),
    #[error(
        "{}: the directory has a log but no identity file; restore only that file from a copy of this \
         directory, or use another --data-dir",
        directory.display()
    )]
    IdentityLost { directory: PathBuf },
    #[error(
        "{}: the directory has a checkpoint but no identity file: a restore or a salvage did not finish, or the file is \
         lost. Move the directory away and repeat that command, or put the identity file back",
        directory.display()
    )]
    CheckpointWithoutIdentity { directory: PathBuf },
    /// `--wal-dir` may name a log that was given up for lost.
    #[error("{}: this log has replaced a lost one, so the log in {} may be out of date. Start without --wal-dir, or move this log there", inside.display(), apart.display())]
    TwoLogs { inside: PathBuf, apart: PathBuf },
    #[error(transparent)]
    Force(#[from] Box<ForceError>),
    #[error("--import-etcd-data: {0}")]
    Import(#[from] Box<ImportError>),
    #[error("{}", kontiki_client::tls_error_text(.0))]
    Tls(#[from] TlsError),
    #[error("--auth-token: {}: {source}", path.display())]
    TokenFile { path: PathBuf, source: io::Error },
    #[error("--auth-token: {0}")]
    TokenKey(#[from] KeyError),
    #[error(transparent)]
    Audit(#[from] AuditError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Start(#[from] StartError),
    /// A system call failed that works for every process.
    #[error("cannot {action}: {source}")]
    System {
        action: &'static str,
        source: io::Error,
    },
}

impl ServerError {
    /// Returns whether another process uses the data directory.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        matches!(self, ServerError::Directory(DirectoryError::Locked { .. }))
    }
}

pub use discovery::DiscoveryError;
pub use join::JoinFailure;
pub use peer_urls::check_advertised;
pub use setting_file::{SettingFileError, password as read_root_password};
pub use settings::plan_memory;

pub use crate::offline::*;

/// Returns the prefixes that a member will have, as far as they are known before it starts.
pub fn prefixes_of(config: &Config) -> Prefixes {
    identity::peek_prefixes(&config.data_dir).unwrap_or_else(|| config.placement.prefixes.clone())
}

/// Runs a member until it is told to stop.
///
/// # Errors
/// The member did not start. Nothing that existed before was changed.
pub fn run(config: Config) -> Result<(), ServerError> {
    let process = prepare_process(&config)?;
    let name = format!("{} {:?}", config.name, config.urls.advertise_peer);
    let shard_count = prefixes_of(&config).shard_count();
    let placed = placement::choose_for_member(&config.placement.cores, shard_count, &name)?;
    background::confine(&placed.background);
    let (cpus, _claims) = (placed.cores, placed.claims);
    let systemd = Systemd::start(cpus.len()).map_err(system("start a thread"))?;
    let signed_tokens = config
        .auth
        .jwt
        .as_ref()
        .map(settings::signed_tokens)
        .transpose()?;
    let migration_source = settings::migration_source(&config)?;

    root_password::check(&config)?;
    warn_of_server_names(&config);
    let audit = AuditThread::start(&config.log)?;

    let directory = open_directory(&config)?;
    let peer_tls = start_peer_tls(&config)?;
    let exit_on_signal = stateful_set::prepare(&config, &directory, peer_tls.as_ref())?;
    let directory = directory.with_wal_dir(config.wal_dir.as_deref())?;
    let log_directory = repair::log_directory(&directory, ShardId::ROOT)?;
    let (identity, contacts) =
        bootstrap::load_or_create_identity(&config, &directory, peer_tls.as_deref())?;
    if Mark::REMOVED.is_set(&log_directory)? {
        removed::end(&log_directory);
    }
    settings::warn_of_quotas(&config, &identity.prefixes);
    let (mut shards, requests) = shards::open(&config, &directory, &identity, &contacts)?;
    repair::prepare(&directory, &identity)?;
    Presence::open(&directory, identity.prefixes.shards())?
        .watch()
        .map_err(system("start a thread"))?;
    let mut sockets = Sockets::open(&config)?;
    shards[0].port.listeners = std::mem::take(&mut sockets.peers);
    report_device(&log_directory)?;

    let (mail, received): (Vec<_>, Vec<_>) = cpus
        .iter()
        .map(|_| mailbox::<Mail>(MAILBOX_BATCHES_MAX * shards.len()))
        .unzip();
    let (stop, stopped): (Vec<_>, Vec<_>) = cpus.iter().map(|_| mailbox::<Signal>(1)).unzip();
    let (arrivals, arrived): (Vec<_>, Vec<_>) = cpus.iter().map(|_| mailbox(ARRIVALS_MAX)).unzip();
    let stats: Vec<Arc<CoreStats>> = cpus.iter().map(|_| Arc::default()).collect();
    let mode = write_mode(&config, &log_directory);
    let is_password_due = root_password::is_due(&config, &directory, &identity)?;
    let has_root_password = is_password_due || config.auth.root_password_file.is_some();
    let shared = Arc::new(Shared {
        clock: Clock::new(),
        identity: shards[0].settings.identity,
        identity_files: Arc::new(IdentityFiles::new(&directory, identity.clone())),
        first_members: identity.first_members.clone(),
        peer_tls,
        edge: EdgeConfig {
            migration_source,
            ..settings::edge_config(
                &config,
                process.descriptors,
                Loads::new(&stats, &cpus),
                &identity.prefixes,
                signed_tokens,
                audit.as_ref().map(|audit| Arc::clone(&audit.log)),
            )
        },
        mode,
        requests,
        mail,
        arrivals,
        stop: stop.clone(),
        root_recovering: Countdown::new(1),
        starting: Countdown::new(cpus.len() + usize::from(has_root_password)),
        is_password_due,
        handing_over: Countdown::new(cpus.len()),
        draining: Countdown::new(cpus.len()),
        systemd: systemd.clone(),
    });
    let metrics = &shared.edge.metrics;
    metrics
        .start_recording(shared.identity.member, &config.name)
        .map_err(system("start a thread"))?;
    let mut upkeep = upkeep::start(&config, &directory, &identity, &shared)?;
    let mut places = Vec::new();
    let mailboxes = received.into_iter().zip(arrived).zip(stopped);
    for (core, ((mail, arrivals), stopped)) in mailboxes.enumerate() {
        let part = Part {
            shared: Arc::clone(&shared),
            listeners: std::mem::take(&mut sockets.listeners),
            upkeep: upkeep.take(),
            arrivals,
            mail,
            stopped,
            shards: shards
                .extract_if(.., |shard| {
                    shard.settings.shard.place() % cpus.len() == core
                })
                .collect(),
        };
        places.push((cpus[core], Arc::clone(&stats[core]), part));
    }
    signals::watch(stop).map_err(system("watch signals"))?;
    drop(exit_on_signal);
    let cores = match placement::start(places, core_main) {
        Err(StartError::Work { source, .. }) if source.is::<StoppedEarly>() => {
            if source.downcast_ref() == Some(&StoppedEarly { is_removed: true }) {
                removed::end(&log_directory);
            }
            tracing::info!("stopped during startup");
            return Ok(());
        }
        started => started?,
    };
    announce(&sockets, &identity, &cpus, mode, &systemd);
    cores.join();
    drop(audit);
    report_cores(&shared.edge.metrics);
    drop(directory);
    systemd.finish();
    tracing::info!("stopped");
    Ok(())
}

/// Checks the limits of the process, and makes the choices that must precede its first thread.
fn prepare_process(config: &Config) -> Result<preflight::Limits, ServerError> {
    fatal::install_panic_hook();
    let process = preflight::check()?;
    backend::choose(config.placement.io_backend)?;
    if config.flags.is_on("memory-mlock") {
        match preflight::lock_memory() {
            Err(refused) => tracing::warn!("--memory-mlock has no effect: {refused}"),
            Ok(()) if mmap::can_release_locked_pages() => {}
            Ok(()) => tracing::warn!(
                "memory is locked, but this kernel cannot release locked pages, so the member keeps its peak memory; \
                 use Linux 5.18 or newer, or omit --memory-mlock"
            ),
        }
    }
    background::remember_cpus();
    Ok(process)
}

/// Opens the data directory, after an import or `--force-new-cluster` has rewritten it.
fn open_directory(config: &Config) -> Result<DataDirectory, ServerError> {
    if config.flags.is_on("import-etcd-data") {
        import::import_etcd_data(config).map_err(Box::new)?;
    }
    let has_force = config.flags.is_on("force-new-cluster")
        && (Mark::FORCED.is_set(&config.data_dir)? || stateful_set::may_force(config)?);
    if has_force {
        force::force_new_cluster(config).map_err(Box::new)?;
    }
    let directory = DataDirectory::open(&config.data_dir)?;
    force::complete(&directory, has_force).map_err(Box::new)?;
    // The cores load the state again, and cannot reuse the pages that this thread has freed.
    heap::release_free_pages();
    Ok(directory)
}

fn write_mode(config: &Config, log_directory: &Path) -> WriteMode {
    match config.placement.wal_write {
        Some(mode) => mode,
        // The pages of each mapped segment would stay locked.
        None if config.flags.is_on("memory-mlock") => WriteMode::Written,
        None => WriteMode::best_for(log_directory),
    }
}

/// Tells the log and systemd that the member serves.
fn announce(
    sockets: &Sockets,
    identity: &Identity,
    cpus: &[usize],
    mode: WriteMode,
    systemd: &Systemd,
) {
    let addresses = sockets.addresses.join(", ");
    for address in &sockets.addresses {
        tracing::info!(address, "serving client traffic");
    }
    tracing::info!(
        cluster_id = %identity.cluster,
        member_id = %identity.member,
        client_addresses = %format_args!("[{addresses}]"),
        peer_addresses = ?sockets.peer_addresses,
        cpus = ?cpus,
        io_backend = Backend::current().name(),
        wal_write = mode.name(),
        "ready to serve client requests"
    );
    systemd.serving(format!(
        "Serving clients at {addresses}; member {} of cluster {}",
        identity.member, identity.cluster
    ));
}

/// Logs the counters of each core after its end.
fn report_cores(metrics: &Metrics) {
    for (core, (clients, stats)) in metrics.cores().enumerate() {
        let (clients, reading) = (clients.read(), stats.read());
        tracing::info!(
            core,
            turns = reading.turns,
            stalls = reading.stalls,
            longest_turn_us = u64::try_from(reading.longest_turn.as_micros()).unwrap_or(u64::MAX),
            freezes = reading.freezes,
            connections_accepted = clients.accepted,
            connections_refused = clients.refused,
            connections_expelled = clients.expelled,
            calls = clients.calls,
            calls_overloaded = clients.overloaded,
            calls_slow = clients.slow,
            "core ended"
        );
    }
}

/// Warns of advertised hosts at which rustls rejects etcd's clients. Members and commands send no such server name.
fn warn_of_server_names(config: &Config) {
    for url in &config.urls.advertise_client {
        let host = url.host();
        if url.is_secure() && socket_file(url.as_str()).is_none() && !is_valid_server_name(host) {
            tracing::warn!(
                "clients that send {host} as their server name (SNI), such as etcdctl, are rejected: in \
                 --advertise-client-urls, use an IP address or a name that does not end in a number"
            );
        }
    }
}

/// A member that listens on http starts without its certificate files too.
fn start_peer_tls(config: &Config) -> Result<Option<Arc<Tls>>, TlsError> {
    let Some(settings) = &config.peer_tls else {
        return Ok(None);
    };
    match tls::start(settings) {
        Err(error) if !settings.is_listening => {
            tracing::warn!("this member cannot connect to peers that use https: {error}");
            Ok(None)
        }
        started => started.map(Some),
    }
}

/// Returns the conversion for the error of a system call that should never fail.
fn system(action: &'static str) -> impl FnOnce(io::Error) -> ServerError {
    move |source| ServerError::System { action, source }
}

/// Logs the device of the log. Runs on a thread of its own, because the probe waits for the disk.
fn report_device(log_directory: &Path) -> Result<(), ServerError> {
    let directory = log_directory.to_path_buf();
    std::thread::Builder::new()
        .name("device".into())
        .spawn(move || DeviceReport::of(&directory).log())
        .map(drop)
        .map_err(system("start a thread"))
}

/// Socket for clients.
struct ClientListener {
    socket: Listener,
    /// None for plain text.
    tls: Option<Arc<Tls>>,
    /// Set if the socket serves plain text beside TLS.
    has_both_schemes: bool,
    offer: Offer,
    /// Whether the common name in a client's certificate counts as its user.
    names_users: bool,
}

/// Listening sockets for clients and peers.
#[derive(Default)]
struct Sockets {
    /// Addresses and files at which calls are served.
    addresses: Vec<String>,
    listeners: Vec<ClientListener>,
    peer_addresses: Vec<SocketAddr>,
    peers: Vec<Listener>,
}

impl Sockets {
    fn open(config: &Config) -> Result<Sockets, ServerError> {
        let tls = config.client_tls.as_ref().map(tls::start).transpose()?;
        let mut sockets = Sockets::default();
        let urls = &config.urls;
        let for_clients = if urls.listen_http.is_empty() {
            Offer::Everything
        } else {
            Offer::Calls
        };
        let lists = [
            (&urls.listen_client, for_clients),
            (&urls.listen_http, Offer::Http),
            (&urls.listen_metrics, Offer::Probes),
        ];
        for (url, list, offer) in lists
            .iter()
            .flat_map(|&(list, offer)| list.iter().map(move |url| (url, list, offer)))
        {
            let place = (url.socket_address(), url.socket_file());
            let has_both_schemes = list.iter().any(|other| {
                (other.socket_address(), other.socket_file()) == place
                    && other.is_secure() != url.is_secure()
            });
            if has_both_schemes && !url.is_secure() {
                continue;
            }
            let socket = open_socket(url, config.flags.is_on("socket-reuse-port"))?;
            // Accepted sockets inherit it. Ignore errors: Unix sockets and some sandboxes lack the option.
            let _set = socket.socket().set_tcp_keepalive(&CLIENT_KEEPALIVE);
            if offer == for_clients {
                let file = url.socket_file().map(str::to_owned);
                sockets
                    .addresses
                    .push(file.unwrap_or_else(|| socket.local_addr().to_string()));
            }
            let tls = tls.as_ref().filter(|_| url.is_secure());
            sockets.listeners.push(ClientListener {
                socket,
                tls: tls.cloned(),
                has_both_schemes,
                offer,
                names_users: config.auth.certificates_name_users,
            });
        }
        for url in &urls.listen_peer {
            let listener = open_socket(url, config.flags.is_on("socket-reuse-port"))?;
            kontiki_runtime::io::retransmission::shorten(listener.socket());
            sockets.peers.push(listener);
        }
        sockets.peer_addresses = sockets.peers.iter().map(Listener::local_addr).collect();
        Ok(sockets)
    }
}

fn open_socket(url: &ListenUrl, reuse_port: bool) -> Result<Listener, ListenError> {
    if let Some(path) = url.socket_file() {
        return net::open_file(path);
    }
    let sharing = if reuse_port {
        Sharing::Shared
    } else {
        Sharing::Exclusive
    };
    net::open(url.socket_address(), sharing)
}
