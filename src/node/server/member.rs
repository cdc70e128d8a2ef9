//! The life of a core, with its client connections and the shards that it owns, if any.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_lite::FutureExt;
use futures_util::future::{join_all, try_join_all};
use kontiki_datadir::identity::{FirstMember, IdentityFiles};
use kontiki_datadir::log::WriteMode;
use kontiki_engine::base::limits::{CONNECTION_DRAIN_SECONDS_MAX, HAND_OVER_SECONDS_MAX};
use kontiki_engine::shard::event::{self, Identity};
use kontiki_host::clock::Clock;
use kontiki_replica::driver::core::Mail;
use kontiki_replica::driver::router::Router;
use kontiki_runtime::io::core_clock::CoreClock;
use kontiki_runtime::io::executor::{Queue, sleep, spawn_for_clients, spawn_local, timeout};
use kontiki_runtime::io::mailbox::{Receiver, Sender};
use kontiki_runtime::io::placement::{Core, Ready};
use kontiki_runtime::io::signals::Signal;
use kontiki_runtime::io::stats::CoreStats;
use kontiki_runtime::io::systemd::Systemd;
use kontiki_runtime::tls::Tls;
use kontiki_serve::rpc::{self, Edge, EdgeConfig};

use super::ClientListener;
use super::clients::{Arrival, Clients};
use super::shards::{self, Line, OpenShard, Requests};
use super::tls::Handshakes;
use super::upkeep::RootShardTask;

/// Time between two checks of the progress of a start or a shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// State that all cores share.
pub(super) struct Shared {
    pub(super) clock: Clock,
    pub(super) identity: Identity,
    pub(super) identity_files: Arc<IdentityFiles>,
    /// The members that the cluster began with.
    pub(super) first_members: Vec<FirstMember>,
    pub(super) peer_tls: Option<Arc<Tls>>,
    pub(super) edge: EdgeConfig,
    pub(super) mode: WriteMode,
    /// Mailboxes of the shards, by id.
    pub(super) requests: Vec<Requests>,
    /// Mailboxes of the cores, by id.
    pub(super) mail: Vec<Sender<Mail>>,
    pub(super) arrivals: Vec<Sender<Arrival>>,
    pub(super) stop: Vec<Sender<Signal>>,
    /// Whether this start applies `--initial-root-password-file`.
    pub(super) is_password_due: bool,
    /// Counts the root shard alone.
    pub(super) root_recovering: Countdown,
    /// Counts the cores, and with a root password the wait for authentication. Clients are accepted at zero.
    pub(super) starting: Countdown,
    pub(super) handing_over: Countdown,
    pub(super) draining: Countdown,
    pub(super) systemd: Systemd,
}

/// Number of cores that have not completed a step of the start or the shutdown.
pub(super) struct Countdown(AtomicUsize);

impl Countdown {
    pub(super) fn new(core_count: usize) -> Countdown {
        Countdown(AtomicUsize::new(core_count))
    }

    pub(super) fn complete(&self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }

    async fn complete_and_wait(&self) {
        self.complete();
        self.wait().await;
    }

