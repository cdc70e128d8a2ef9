//! Observer of the requests of one core: for the audit log, and for the samples of the busy lists.
//!
//! Every request passes `Edge::submit`, whichever protocol it came with. An observed request gets a marked ticket, and
//! the router shows its response to the observer. So a write has its line even if its client has disconnected meanwhile.
//! Must never delay or fail a request.

mod operations;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kontiki_engine::base::ShardId;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::keyspace::auth::TokenDigest;
use kontiki_engine::keyspace::read::events::Event;
use kontiki_engine::keyspace::v2::ReadKind;
use kontiki_engine::shard::event::{
    Answer, AuthResponse, Caller, ClientRequest, LocalRequest, ReadRequest, Refusal, Request,
    Response, Ticket,
};
use kontiki_etcd::api::status::Status;
use slab::Slab;

pub(crate) use self::operations::{Action, operations};
use super::audit::{self, AuditLine, AuditLog};
use super::busy::{CoreSamples, EVENTS_PER_SAMPLE, REQUESTS_PER_SAMPLE, Sample, Samples};
use kontiki_replica::driver::router::{OBSERVED, Router};
use kontiki_runtime::io::core_clock::Clock;

/// Size of the cache from simple tokens to users.
const TOKENS_MAX: usize = 4_096;
/// Memory of the lines that wait for the name of their user. Further ones are written without it.
const UNNAMED_BYTES_MAX: usize = 4 << 20;
/// [`Source`] path for the member's own probes. The observer skips their requests.
pub(crate) const UNOBSERVED: &str = "unobserved";

/// Client and call that a request comes from. The default is the member itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Source {
    /// Path of the method.
    pub(crate) path: &'static str,
    pub(crate) address: Option<SocketAddr>,
    /// `None`: the user is the caller of the request.
    pub(crate) user: Option<User>,
}

/// Name of a user, which the root shard may not have told yet. Only that shard knows the user of a simple token.
#[derive(Clone, Debug)]
pub(crate) struct User(Arc<OnceLock<Option<Arc<str>>>>);

impl Source {
    pub(crate) fn new(path: &'static str, address: Option<SocketAddr>) -> Source {
        Source {
            path,
            address,
            user: None,
        }
    }

    pub(crate) fn user_name(&self) -> Option<&str> {
        self.user.as_ref()?.name().map(|name| &**name)
    }
}

impl User {
    fn named(name: Arc<str>) -> User {
        User(Arc::new(OnceLock::from(Some(name))))
    }

    fn name(&self) -> Option<&Arc<str>> {
        self.0.get()?.as_ref()
    }

    fn is_awaited(&self) -> bool {
        self.0.get().is_none()
    }
}

pub struct Observer {
    /// Weak, because the router owns this observer.
    router: Weak<Router>,
    request_timeout: Duration,
    audit: Option<Arc<AuditLog>>,
    samples: CoreSamples,
    clock: Rc<dyn Clock>,
    random: RefCell<Prng>,
    /// Requests and watch events before the next sampled one.
    requests_left: Cell<u64>,
    events_left: Cell<u64>,
    /// Observed requests with their own tickets. The queues of the shards bound them.
    pending: RefCell<Slab<(Ticket, Pending)>>,
    users: RefCell<BTreeMap<TokenDigest, User>>,
    unnamed: RefCell<Vec<(User, AuditLine)>>,
    unnamed_bytes: Cell<usize>,
}

enum Pending {
    Client(Box<Observed>),
    /// Own request for the user of a token.
    User(User),
}

/// Request of a client.
pub(crate) struct Observed {
    pub(crate) source: Source,
    pub(crate) shard: ShardId,
    /// `None` for a leg of a cursor.
    pub(crate) request: Option<Request>,
    is_sampled: bool,
}

impl Observer {
    pub(crate) fn new(
        audit: Option<Arc<AuditLog>>,
        samples: &Samples,
        request_timeout: Duration,
        router: &Rc<Router>,
        clock: Rc<dyn Clock>,
        seed: u64,
    ) -> Rc<Observer> {
        let mut random = Prng::from_seed(seed);
        let observer = Rc::new(Observer {
            audit,
            request_timeout,
            router: Rc::downgrade(router),
            samples: samples.add_core(clock.now()),
            clock,
            requests_left: Cell::new(random.below(REQUESTS_PER_SAMPLE)),
            events_left: Cell::new(random.below(EVENTS_PER_SAMPLE)),
            random: RefCell::new(random),
            pending: RefCell::default(),
            users: RefCell::default(),
            unnamed: RefCell::default(),
            unnamed_bytes: Cell::new(0),
        });
        let own = Rc::clone(&observer);
        router.observe(Box::new(move |answer| own.finish(answer)));
        observer
    }

