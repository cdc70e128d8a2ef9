//! Calls for locks, elections, logins, hashes, snapshots, the usage and the v2 tree. Each is a future that uses requests and watches, as a client would.
//!
//! One task of the core runs them, apart from the connections: after its client has gone, a call still has to leave the queue
//! of its lock, so that others get their turn.

mod backlog;
mod election;
mod hash;
mod known_passwords;
mod lock;
mod login_turns;
mod passwords;
mod queue;
mod scan;
mod snapshot;
mod usage;
mod v2_tree;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_lite::Stream as _;
use futures_lite::future::or;
use futures_util::stream::FuturesUnordered;
use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::auth::Proof;
use kontiki_engine::keyspace::request::{KeyRange, TxnRequest, TxnResponse};
use kontiki_engine::shard::event::{
    AuthResponse, Caller, Header, LocalRequest, Refusal, Request, Response,
};
use kontiki_etcd::api::convert;
use kontiki_etcd::api::method::Recipe;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::watch_create_request::FilterType;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_etcd::api::{form, forward};

pub(crate) use self::known_passwords::KnownPasswords;
pub(crate) use self::login_turns::LoginTurns;
pub use self::passwords::{hash_password, is_password};
use super::ask::ShardClient;
use super::edge::Edge;
use super::watches::{Inbox, Output};
use crate::limits::{RECIPE_PAUSE, RECIPES_MAX};
use crate::observe::observer::Source;
use kontiki_replica::driver::router::Doorbell;

/// The recipes of a core.
#[derive(Default)]
pub(super) struct Recipes {
    /// Recipes that the task has not taken.
    begun: RefCell<Vec<Running>>,
    doorbell: Doorbell,
    /// Recipes that have not ended.
    count: Cell<usize>,
    /// Token of which each running Usage call has a copy.
    usage_calls: Rc<()>,
    /// Key of the newest call in each queue of a lock or an election, while that call waits.
    last_in_queue: RefCell<BTreeMap<Bytes, Bytes>>,
}

type Running = Pin<Box<dyn Future<Output = ()>>>;

/// Call of a recipe on its connection.
pub(super) struct CallPlace {
    pub(super) inbox: Rc<Inbox>,
    /// Slot of the call.
    pub(super) slot: u32,
    /// Shard that the client has named, or the root shard.
    pub(super) shard: ShardId,
    /// Set if the call is to fail while there is no leader.
    pub(super) needs_leader: bool,
    pub(super) source: Source,
}

impl Recipes {
    /// Begins a recipe. Returns none if there are too many for one that may wait.
    pub(super) fn begin(
        edge: &Rc<Edge>,
        place: CallPlace,
        caller: Caller,
        recipe: Recipe,
    ) -> Option<Handle> {
        let recipes = &edge.recipes;
        if recipe.may_wait() && recipes.count.get() >= RECIPES_MAX {
            return None;
        }
        recipes.count.set(recipes.count.get() + 1);
        let link = Rc::new(Link {
            place,
            may_wait: recipe.may_wait(),
            output: RefCell::default(),
            reason: RefCell::new(None),
            waker: RefCell::new(None),
        });
        let mut run = Run {
            shard: ShardClient::new(Rc::clone(edge), caller).serving(link.place.source.clone()),
            edge: Rc::clone(edge),
            link: Rc::clone(&link),
            queued: Cell::new(None),
        };
        let running = async move {
            let result = run.serve(recipe).await;
            run.link.finish(result);
            let count = &run.edge.recipes.count;
            count.set(count.get() - 1);
        };
        recipes.begun.borrow_mut().push(Box::pin(running));
        recipes.doorbell.ring();
        Some(Handle(link))
    }
}

/// Runs the recipes of a core, as long as the core lives.
pub async fn serve_recipes(edge: Rc<Edge>) {
    let recipes = &edge.recipes;
    // Polls only those that were woken.
    let mut running = FuturesUnordered::new();
    poll_fn(|cx| {
        while recipes.doorbell.poll_rung(cx).is_ready() {
            running.extend(recipes.begun.take());
        }
        while let Poll::Ready(Some(())) = Pin::new(&mut running).poll_next(cx) {}
        Poll::<()>::Pending
    })
    .await;
}

/// Link between a call and its recipe.
struct Link {
    place: CallPlace,
    /// See [`Recipe::may_wait`].
    may_wait: bool,
    output: RefCell<LinkOutput>,
    /// Reason to end early.
    reason: RefCell<Option<Status>>,
    /// Wakes the recipe.
    waker: RefCell<Option<Waker>>,
}

#[derive(Default)]
struct LinkOutput {
    frames: VecDeque<Bytes>,
    end: Option<Status>,
}

/// A recipe, as its call has it. Dropping it ends the recipe.
pub(super) struct Handle(Rc<Link>);

impl Handle {
    /// Returns the next message of the response, or its end.
    pub(super) fn take(&self) -> Output {
        let mut output = self.0.output.borrow_mut();
        let Some(frame) = output.frames.pop_front() else {
            return output.end.clone().map_or(Output::Nothing, Output::End);
        };
        if output.frames.is_empty() {
            self.0.wake();
        }
        Output::Frame(frame)
    }

