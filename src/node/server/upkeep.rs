//! The thread that keeps the cluster as the files of `--root-password-file` and `--replicas-file` describe it.
//!
//! It reads files, hashes passwords and asks other pods, so it must never run on a core. Its requests reach the root
//! shard through a task of the first core. They have the member itself as their caller. That caller is anonymous once
//! it is forwarded, so with authentication only the leader can make changes.

use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kontiki_datadir::directory::{DataDirectory, DirectoryError};
use kontiki_datadir::identity::Identity;
use kontiki_engine::base::ShardId;
use kontiki_engine::shard::event::{
    Caller, ClientRequest, LocalRequest, Refusal, Request, Response,
};
use kontiki_replica::driver::router::Router;
use kontiki_runtime::io::backend::Backend;
use kontiki_runtime::io::background::spawn_background;
use kontiki_runtime::io::executor::{self, sleep};
use kontiki_runtime::io::fatal::fatal;
use kontiki_runtime::io::mailbox::{Receiver, Sender, mailbox};

use super::member::Shared;
use super::root_password::RootPassword;
use super::setting_file::SettingFileError;
use super::stateful_set::Scaler;
use super::{ServerError, system};
use crate::config::Config;

/// Pause after a change, because the next one is often due.
pub(super) const PAUSE_BUSY: Duration = Duration::from_millis(100);
/// Pause while a change waits for a pod or a leader.
pub(super) const PAUSE_WAITING: Duration = Duration::from_millis(500);
/// Pause while the cluster is as wanted.
pub(super) const PAUSE_SETTLED: Duration = Duration::from_secs(5);

/// Reason why a round has not made its change.
#[derive(Debug, thiserror::Error)]
pub(super) enum RoundError {
    #[error(transparent)]
    File(#[from] SettingFileError),
    #[error(transparent)]
    Shard(#[from] Refusal),
    #[error(transparent)]
    Mark(#[from] DirectoryError),
    #[error("cannot read random bytes: {0}")]
    Random(#[from] io::Error),
    #[error("there is no leader")]
    NoLeader,
    #[error(
        "the user root was added without a password, and cannot get one. Run `etcdctl auth disable` with root's \
         certificate; a member then creates the user anew and enables authentication"
    )]
    NoPassword,
    #[error("{0}")]
    Obstacle(String),
}

/// Starts the thread, if a flag needs it. The first core must run the result.
pub(super) fn start(
    config: &Config,
    directory: &DataDirectory,
    identity: &Identity,
    shared: &Arc<Shared>,
) -> Result<Option<RootShardTask>, ServerError> {
    let mut password = RootPassword::new(config, shared);
    let mut scaler = Scaler::new(config, directory, identity, shared.peer_tls.as_ref())?;
    if password.is_none() && scaler.is_none() {
        return Ok(None);
    }
    let (requests, received) = mailbox(1);
    let (responses, responded) = mailbox(1);
    let mut shard = RootShard {
        requests,
        responses: responded,
    };
    let rounds = move || async move {
        while !shard.requests.is_closed() {
            let Ok(Response::Figures(figures)) = shard.ask(LocalRequest::Figures).await else {
                sleep(PAUSE_WAITING).await;
                continue;
            };
            let mut pause = PAUSE_SETTLED;
            if let Some(password) = &mut password {
                pause = pause.min(password.round(&mut shard, figures.status.leader).await);
            }
            if let Some(scaler) = &mut scaler {
                pause = pause.min(scaler.round(&mut shard, &figures).await);
            }
            sleep(pause).await;
        }
    };
    spawn_background("upkeep", move || {
        executor::run_on(Backend::Epoll, rounds()).unwrap_or_else(|error| fatal(error));
    })
    .map_err(system("start a thread"))?;
    Ok(Some(RootShardTask {
        requests: received,
        responses,
    }))
}

/// The thread's way to the root shard, for one request at a time.
pub(super) struct RootShard {
    requests: Sender<(Caller, Request)>,
    responses: Receiver<Result<Response, Refusal>>,
}

impl RootShard {
    pub(super) async fn ask(&mut self, request: impl Into<Request>) -> Result<Response, Refusal> {
        self.ask_as(Caller::Member, request.into()).await
    }

    pub(super) async fn ask_as(
        &mut self,
        caller: Caller,
        request: Request,
    ) -> Result<Response, Refusal> {
        let sent = self.requests.send((caller, request));
        sent.map_err(|_| Refusal::Stopped)?;
        let response = self.responses.receive().await;
        response.unwrap_or(Err(Refusal::Stopped))
    }
}

/// The core's end of a [`RootShard`].
pub(super) struct RootShardTask {
    requests: Receiver<(Caller, Request)>,
    responses: Sender<Result<Response, Refusal>>,
}

impl RootShardTask {
    pub(super) async fn run(mut self, router: Rc<Router>, shared: Arc<Shared>) {
        while let Some((caller, request)) = self.requests.receive().await {
            let session = router.open();
            let request = ClientRequest {
                booked_bytes: None,
                interest: None,
                group: 0,
                ticket: session.ticket(0),
                deadline: shared.clock.now() + shared.edge.request_timeout,
                caller,
                request,
            };
            let mut answers = Vec::new();
            if session.submit(ShardId::ROOT, request).is_ok() {
                poll_fn(|cx| session.poll_answers(cx, &mut answers)).await;
            }
            let result = answers.pop().map(|answer| answer.result);
            // The thread waits for this response, so the mailbox is empty.
            let _sent = self
                .responses
                .send(result.unwrap_or(Err(Refusal::TooManyRequests)));
        }
    }
}

/// Warning of a loop, which is logged only when it differs from the previous one.
#[derive(Default)]
pub(super) struct Warning(String);

impl Warning {
    pub(super) fn log(&mut self, text: String) {
        if self.0 != text {
            tracing::warn!("{text}");
            self.0 = text;
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