    /// Counts a request. Returns whether the caller has to pass it to [`Observer::begin`].
    pub(crate) fn wants_next(&self) -> bool {
        let left = self.requests_left.get();
        if left == 0 || self.audit.is_some() {
            return true;
        }
        self.requests_left.set(left - 1);
        false
    }

    /// Begins to observe a request, and marks its ticket.
    pub(crate) fn begin(&self, shard: ShardId, asked: &mut ClientRequest, source: Source) {
        let left = self.requests_left.get().checked_sub(1);
        let is_sampled = left.is_none();
        self.requests_left
            .set(left.unwrap_or_else(|| self.gap(REQUESTS_PER_SAMPLE)));
        let request = match &asked.request {
            Request::Read(ReadRequest::Cursor(_)) if is_sampled => None,
            Request::Read(ReadRequest::Cursor(_)) => return,
            // The first request of a wait stands for all of them.
            Request::Read(ReadRequest::V2(read)) if matches!(read.kind, ReadKind::Wait(_)) => {
                return;
            }
            _ if asked.caller == Caller::Member || source.path == UNOBSERVED => return,
            request => Some(request.clone()),
        };
        let observed = Observed {
            source: self.with_user(source, &asked.caller),
            shard,
            request,
            is_sampled,
        };
        self.mark(&mut asked.ticket, Pending::Client(Box::new(observed)));
    }

    /// Forgets a request that no shard has taken.
    pub(crate) fn cancel(&self, ticket: Ticket) {
        if let Some((_, Pending::User(user))) = self.take(ticket) {
            user.0.get_or_init(|| None);
        }
    }

    /// Writes the line of a login.
    pub(crate) fn note_login(&self, source: &Source, user: &str, error: Option<&Status>) {
        if let Some(log) = &self.audit {
            log.send(AuditLine {
                time: self.clock.wall(),
                user: Some(audit::cut(user).into()),
                fields: audit::login_fields(source, error),
            });
        }
    }