    /// Returns the size of the messages that were not taken.
    pub(super) fn held_bytes(&self) -> u64 {
        let output = self.0.output.borrow();
        output.frames.iter().map(|frame| frame.len() as u64).sum()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.output.borrow().end.is_some()
    }

    /// Ends a recipe that may wait for other clients, because it would delay a shutdown. Any other recipe finishes.
    pub(super) fn stop_waiting(&self) {
        if self.0.may_wait {
            self.end(status::STOPPED);
        }
    }

    /// Has the recipe end soon. It may have to clean up before.
    pub(super) fn end(&self, reason: Status) {
        self.0.reason.borrow_mut().get_or_insert(reason);
        self.0.wake();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.end(status::STOPPED);
    }
}

impl Link {
    fn wake(&self) {
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    fn wait<T>(&self, cx: &mut Context<'_>) -> Poll<T> {
        *self.waker.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    }

    fn send(&self, frame: Bytes) {
        self.output.borrow_mut().frames.push_back(frame);
        self.place.inbox.push(self.place.slot);
    }

    /// Ends the call, with a last message if it was successful.
    fn finish(&self, result: Result<Bytes, Status>) {
        let end = match result {
            Ok(frame) => {
                self.send(frame);
                status::OK
            }
            Err(status) => status,
        };
        self.output.borrow_mut().end = Some(end);
        self.place.inbox.push(self.place.slot);
    }

    /// Waits until the call has to end.
    async fn reason(&self) -> Status {
        poll_fn(|cx| match &*self.reason.borrow() {
            Some(reason) => Poll::Ready(reason.clone()),
            None => self.wait(cx),
        })
        .await
    }

    /// Waits until the call has taken all messages.
    async fn taken(&self) {
        poll_fn(|cx| match self.output.borrow().frames.is_empty() {
            true => Poll::Ready(()),
            false => self.wait(cx),
        })
        .await;
    }
}

/// One call of a recipe, with what it needs.
struct Run {
    edge: Rc<Edge>,
    shard: ShardClient,
    link: Rc<Link>,
    /// Queue and key that the call has put into [`Recipes::last_in_queue`].
    queued: Cell<Option<(Bytes, Bytes)>>,
}

impl Run {
    async fn serve(&mut self, recipe: Recipe) -> Result<Bytes, Status> {
        if recipe.may_wait() && self.shard.caller != Caller::Anonymous {
            self.keep_user().await?;
        }
        match recipe {
            Recipe::Lock(request) => self.lock(request).await,
            Recipe::Unlock(request) => self.unlock(request).await,
            Recipe::Campaign(request) => self.campaign(request).await,
            Recipe::Proclaim { leader, value } => self.proclaim(leader, value).await,
            Recipe::Leader(request) => self.leader(request).await,
            Recipe::Observe(request) => self.until_ended(self.observe(request)).await,
            Recipe::Resign(leader) => self.resign(leader).await,
            Recipe::Authenticate(given) => self.authenticate(given).await,
            Recipe::AddUser(given) => self.add_user(given).await,
            Recipe::SetPassword(given) => self.set_password(given).await,
            Recipe::Usage(query) => self.until_ended(self.usage(query)).await,
            Recipe::Hash(hashed) => self.until_ended(self.hash_state(hashed)).await,
            Recipe::Snapshot(request) => self.snapshot(request).await,
            Recipe::V2Tree(request) => self.until_ended(self.v2_tree(request)).await,
        }
    }

    /// Goes on as the user of the token, however old the token gets. Otherwise a call that has waited long could neither take
    /// its lock nor leave the queue. Each request still needs the permissions that the user has then.
    async fn keep_user(&mut self) -> Result<(), Status> {
        if let (_, Response::Auth(AuthResponse::User(Some(mut user)))) =
            self.ask(LocalRequest::User.into()).await?
        {
            if let Proof::SignedToken(revision) = user.proof {
                user.proof = Proof::SimpleToken(revision);
            }
            self.shard.caller = Caller::User(user);
        }
        Ok(())
    }

    /// Returns the header of a response.
    fn header(&self, header: &Header) -> Option<pb::ResponseHeader> {
        convert::header(&self.edge.identity, header)
    }

    /// Gives a future up when the call has to end.
    async fn until_ended<T>(
        &self,
        future: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        or(async { Err(self.link.reason().await) }, future).await
    }

    /// Asks the shard, and again only if there was no effect because the leader has changed.
    async fn ask(&self, request: Request) -> Result<(Header, Response), Status> {
        loop {
            match self.shard.ask(request.clone()).await {
                Err(Refusal::LeaderChanged) => self.edge.clock.sleep(RECIPE_PAUSE).await,
                answer => return answer.map_err(error),
            }
        }
    }

    /// Asks the shard until there is an answer: a call that waits outlives elections and full queues. Asking twice must do no
    /// harm.
    async fn insist(&self, request: Request) -> Result<(Header, Response), Status> {
        loop {
            match self.shard.ask(request.clone()).await {
                Err(refusal) if is_outage(&refusal) => self.edge.clock.sleep(RECIPE_PAUSE).await,
                answer => return answer.map_err(error),
            }
        }
    }

