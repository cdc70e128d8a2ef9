//! Lines of the audit log: which requests get one, its fields, and the queue to the thread that writes them.
//!
//! Runs on the cores. A full queue drops the line and counts it, so no core waits. Must never put a value, a password,
//! its hash or a token into a line.

use std::fmt::Display;
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use crossbeam::channel::{Receiver, Sender, unbounded};
use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::auth::{AuthError, Change};
use kontiki_engine::shard::event::{
    AlarmRequest, Answer, AuthQuery, LeaseRequest, LocalRequest, MembershipRequest, MigrationStep,
    ReadRequest, Refusal, Request, Response, WriteRequest,
};
use kontiki_etcd::api::status::Status;
use prometheus::IntCounter;

use super::observer::{Action, Observed, Source, operations};
use crate::io::meters::counters;

/// Memory of the lines that wait for the thread.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Size of a line above which it lists only the keys of writes.
const LINE_BYTES_MAX: usize = 256 << 10;
/// Leading bytes of a key or a name that a line has.
const TEXT_BYTES_MAX: usize = 1_024;
/// Room for the fields of a usual line.
const FIELDS_BYTES: usize = 224;

static DROPPED: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Lines that the audit log lacks, because its output was too slow or failed.";
    counters("kontiki_audit_log_dropped_lines_total", help, &[]).with_label_values::<&str>(&[])
});

/// Queue from all cores to the thread that writes the audit log.
#[derive(Debug)]
pub struct AuditLog {
    pub(super) has_reads: bool,
    /// [`QUEUE_BYTES_MAX`] bounds it.
    queue: Sender<AuditEntry>,
    queued_bytes: AtomicUsize,
    /// Dropped lines that no [`AuditEntry::Gap`] has reported.
    unreported: AtomicU64,
}

pub(crate) enum AuditEntry {
    Line(AuditLine),
    /// This many lines were dropped here.
    Gap(u64),
    Stop,
}

pub(crate) struct AuditLine {
    /// Time since the Unix epoch.
    pub(crate) time: Duration,
    pub(super) user: Option<Arc<str>>,
    /// Members of a JSON object, each after a comma.
    pub(super) fields: Vec<u8>,
}

impl AuditLine {
    /// Appends all members but the time, each after a comma.
    pub(crate) fn append_to(&self, text: &mut Vec<u8>) {
        if let Some(user) = &self.user {
            Fields(text).text("user", user);
        }
        text.extend_from_slice(&self.fields);
    }

    pub(super) fn size_bytes(&self) -> usize {
        let user = self.user.as_ref().map_or(0, |user| user.len());
        size_of::<AuditEntry>() + user + self.fields.capacity()
    }
}

impl AuditLog {
    pub(crate) fn new(has_reads: bool) -> (AuditLog, Receiver<AuditEntry>) {
        LazyLock::force(&DROPPED);
        let (queue, entries) = unbounded();
        let log = AuditLog {
            has_reads,
            queue,
            queued_bytes: AtomicUsize::new(0),
            unreported: AtomicU64::new(0),
        };
        (log, entries)
    }

    pub(super) fn send(&self, line: AuditLine) {
        let size = line.size_bytes();
        if self.queued_bytes.fetch_add(size, Ordering::Relaxed) + size > QUEUE_BYTES_MAX {
            self.release(&line);
            self.unreported.fetch_add(1, Ordering::Relaxed);
            return AuditLog::count_dropped(1);
        }
        if self.unreported.load(Ordering::Relaxed) > 0 {
            self.push(AuditEntry::Gap(self.take_unreported()));
        }
        self.push(AuditEntry::Line(line));
    }

    pub(crate) fn push(&self, entry: AuditEntry) {
        // Ignore errors: the thread has stopped, after the cores.
        let _sent = self.queue.send(entry);
    }

    /// Frees the room of a line in the queue.
    pub(crate) fn release(&self, line: &AuditLine) {
        self.queued_bytes
            .fetch_sub(line.size_bytes(), Ordering::Relaxed);
    }

