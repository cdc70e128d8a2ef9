//! The TCP gateway: a proxy beside an application, which moves its connections away from a failed member. The JSON
//! gateway of a member is in `web`.
//!
//! One core copies all bytes. It must never interpret them, or send them twice. Probes block, so they have threads.
//!
//! ```text
//! probe, session, greeting --reports--> supervisor --> roster (all decisions)
//!                 directory --addresses--^    '--resets--> connection --> copy
//! ```

mod supervisor;

mod connection;
mod copy;
mod directory;
mod pages;

mod greeting;
mod probe;
mod session;

mod limits;
mod roster;
mod shared;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use kontiki_engine::base::url::Url;
use sd_notify::NotifyState;

pub use self::limits::ADDRESSES_MAX;
use self::limits::DESCRIPTORS_RESERVED;
use self::roster::Timing;
use self::shared::Gateway;
use kontiki_client::ClientError;
use kontiki_host::dial::hosts;
use kontiki_host::tls::ClientFiles;
use kontiki_runtime::io::backend::Backend;
use kontiki_runtime::io::executor::{self, ExecutorError, Queue, spawn_local};
use kontiki_runtime::io::net::{self, ListenError, Listener, Sharing};
use kontiki_runtime::io::preflight::{self, PreflightError};
use kontiki_runtime::io::{mailbox, signals, systemd};
use kontiki_runtime::status_port;

pub struct Settings {
    pub listen: SocketAddr,
    /// Host that clients dial and verify, unless the gateway listens on all addresses.
    pub dialed_host: Option<String>,
    pub metrics: Option<SocketAddr>,
    pub endpoints: Vec<Url>,
    /// Domain of the SRV records, if each member's certificate must be valid for it.
    pub domain: Option<String>,
    /// Files of the probes. Without any, `trusts_all` is set: probes send no secret, and clients verify for themselves.
    pub files: ClientFiles,
    pub cluster: Option<u64>,
    pub patience_min: Duration,
    /// Time before a probe that a member has rejected is tried again.
    pub retry_delay: Duration,
    pub connections_max: usize,
}

impl Settings {
    fn timing(&self) -> Timing {
        Timing {
            patience_min: self.patience_min,
        }
    }
}

/// Reason why the gateway does not start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    #[error(
        "cannot listen on {1}: the address is already in use; stop the process that has it, or change {0}"
    )]
    InUse(&'static str, SocketAddr),
    #[error("{1}; change {0}")]
    Listen(&'static str, ListenError),
    #[error(
        "the endpoint {0} is the gateway's own address; name the members in --endpoints, or change --listen-addr"
    )]
    Loop(SocketAddr),
    #[error("{0}; check --trusted-ca-file, --cert and --key")]
    Files(ClientError),
    #[error(transparent)]
    Limits(#[from] PreflightError),
    #[error(transparent)]
    Executor(#[from] ExecutorError),
    #[error("cannot handle signals: {0}")]
    Signals(io::Error),
}

/// Runs the gateway until SIGTERM or SIGINT.
///
/// # Errors
/// [`GatewayError`]. Unreachable members are only logged, because they may start later.
pub fn run(mut settings: Settings) -> Result<(), GatewayError> {
    session::load_tls(&settings.files).map_err(GatewayError::Files)?;
    check_endpoints(&settings)?;
    let descriptors = preflight::check()?.descriptors.unwrap_or(u64::MAX);
    let room = descriptors.saturating_sub(DESCRIPTORS_RESERVED) / 2;
    if room < settings.connections_max as u64 {
        settings.connections_max = room as usize;
        tracing::warn!(
            "the limit on file descriptors allows only {room} connections; raise LimitNOFILE, or lower --max-connections"
        );
    }
    let clients = listen("--listen-addr", settings.listen)?;
    let metrics = settings
        .metrics
        .map(|address| listen("--metrics-addr", address))
        .transpose()?;
    settings.listen = clients.local_addr();
    let (sender, mut stop) = mailbox::mailbox(1);
    signals::watch(vec![sender]).map_err(GatewayError::Signals)?;
    if let Err(error) = systemd::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
    let endpoints = Vec::from_iter(settings.endpoints.iter().map(Url::as_str)).join(",");
    tracing::info!(address = %settings.listen, endpoints, "ready to proxy client requests");
    // Unlike io_uring, epoll works in every container, and needs no locked memory.
    Ok(executor::run_on(Backend::Epoll, async {
        let gateway = Rc::new(Gateway::new(settings));
        let _supervisor = spawn_local(Queue::Shard, supervisor::run(Rc::clone(&gateway)));
        let _pages = metrics.map(|listener| {
            spawn_local(
                Queue::Background,
                status_port::serve(listener, Rc::clone(&gateway)),
            )
        });
        let _clients = spawn_local(Queue::Connections, connection::serve(clients, gateway));
        stop.receive().await;
    })?)
}

fn check_endpoints(settings: &Settings) -> Result<(), GatewayError> {
    let same_port = settings
        .endpoints
        .iter()
        .filter(|url| url.port() == settings.listen.port());
    let mut addresses =
        same_port.flat_map(|url| hosts::look_up(url.host(), url.port()).unwrap_or_default());
    let own = addresses.find(|address| directory::reaches(*address, settings.listen));
    own.map_or(Ok(()), |address| Err(GatewayError::Loop(address)))
}

fn listen(flag: &'static str, address: SocketAddr) -> Result<Listener, GatewayError> {
    net::open(address, Sharing::Exclusive).map_err(|error| match error {
        ListenError::InUse { address } => GatewayError::InUse(flag, address),
        error => GatewayError::Listen(flag, error),
    })
}