    /// Counts the events that a watch gets. `event` returns one of them by its index.
    pub(crate) fn note_events<'a>(
        &self,
        source: &Source,
        count: usize,
        event: impl Fn(usize) -> &'a Event,
    ) {
        let mut index = self.events_left.get();
        while index < count as u64 {
            let sample = Sample::of_event(source.clone(), event(index as usize));
            let random = &mut self.random.borrow_mut();
            self.samples.add(self.clock.now(), random, sample);
            index += 1 + gap(random, EVENTS_PER_SAMPLE);
        }
        self.events_left.set(index - count as u64);
    }

    fn gap(&self, mean: u64) -> u64 {
        gap(&mut self.random.borrow_mut(), mean)
    }

    fn mark(&self, ticket: &mut Ticket, pending: Pending) {
        let key = self.pending.borrow_mut().insert((*ticket, pending));
        *ticket = marked(*ticket, key);
    }

    fn take(&self, ticket: Ticket) -> Option<(Ticket, Pending)> {
        let key = ticket.generation.checked_sub(OBSERVED)?;
        self.pending.borrow_mut().try_remove(key as usize)
    }

    /// Takes note of a response, and gives it the ticket of its request back.
    fn finish(&self, answer: &mut Answer) {
        let Some((ticket, pending)) = self.take(answer.ticket) else {
            return;
        };
        answer.ticket = ticket;
        match pending {
            // The request comes again.
            Pending::Client(_) if matches!(answer.result, Err(Refusal::NeedsRoom(_))) => {}
            Pending::Client(observed) => {
                if let Some(log) = &self.audit
                    && let Some(fields) = audit::fields(&observed, answer, log.has_reads)
                {
                    let line = AuditLine {
                        time: self.clock.wall(),
                        user: None,
                        fields,
                    };
                    self.write(observed.source.user.as_ref(), line);
                }
                if observed.is_sampled {
                    let random = &mut self.random.borrow_mut();
                    let sample = Sample::of_request(*observed, answer.result.as_ref().ok(), random);
                    self.samples.add(self.clock.now(), random, sample);
                }
            }
            Pending::User(user) => {
                user.0.get_or_init(|| match &answer.result {
                    Ok(Response::Auth(AuthResponse::User(Some(found)))) => {
                        Some(Arc::clone(&found.name))
                    }
                    _ => None,
                });
                self.unnamed_bytes.set(0);
                for (user, line) in self.unnamed.take() {
                    self.write(Some(&user), line);
                }
            }
        }
    }

    /// Sends a line to the audit log, as soon as its user is known.
    fn write(&self, user: Option<&User>, line: AuditLine) {
        let mut unnamed = self.unnamed.borrow_mut();
        if let Some(user) = user
            && user.is_awaited()
            && self.unnamed_bytes.get() < UNNAMED_BYTES_MAX
        {
            self.unnamed_bytes.update(|bytes| bytes + line.size_bytes());
            unnamed.push((user.clone(), line));
        } else if let Some(log) = &self.audit {
            let user = user.and_then(User::name).cloned();
            log.send(AuditLine { user, ..line });
        }
    }

    /// Returns whether the audit log has unwritten lines, or pending writes. Their clients may have disconnected.
    pub fn awaits_audited(&self) -> bool {
        let is_write = |pending: &Pending| matches!(pending, Pending::Client(observed) if matches!(observed.request, Some(Request::Write(_))));
        let has_writes = || {
            self.pending
                .borrow()
                .iter()
                .any(|(_, (_, pending))| is_write(pending))
        };
        let awaits = |log: &AuditLog| log.has_queued() || has_writes();
        self.audit.as_deref().is_some_and(awaits)
    }

    /// Gives the requests without a response their lines, with an unknown outcome. For the end of a shutdown.
    pub fn abandon_audited(&self) {
        let pending = self.pending.borrow();
        let tickets = pending.iter().map(|(key, (own, _))| marked(*own, key));
        let tickets: Vec<_> = tickets.collect();
        drop(pending);
        for ticket in tickets {
            self.finish(&mut Answer::refused(ticket, Refusal::TimedOut));
        }
        // Another core may have asked for their users.
        for (user, line) in self.unnamed.take() {
            user.0.get_or_init(|| None);
            self.write(Some(&user), line);
        }
    }

    /// Returns a source with the user of `caller`, unless it has a user.
    pub(crate) fn with_user(&self, mut source: Source, caller: &Caller) -> Source {
        source.user = source.user.or_else(|| match caller {
            Caller::User(user) => Some(User::named(Arc::clone(&user.name))),
            Caller::Token(token) => Some(self.user_of(*token)),
            Caller::Anonymous | Caller::Admitted | Caller::Member | Caller::BadToken => None,
        });
        source
    }

    /// Returns the user of a simple token. The request for a new one precedes that of the client, which may revoke the
    /// token.
    fn user_of(&self, token: TokenDigest) -> User {
        let mut users = self.users.borrow_mut();
        // A token without a user is looked up again, because the root shard may have been busy.
        let is_usable = |user: &&User| user.is_awaited() || user.name().is_some();
        if let Some(user) = users.get(&token).filter(is_usable) {
            return user.clone();
        }
        if users.len() >= TOKENS_MAX {
            users.pop_first();
        }
        let user = User(Arc::default());
        users.insert(token, user.clone());
        // Only the observer needs the response, so the session closes at once.
        let session = self.router.upgrade().expect("the core runs").open();
        let mut ticket = session.ticket(0);
        self.mark(&mut ticket, Pending::User(user.clone()));
        let request = ClientRequest {
            booked_bytes: None,
            interest: None,
            group: 0,
            ticket,
            deadline: self.clock.now() + self.request_timeout,
            caller: Caller::Token(token),
            request: LocalRequest::User.into(),
        };
        if session.submit(ShardId::ROOT, request).is_err() {
            self.cancel(ticket);
        }
        user
    }
}

/// Returns the ticket that the shard gets for the pending request with this key.
fn marked(ticket: Ticket, key: usize) -> Ticket {
    Ticket {
        generation: OBSERVED | u32::try_from(key).expect("pending requests are limited"),
        ..ticket
    }
}

/// Returns the number of items to skip, so that one in `mean` is sampled. A fixed gap would miss parts of a periodic load.
fn gap(random: &mut Prng, mean: u64) -> u64 {
    random.below(2 * mean - 1)
}