    pub(super) fn has_queued(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn take_unreported(&self) -> u64 {
        self.unreported.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn count_dropped(lines: u64) {
        DROPPED.inc_by(lines);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Write,
    Admin,
    /// Has a line if it is denied, or with `--audit-log-reads`.
    Read,
    /// Has a line only if it is denied.
    Renewal,
}

/// Returns the kind of a request, or `None` for a step of a login. A new request does not compile until it has a kind.
fn kind(request: &Request) -> Option<Kind> {
    Some(match request {
        Request::Write(write) => match write {
            WriteRequest::Auth(Change::Login { .. }) => return None,
            // The source's own audit log has these writes.
            WriteRequest::Migrate(step) if matches!(**step, MigrationStep::Copy { .. }) => {
                Kind::Renewal
            }
            WriteRequest::Put(_)
            | WriteRequest::DeleteRange(_)
            | WriteRequest::Txn(_)
            | WriteRequest::V2(_)
            | WriteRequest::Lease(LeaseRequest::Grant { .. } | LeaseRequest::Revoke(_)) => {
                Kind::Write
            }
            WriteRequest::Lease(LeaseRequest::KeepAlive(_)) => Kind::Renewal,
            WriteRequest::Lease(LeaseRequest::TimeToLive { .. })
            | WriteRequest::Alarm(AlarmRequest::List(_)) => Kind::Read,
            WriteRequest::Compact { .. }
            | WriteRequest::Alarm(_)
            | WriteRequest::Membership(_)
            | WriteRequest::Auth(_)
            | WriteRequest::Downgrade(_)
            | WriteRequest::Migrate(_)
            | WriteRequest::CatchUp(_) => Kind::Admin,
        },
        Request::Read(ReadRequest::Auth(AuthQuery::Password(_))) => return None,
        Request::Local(
            LocalRequest::MoveLeader(_) | LocalRequest::Checkpoint | LocalRequest::RequireRoot,
        ) => Kind::Admin,
        Request::Read(_) | Request::Local(_) => Kind::Read,
    })
}

/// Returns the fields of a request's line, or `None` if it gets no line.
pub(super) fn fields(observed: &Observed, answer: &Answer, has_reads: bool) -> Option<Vec<u8>> {
    let request = observed.request.as_ref()?;
    let is_denied = matches!(
        answer.result,
        Err(Refusal::Auth(
            AuthError::Denied
                | AuthError::UserEmpty
                | AuthError::InvalidToken
                | AuthError::OldRevision
        ))
    );
    let kind = match kind(request)? {
        Kind::Write => "write",
        Kind::Admin => "admin",
        Kind::Read if is_denied || has_reads => "read",
        Kind::Renewal if is_denied => "write",
        Kind::Read | Kind::Renewal => return None,
    };
    let mut text = Vec::with_capacity(FIELDS_BYTES);
    let mut fields = Fields(&mut text);
    fields.call(kind, &observed.source);
    fields.keys(request, answer.result.as_ref().ok());
    fields.subject(request);
    if observed.shard != ShardId::ROOT {
        fields.number("shard", observed.shard.0);
    }
    match answer.result {
        Ok(Response::V2(ref reply)) => {
            fields.number("index", reply.index);
            fields.text(
                "outcome",
                if reply.outcome.is_ok() {
                    "ok"
                } else {
                    "failed"
                },
            );
        }
        Ok(_) => {
            fields.number("revision", answer.header.revision);
            fields.text("outcome", "ok");
        }
        Err(refusal) => {
            let outcome = match refusal {
                _ if is_denied => "denied",
                Refusal::TimedOut | Refusal::TimedOutBy(_) => "unknown",
                _ => "failed",
            };
            fields.text("outcome", outcome);
            fields.text("error", &Status::from(refusal).message);
        }
    }
    Some(text)
}

pub(super) fn login_fields(source: &Source, error: Option<&Status>) -> Vec<u8> {
    let mut text = Vec::with_capacity(FIELDS_BYTES);
    let mut fields = Fields(&mut text);
    fields.call("login", source);
    let Some(error) = error else {
        fields.text("outcome", "ok");
        return text;
    };
    let denials = [AuthError::LoginFailed, AuthError::NoPassword].map(Status::from);
    let is_denied = denials.contains(error);
    fields.text("outcome", if is_denied { "denied" } else { "failed" });
    fields.text("error", &error.message);
    text
}

/// Returns the part of a text that a line has.
pub(super) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// Writer of the members of a JSON object, each after a comma.
struct Fields<'a>(&'a mut Vec<u8>);

const IN_MEMORY: &str = "a vector takes all bytes";

impl Fields<'_> {
    fn call(&mut self, kind: &str, source: &Source) {
        if let Some(address) = source.address {
            self.shown("address", address);
        }
        self.text("kind", kind);
        self.text("method", source.path);
    }

    fn keys(&mut self, request: &Request, response: Option<&Response>) {
        let (mut listed, mut omitted) = (0_usize, 0_usize);
        operations(request, response, &mut |operation| {
            // Compares and reads must not hide a write. The size of a request bounds the keys of its writes.
            let is_write = matches!(operation.action, Action::Put | Action::Delete);
            if self.0.len() > LINE_BYTES_MAX && !is_write {
                omitted += 1;
                return;
            }
            let before = if listed == 0 { ",\"keys\":[" } else { "," };
            let action = match operation.action {
                Action::Compare => "compare",
                Action::Get => "get",
                Action::Put => "put",
                Action::Delete => "delete",
                Action::Watch => "watch",
            };
            listed += 1;
            self.raw(&[before, "{\"op\":\"", action, "\""]);
            self.range(operation.key, operation.range_end);
            self.0.push(b'}');
        });
        if listed > 0 {
            self.0.push(b']');
        }
        if omitted > 0 {
            self.number("omitted_keys", omitted);
        }
    }

    /// Adds the lease, member, user or role that a request is about.
    fn subject(&mut self, request: &Request) {
        match request {
            Request::Write(WriteRequest::Lease(
                LeaseRequest::Grant { id, .. }
                | LeaseRequest::Revoke(id)
                | LeaseRequest::TimeToLive { id, .. },
            )) => self.shown("lease", format_args!("{:016x}", id.0)),
            Request::Write(WriteRequest::Compact { revision, .. }) => {
                self.number("compact_revision", revision);
            }
            Request::Write(WriteRequest::Alarm(AlarmRequest::Activate(member, kind))) => {
                self.shown("member", member);
                self.shown("action", format_args!("Activate({kind:?})"));
            }
            Request::Write(WriteRequest::Alarm(AlarmRequest::Deactivate(member, kind))) => {
                self.shown("member", member);
                self.shown("action", format_args!("Deactivate({kind:?})"));
            }
            Request::Write(WriteRequest::Downgrade(step)) => {
                self.shown("action", format_args!("{step:?}"));
            }
            Request::Write(WriteRequest::Migrate(step)) => self.text("action", step.name()),
            Request::Write(WriteRequest::Membership(change)) => self.membership(change),
            Request::Write(WriteRequest::Auth(change)) => self.auth(change),
            Request::Local(LocalRequest::MoveLeader(member)) => self.shown("member", member),
            Request::Read(ReadRequest::Auth(AuthQuery::User(user))) => {
                self.text("target_user", user);
            }
            Request::Read(ReadRequest::Auth(AuthQuery::Role(role))) => self.text("role", role),
            _ => {}
        }
    }

    fn membership(&mut self, change: &MembershipRequest) {
        match change {
            MembershipRequest::Add { id, peer_urls, .. }
            | MembershipRequest::Update { id, peer_urls }
            | MembershipRequest::Replace { id, peer_urls, .. } => {
                self.shown("member", id);
                self.text("peer_urls", &peer_urls.join(","));
            }
            MembershipRequest::Remove(id) | MembershipRequest::Promote(id) => {
                self.shown("member", id);
            }
            MembershipRequest::Timeouts { policy, .. } => self.shown("action", policy),
            MembershipRequest::ReadMode(mode) => self.shown("action", format_args!("{mode:?}")),
        }
        if let MembershipRequest::Replace { old, .. } = change {
            self.shown("replaces", old);
        }
    }

    fn auth(&mut self, change: &Change) {
        match change {
            Change::AddUser { user, .. }
            | Change::DeleteUser { user }
            | Change::SetPassword { user, .. } => self.text("target_user", user),
            Change::GrantRole { user, role } | Change::RevokeRole { user, role } => {
                self.text("target_user", user);
                self.text("role", role);
            }
            Change::AddRole { role } | Change::DeleteRole { role } => self.text("role", role),
            Change::Grant { role, permission } => {
                self.text("role", role);
                self.shown("access", format_args!("{:?}", permission.access));
                self.range(&permission.key, &permission.range_end);
            }
            Change::Revoke {
                role,
                key,
                range_end,
            } => {
                self.text("role", role);
                self.range(key, range_end);
            }
            Change::Enable | Change::Disable | Change::Login { .. } | Change::Revision(_) => {}
        }
    }

    fn range(&mut self, key: &[u8], range_end: &[u8]) {
        self.bytes("key", key);
        if !range_end.is_empty() {
            self.bytes("range_end", range_end);
        }
    }

    /// Adds a key as text if it is UTF-8, and otherwise in base64.
    fn bytes(&mut self, name: &str, bytes: &[u8]) {
        let kept = &bytes[..bytes.len().min(TEXT_BYTES_MAX)];
        match std::str::from_utf8(kept) {
            Ok(text) => self.text(name, text),
            Err(_) => self.shown(&format!("{name}_base64"), BASE64_STANDARD.encode(kept)),
        }
        if kept.len() < bytes.len() {
            self.number(&format!("{name}_bytes"), bytes.len());
        }
    }

    fn text(&mut self, name: &str, text: &str) {
        self.raw(&[",\"", name, "\":"]);
        serde_json::to_writer(&mut *self.0, cut(text)).expect(IN_MEMORY);
    }

    /// Adds a string that needs no escapes.
    fn shown(&mut self, name: &str, value: impl Display) {
        write!(self.0, ",\"{name}\":\"{value}\"").expect(IN_MEMORY);
    }

    fn number(&mut self, name: &str, value: impl Display) {
        write!(self.0, ",\"{name}\":{value}").expect(IN_MEMORY);
    }

    fn raw(&mut self, parts: &[&str]) {
        for part in parts {
            self.0.extend_from_slice(part.as_bytes());
        }
    }
}