    pub(super) async fn wait(&self) {
        while self.0.load(Ordering::Acquire) > 0 {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Input of a core.
pub(super) struct Part {
    pub(super) shared: Arc<Shared>,
    /// Only the first core has any.
    pub(super) listeners: Vec<ClientListener>,
    /// Requests of the upkeep thread, for the first core.
    pub(super) upkeep: Option<RootShardTask>,
    pub(super) arrivals: Receiver<Arrival>,
    pub(super) mail: Receiver<Mail>,
    pub(super) stopped: Receiver<Signal>,
    pub(super) shards: Vec<OpenShard>,
}

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The signal to stop came before the member served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("told to stop")]
pub(super) struct StoppedEarly {
    /// Whether the root shard sent it, after this member's removal.
    pub(super) is_removed: bool,
}

/// A core's whole life.
pub(super) async fn core_main(core: Core, part: Part, ready: Ready) {
    let Part {
        shared,
        listeners,
        upkeep,
        arrivals,
        mail,
        mut stopped,
        shards,
    } = part;
    shared.systemd.core_started(&core.stats);
    let lines: Vec<Line> = shared.requests.iter().map(|_| Line::default()).collect();
    let router = Router::new(
        core.id,
        lines.iter().map(|line| Rc::clone(&line.outbound)).collect(),
    );
    let edge = Edge::new(
        shared.identity,
        shared.edge.clone(),
        Rc::clone(&router),
        Rc::new(CoreClock(shared.clock)),
    );
    shared
        .edge
        .metrics
        .add_core(core.id, edge.counters(), &core.stats);
    spawn_for_clients(Box::pin(rpc::serve_watches(Rc::clone(&edge)))).detach();
    spawn_local(Queue::Connections, rpc::serve_recipes(Rc::clone(&edge))).detach();
    spawn_local(
        Queue::Connections,
        rpc::report_future_starts(Rc::clone(&edge)),
    )
    .detach();
    let connections = Rc::new(Clients {
        edge: Rc::clone(&edge),
        cores: shared.arrivals.clone(),
        handshakes: Handshakes::new(if core.id.0 == 0 { shared.mail.len() } else { 1 }),
    });
    let arrivals = Rc::clone(&connections).take_arrivals(arrivals);
    spawn_local(Queue::Connections, arrivals).detach();
    let mut own = Vec::new();
    for (place, line) in lines.into_iter().enumerate() {
        if shards
            .iter()
            .any(|shard| shard.settings.shard.place() == place)
        {
            own.push(line);
        } else {
            spawn_local(
                Queue::Shard,
                forward(line, shared.requests[place].clone(), Rc::clone(&router)),
            )
            .detach();
        }
    }
    let mut accepting = Vec::new();
    for listener in listeners {
        let (shared, connections) = (Arc::clone(&shared), Rc::clone(&connections));
        let accept = async move {
            shared.starting.wait().await;
            connections.accept(listener).await;
        };
        accepting.push(spawn_local(Queue::Connections, accept));
    }
    let mail = receive_mail(mail, Rc::clone(&router), Arc::clone(&core.stats));
    spawn_local(Queue::Shard, mail).detach();

    let starts = shards.into_iter().zip(&own).map(|(shard, line)| {
        // Boxed, so that a core without a shard does not touch the stack that this takes.
        shards::start(&core, &shared, shard, line.clone(), Rc::clone(&router)).boxed_local()
    });
    // A signal counts from the first moment on: recovery may take long, and a full disk for ever.
    let told = async {
        let is_removed = matches!(stopped.receive().await, Some(Signal::Removed));
        Err(StoppedEarly { is_removed }.into())
    };
    let tasks = match futures_lite::future::or(try_join_all(starts), told).await {
        Ok(tasks) => tasks,
        Err(error) => return ready.fail(error),
    };
    if let Some(upkeep) = upkeep {
        spawn_local(Queue::Connections, upkeep.run(router, Arc::clone(&shared))).detach();
    }
    shared.starting.complete();
    ready.succeed();

    stopped.receive().await;
    if core.id.0 == 0 {
        shared.systemd.stopping();
    }
    // First, so that clients find a leader when they are sent elsewhere.
    join_all(own.iter().map(hand_over)).await;
    // Closes the listeners. A proxy can take a refused connection to another member, but not an accepted one.
    for task in accepting {
        task.cancel().await;
    }
    shared.handing_over.complete_and_wait().await;
    drain_edge(&edge).await;
    shared.draining.complete_and_wait().await;
    for line in &own {
        line.ending.stopping.set(true);
        line.doorbell.ring();
    }
    join_all(tasks).await;
    edge.observer.abandon_audited();
}

/// Has a shard hand over its leadership, and waits for the next leader for a limited time.
async fn hand_over(line: &Line) {
    line.ending.handing_over.set(true);
    line.ending.leaving.set(true);
    line.doorbell.ring();
    let handed_over = async {
        while line.ending.handing_over.get() {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(Duration::from_secs(HAND_OVER_SECONDS_MAX), handed_over)
        .await
        .is_err()
    {
        tracing::warn!("leadership transfer timed out; the remaining members will elect a leader");
    }
}

/// Takes no new calls, and waits for the end of those of this core's connections, a limited time.
async fn drain_edge(edge: &Rc<Edge>) {
    edge.stop();
    let polls = CONNECTION_DRAIN_SECONDS_MAX * 1_000 / POLL_INTERVAL.as_millis() as u64;
    for _ in 0..polls {
        if edge.connection_count() == 0 && !edge.observer.awaits_audited() {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
    tracing::warn!(
        connections = edge.connection_count(),
        "the shutdown timed out while waiting for clients: their calls in flight fail"
    );
}

/// Mails this core's requests to the shard's core, a batch per turn.
async fn forward(line: Line, requests: Requests, router: Rc<Router>) {
    loop {
        line.doorbell.wait().await;
        let mut batch = Vec::new();
        line.outbound.take_into(&mut batch);
        if batch.is_empty() {
            continue;
        }
        if let Err(refused) = requests.send(batch) {
            let refused = refused.into_batch();
            router.deliver(refused.into_iter().map(|request| {
                event::Answer::refused(request.ticket, event::Refusal::TooManyRequests)
            }));
        }
    }
}

/// Takes the mail of other cores.
async fn receive_mail(mut mail: Receiver<Mail>, router: Rc<Router>, stats: Arc<CoreStats>) {
    while let Some(received) = mail.receive().await {
        stats.count_mail();
        match received {
            Mail::Answers(answers) => router.deliver(answers),
            Mail::Changes(changes) => router.deliver_changes(changes),
        }
    }
}
