//! Watches on one stream. When its member fails or has no leader, they go on at the next endpoint, after their last
//! event.

use kontiki_client::{CallError, Client, ClientError, Request, TICK, now, pause};
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_etcd::api::pb::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use kontiki_etcd::api::status;

use crate::terminal::failure::{Failure, Outcome};

/// Id in a response for all watches of its stream.
const ALL: i64 = -1;

pub(crate) struct Watches {
    client: Client,
    /// Watches in the order of [`Watches::add`], which is also the order of their confirmations.
    watches: Vec<Watch>,
    is_open: bool,
    wants_progress: bool,
}

struct Watch {
    /// Request that resumes the watch.
    request: WatchCreateRequest,
    state: State,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Unsent,
    Sent,
    Created { id: i64 },
    Canceled,
}

impl Watches {
    pub(crate) fn new(client: Client) -> Watches {
        Watches {
            client,
            watches: Vec::new(),
            is_open: false,
            wants_progress: false,
        }
    }

    pub(crate) fn add(&mut self, request: WatchCreateRequest) {
        self.watches.push(Watch {
            request,
            state: State::Unsent,
        });
    }

    pub(crate) fn request_progress(&mut self) {
        self.wants_progress = true;
    }

    /// Waits for about a tick. Returns events, progress and cancellations, each with the index of its watch.
    pub(crate) fn poll(&mut self) -> Outcome<Vec<(usize, WatchResponse)>> {
        match self.exchange() {
            Ok(None) => return Ok(Vec::new()),
            Ok(Some(response)) if self.client.needs_login(&response.cancel_reason) => {}
            Ok(Some(response)) => return Ok(self.deliver(&response)),
            Err(Failure::Client(CallError::Call(error)))
                if self.client.should_skip_learner(&error) => {}
            Err(failure) if failure.is_transient() => {}
            Err(failure) => return Err(failure),
        }
        self.client.fail_over();
        self.is_open = false;
        for watch in self
            .watches
            .iter_mut()
            .filter(|watch| watch.state != State::Canceled)
        {
            watch.state = State::Unsent;
        }
        pause(TICK);
        Ok(Vec::new())
    }

    fn exchange(&mut self) -> Outcome<Option<WatchResponse>> {
        if !self.is_open {
            self.client
                .stream(WatchRequest::PATH, &[("hasleader", "true")])?;
            self.is_open = true;
        }
        let mut send = |request| {
            self.client.send(
                &WatchRequest {
                    request_union: Some(request),
                },
                false,
            )
        };
        for watch in self
            .watches
            .iter_mut()
            .filter(|watch| watch.state == State::Unsent)
        {
            send(RequestUnion::CreateRequest(watch.request.clone()))?;
            watch.state = State::Sent;
        }
        if self.wants_progress && self.watches.iter().all(|watch| watch.state != State::Sent) {
            send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
            self.wants_progress = false;
        }
        match self.client.receive(now() + TICK) {
            Err(ClientError::Late) => Ok(None),
            response => Ok(Some(response?.ok_or(ClientError::Closed)?)),
        }
    }

    fn deliver(&mut self, response: &WatchResponse) -> Vec<(usize, WatchResponse)> {
        let addressed =
            self.watches
                .iter_mut()
                .enumerate()
                .filter(|(_, watch)| match watch.state {
                    State::Sent => response.created,
                    State::Created { id } => {
                        !response.created && [id, ALL].contains(&response.watch_id)
                    }
                    State::Unsent | State::Canceled => false,
                });
        let mut delivered = Vec::new();
        for (index, watch) in addressed {
            watch.advance(response);
            if !response.created || response.canceled {
                delivered.push((index, response.clone()));
            }
            if response.created {
                break;
            }
        }
        delivered
    }
}

impl Watch {
    fn advance(&mut self, response: &WatchResponse) {
        let start = &mut self.request.start_revision;
        if !response.created || *start == 0 {
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let seen = last.map_or(response.header.unwrap_or_default().revision, |kv| {
                kv.mod_revision
            });
            *start = seen.saturating_add(1).max(*start);
        }
        if response.canceled {
            self.state = State::Canceled;
        } else if response.created {
            self.state = State::Created {
                id: response.watch_id,
            };
        }
    }
}

/// Returns the reason of a cancellation.
pub(crate) fn cancel_reason(response: &WatchResponse) -> String {
    match response.compact_revision {
        0 => response.cancel_reason.clone(),
        _ => status::COMPACTED.message.into_owned(),
    }
}