    /// Checks a transaction as that of a client, and asks for it.
    async fn change(&self, transaction: TxnRequest) -> Result<(Header, TxnResponse), Status> {
        let message = forward::txn_message(&transaction);
        form::check_transaction(&message, &self.edge.form).map_err(without_code)?;
        transaction_response(self.ask(transaction.into()).await?)
    }

    /// Waits for the next changes of some keys, from a revision on. Returns none if no watch tells them; then the caller has
    /// to read the keys again.
    async fn next_changes(
        &self,
        range: KeyRange,
        from: i64,
        ignored: &[FilterType],
    ) -> Result<Option<pb::WatchResponse>, Status> {
        self.watch(range, from, ignored).next_changes().await
    }

    fn watch(&self, range: KeyRange, from: i64, ignored: &[FilterType]) -> Watch<'_> {
        let (caller, source) = (&self.shard.caller, self.shard.source.clone());
        let client = (caller.clone(), self.edge.observer.with_user(source, caller));
        let watch = Watch::open(&self.edge, self.link.place.needs_leader, client);
        watch.create(pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision: from,
            filters: ignored.iter().map(|filter| (*filter).into()).collect(),
            // Only fragments of a large revision arrive as whole messages.
            fragment: true,
            ..pb::WatchCreateRequest::default()
        });
        watch
    }
}

/// Stream of the core's watches, for one watch. Dropping it ends the watch.
struct Watch<'a> {
    edge: &'a Edge,
    inbox: Rc<Inbox>,
    stream: u32,
    /// Messages that came with the last one.
    rest: RefCell<Bytes>,
}

impl Watch<'_> {
    fn open(edge: &Edge, needs_leader: bool, client: (Caller, Source)) -> Watch<'_> {
        let inbox = Rc::default();
        Watch {
            stream: edge.watches.open(&inbox, 0, needs_leader, client),
            edge,
            inbox,
            rest: RefCell::default(),
        }
    }

    fn create(&self, request: pb::WatchCreateRequest) {
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(request)),
        };
        // The memory of the call includes its watch.
        self.edge
            .watches
            .receive(self.edge, self.stream, request, true);
    }

    /// Returns the next response with events, or none if the watch has ended.
    async fn next_changes(&self) -> Result<Option<pb::WatchResponse>, Status> {
        loop {
            let response = self.next().await?;
            if response.canceled {
                // There is no room for a watch, or its begin is compacted by now.
                self.edge.clock.sleep(RECIPE_PAUSE).await;
                return Ok(None);
            }
            if !response.events.is_empty() {
                return Ok(Some(response));
            }
        }
    }

    async fn next(&self) -> Result<pb::WatchResponse, Status> {
        poll_fn(|cx| {
            loop {
                let mut rest = self.rest.take();
                if let Some(message) = convert::next_message(&mut rest) {
                    // An empty slice would keep its allocation.
                    if !rest.is_empty() {
                        self.rest.replace(rest);
                    }
                    return Poll::Ready(form::decode(message));
                }
                match self.edge.watches.take(self.edge, self.stream) {
                    Output::Frame(frame) => *self.rest.borrow_mut() = frame,
                    Output::End(status) => return Poll::Ready(Err(status)),
                    Output::Nothing if self.inbox.take(cx).is_empty() => return Poll::Pending,
                    Output::Nothing => {}
                }
            }
        })
        .await
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.edge.watches.close(self.stream);
    }
}

fn transaction_response(
    (header, response): (Header, Response),
) -> Result<(Header, TxnResponse), Status> {
    match response {
        Response::Txn(response) => Ok((header, response)),
        _ => Err(status::WRONG_ANSWER),
    }
}

/// Returns the error of a call for the refusal of one of its requests.
fn error(refusal: Refusal) -> Status {
    without_code(refusal.into())
}

/// In etcd an error loses its code on the way through these services, except for a deadline that has passed.
fn without_code(status: Status) -> Status {
    match status.code {
        Code::DeadlineExceeded => status,
        _ => Status {
            code: Code::Unknown,
            ..status
        },
    }
}

/// Returns whether the same request may succeed later.
fn is_outage(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::NoLeader
            | Refusal::LeaderChanged
            | Refusal::TimedOut
            | Refusal::TimedOutBy(_)
            | Refusal::NoLeaderInTime
            | Refusal::TooManyRequests
    )
}

#[cfg(test)]
mod tests {
    use kontiki_engine::keyspace::request::KeyspaceError;

    use super::*;

    /// Goal: errors of requests lose their code and keep their text, as in etcd.
    #[test]
    fn errors() {
        let check = |refusal: Refusal, code: Code, text: &str| {
            let status = error(refusal);
            assert_eq!((status.code, &*status.message), (code, text));
        };
        let lease = Refusal::Keyspace(KeyspaceError::LeaseNotFound);
        check(
            lease,
            Code::Unknown,
            "etcdserver: requested lease not found",
        );
        let late = Refusal::NoLeaderInTime;
        check(late, Code::DeadlineExceeded, "context deadline exceeded");
    }
}
