//! Guard of a passed call whose client has no certificate, with `--client-cert-optional`.
//!
//! A source without authentication accepts any token. So a request leaves only after the source has accepted its token,
//! and has later rejected a read without one. Events wait for such a rejection too. Each check is a linearizable read on
//! the call's own link, and decides only for bytes that arrived before it began.

use std::sync::LazyLock;

use bytes::Bytes;
use kontiki_client::ResponseFields;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::convert::frame;
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::pb::etcdserverpb::RangeRequest;
use kontiki_etcd::api::status::{Code, Status};
use kontiki_http2::{Event, Reason};
use slab::Slab;

use super::{Call, Link, unavailable};

/// Read of a key that few users may read. One denial proves both the token and the authentication.
static READ: LazyLock<Bytes> = LazyLock::new(|| {
    let request = RangeRequest {
        key: Bytes::from_static(b"\0"),
        count_only: true,
        ..RangeRequest::default()
    };
    frame(&request).expect("the request is small")
});
const UNCHECKED: &str = "cannot check that the migration's source has authentication on";

#[derive(Default)]
pub(super) struct Guard {
    /// Link that the call has used last.
    link: Option<usize>,
    has_valid_token: bool,
    cleared: Extent,
    check: Option<Check>,
    /// Error of the last check, until the call has failed with it.
    failure: Option<Status>,
}

/// Position in a request, and bytes of its response.
#[derive(Clone, Copy, Default)]
struct Extent {
    request: u64,
    response: u64,
}

struct Check {
    link: usize,
    stream: u32,
    sent_bytes: usize,
    covers: Extent,
}

impl Guard {
    /// Notes that the call begins, or begins again, on a link.
    pub(super) fn begin_at(&mut self, link: usize) {
        (self.link, self.cleared) = (Some(link), Extent::default());
    }
}

impl Call {
    /// Lets the call pass only with a login that the source demands.
    pub(in crate::calls::relay) fn require_login(&mut self) {
        match self.token {
            _ if matches!(self.head.method, Method::Authenticate | Method::AuthStatus) => {}
            Some(_) => self.guard = Some(Box::default()),
            None => self.end_with(AuthError::UserEmpty.into()),
        }
    }

    /// Returns the position up to which the gate and the guard have passed the request.
    pub(super) fn sendable_position(&self) -> u64 {
        let cleared = self.guard.as_ref().map(|guard| guard.cleared.request);
        self.request.passed.min(cleared.unwrap_or(u64::MAX))
    }

    /// Returns the bytes at the end of the response that wait for a check.
    pub(in crate::calls::relay) fn unchecked_bytes(&self) -> usize {
        match &self.guard {
            Some(guard) if matches!(self.head.method, Method::Watch | Method::Observe) => {
                self.received_bytes().saturating_sub(guard.cleared.response) as usize
            }
            _ => 0,
        }
    }

    fn received_bytes(&self) -> u64 {
        self.response.taken_total + self.response.bytes.len() as u64
    }

    /// Begins the check that is due, or acts on a failed one. Returns whether anything has happened.
    pub(in crate::calls::relay) fn run_guard(&mut self, id: u32, links: &mut Slab<Link>) -> bool {
        let is_due = self.unchecked_bytes() > 0
            || self.upstream.is_some() && self.sendable_position() < self.request.passed;
        let covers = Extent {
            request: self.request.passed,
            response: self.received_bytes(),
        };
        let Some(guard) = &mut self.guard else {
            return false;
        };
        if let Some(link) = guard.link
            && is_due
            && guard.check.is_none()
            && guard.failure.is_none()
        {
            let token = self.token.as_ref().filter(|_| !guard.has_valid_token);
            guard.check = links[link].open_read(token, id).map(|stream| Check {
                link,
                stream,
                sent_bytes: 0,
                covers,
            });
            guard.failure = guard.check.is_none().then(|| unavailable(UNCHECKED));
        }
        if let Some(status) = guard.failure.take() {
            self.fail(status, links);
            return true;
        }
        let Some(check) = guard.check.as_mut().filter(|it| it.sent_bytes < READ.len()) else {
            return false;
        };
        let connection = &mut links[check.link].connection;
        let sent = connection.send_data(check.stream, &READ[check.sent_bytes..], true);
        check.sent_bytes += sent;
        sent > 0
    }

    /// Takes an event that may belong to the check. Returns whether the source has ended that as unavailable.
    pub(in crate::calls::relay) fn take_check(
        &mut self,
        link: usize,
        stream: u32,
        event: Event<'_, ResponseFields>,
    ) -> bool {
        let status = match event {
            Event::Head { end: false, .. } | Event::Data { end: false, .. } => return false,
            Event::Head { fields, .. } | Event::Trailers { fields, .. } => fields.status(),
            Event::Data { .. } | Event::Reset { .. } => unavailable(UNCHECKED),
        };
        let Some(guard) = &mut self.guard else {
            return false;
        };
        let Some(check) = guard
            .check
            .take_if(|it| (it.link, it.stream) == (link, stream))
        else {
            return false;
        };
        let proof = match guard.has_valid_token {
            true => AuthError::UserEmpty,
            false => AuthError::Denied,
        };
        let is_unavailable = status.code == Code::Unavailable;
        if status.message == Status::from(proof).message {
            (guard.has_valid_token, guard.cleared) = (true, check.covers);
        } else if status.code != Code::Ok {
            guard.failure = Some(status);
        } else if std::mem::replace(&mut guard.has_valid_token, true) {
            guard.failure = Some(AuthError::UserEmpty.into());
        }
        is_unavailable
    }

    /// Ends the check, and drops the events that have waited for it.
    pub(super) fn cancel_guard(&mut self, links: &mut Slab<Link>) {
        if let Some(check) = self.guard.as_mut().and_then(|guard| guard.check.take()) {
            links[check.link]
                .connection
                .reset(check.stream, Reason::CANCEL);
        }
        self.drop_unchecked();
    }

    pub(super) fn lose_guard(&mut self, link: usize, status: &Status) {
        let Some(guard) = &mut self.guard else { return };
        guard.check.take_if(|check| check.link == link);
        if guard.link.take_if(|own| *own == link).is_some() && self.drop_unchecked() {
            self.end_with(status.clone());
        }
    }

    /// Returns whether there were such events. The response is then incomplete, and must end with an error.
    fn drop_unchecked(&mut self) -> bool {
        let (size, response) = (self.unchecked_bytes(), &mut self.response);
        response.bytes.truncate(response.bytes.len() - size);
        response.end.take_if(|end| size > 0 && end.code == Code::Ok);
        size > 0
    }
}
