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
use kontiki_etcd::api::method::{Call, Method, Recipe};
use kontiki_etcd::api::status::{Code, Status};
use kontiki_runtime::io::meters::counters;
use prometheus::IntCounter;

use super::observer::{Action, Observed, Source, operations};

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
    pub(crate) has_reads: bool,
    /// [`QUEUE_BYTES_MAX`] bounds it.
    queue: Sender<AuditEntry>,
    queued_bytes: AtomicUsize,
    /// Dropped lines that no [`AuditEntry::Gap`] has reported.
    unreported: AtomicU64,
}

pub enum AuditEntry {
    Line(AuditLine),
    /// This many lines were dropped here.
    Gap(u64),
    Stop,
}

pub struct AuditLine {
    /// Time since the Unix epoch.
    pub time: Duration,
    pub(crate) user: Option<Arc<str>>,
    /// Members of a JSON object, each after a comma.
    pub(crate) fields: Vec<u8>,
}

impl AuditLine {
    /// Appends all members but the time, each after a comma.
    pub fn append_to(&self, text: &mut Vec<u8>) {
        if let Some(user) = &self.user {
            Fields(text).text("user", user);
        }
        text.extend_from_slice(&self.fields);
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let user = self.user.as_ref().map_or(0, |user| user.len());
        size_of::<AuditEntry>() + user + self.fields.capacity()
    }
}

impl AuditLog {
    pub fn new(has_reads: bool) -> (AuditLog, Receiver<AuditEntry>) {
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

    pub(crate) fn send(&self, line: AuditLine) {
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

    pub fn push(&self, entry: AuditEntry) {
        // Ignore errors: the thread has stopped, after the cores.
        let _sent = self.queue.send(entry);
    }

    /// Frees the room of a line in the queue.
    pub fn release(&self, line: &AuditLine) {
        self.queued_bytes
            .fetch_sub(line.size_bytes(), Ordering::Relaxed);
    }

    pub(crate) fn has_queued(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) > 0
    }

    pub fn take_unreported(&self) -> u64 {
        self.unreported.swap(0, Ordering::Relaxed)
    }

    pub fn count_dropped(lines: u64) {
        DROPPED.inc_by(lines);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Write,
    Admin,
    Login,
    /// Has a line if it is denied, or with `--audit-log-reads`.
    Read,
    /// Has a line only if it is denied.
    Renewal,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Write | Kind::Renewal => "write",
            Kind::Admin => "admin",
            Kind::Login => "login",
            Kind::Read => "read",
        }
    }

    fn has_line(self, is_denied: bool, has_reads: bool) -> bool {
        is_denied || self != Kind::Renewal && (self != Kind::Read || has_reads)
    }
}

/// Errors that deny a request, and those that deny a login.
const DENIALS: [AuthError; 4] = [
    AuthError::Denied,
    AuthError::UserEmpty,
    AuthError::InvalidToken,
    AuthError::OldRevision,
];
const LOGIN_DENIALS: [AuthError; 2] = [AuthError::LoginFailed, AuthError::NoPassword];

/// Line of a call that is passed to the source of a migration, until its outcome is known.
pub(crate) struct PassedLine(Kind, AuditLine);

impl PassedLine {
    /// `call` is the first message, unless this member finds it invalid.
    pub(crate) fn new(
        source: &Source,
        mut user: Option<Arc<str>>,
        method: Method,
        call: Option<Call>,
    ) -> PassedLine {
        let kind = match &call {
            Some(Call::Ask(request)) => kind(request).unwrap_or(Kind::Login),
            Some(Call::Recipe(Recipe::Authenticate(given))) => {
                user = Some(cut(&given.user).into());
                Kind::Login
            }
            _ if method.changes_users() => Kind::Admin,
            Some(Call::Recipe(Recipe::Snapshot(_) | Recipe::Hash(_))) => Kind::Admin,
            Some(Call::KeepAlive(_)) => Kind::Renewal,
            Some(Call::Recipe(Recipe::Leader(_) | Recipe::Observe(_) | Recipe::V2Tree(_))) => {
                Kind::Read
            }
            // The source may have higher limits than this member.
            Some(Call::Recipe(_)) | None => Kind::Write,
            Some(_) => Kind::Read,
        };
        let mut text = Vec::with_capacity(FIELDS_BYTES);
        let mut fields = Fields(&mut text);
        fields.call(kind, source);
        fields.number("passed", true);
        match call {
            // The source may choose another id for the lease.
            Some(Call::Ask(request)) if method != Method::LeaseGrant => {
                fields.keys(&request, None);
                fields.subject(&request);
            }
            Some(Call::Recipe(Recipe::AddUser(given) | Recipe::SetPassword(given))) => {
                fields.text("target_user", &given.user)
            }
            _ => {}
        }
        let (time, fields) = (Duration::ZERO, text);
        PassedLine(kind, AuditLine { time, user, fields })
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.1.size_bytes()
    }

    /// Writes the line. `status` is `None` if the call has ended before its response.
    pub(crate) fn write(self, log: &AuditLog, time: Duration, status: Option<&Status>) {
        let PassedLine(kind, mut line) = self;
        let error = status.filter(|status| status.code != Code::Ok);
        // The Lock and Election services keep only the text of an error.
        let mut denials = DENIALS.into_iter().chain(LOGIN_DENIALS).map(Status::from);
        let is_denied = error.is_some_and(|error| denials.any(|it| it.message == error.message));
        let outcome = match status.map(|status| status.code) {
            _ if is_denied => "denied",
            Some(Code::Ok) => "ok",
            None | Some(Code::Unavailable | Code::DeadlineExceeded | Code::Canceled) => "unknown",
            Some(_) => "failed",
        };
        Fields(&mut line.fields).outcome(outcome, error);
        if kind.has_line(is_denied, log.has_reads) {
            log.send(AuditLine { time, ..line });
        }
    }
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
            LocalRequest::MoveLeader(_)
            | LocalRequest::Snapshot
            | LocalRequest::Checkpoint
            | LocalRequest::RequireRoot,
        ) => Kind::Admin,
        Request::Read(_) | Request::Local(_) => Kind::Read,
    })
}

/// Returns the fields of a request's line, or `None` if it gets no line.
pub(crate) fn fields(observed: &Observed, answer: &Answer, has_reads: bool) -> Option<Vec<u8>> {
    let request = observed.request.as_ref()?;
    let is_denied = matches!(answer.result, Err(Refusal::Auth(error)) if DENIALS.contains(&error));
    let kind = kind(request).filter(|kind| kind.has_line(is_denied, has_reads))?;
    let mut text = Vec::with_capacity(FIELDS_BYTES);
    let mut fields = Fields(&mut text);
    fields.call(kind, &observed.source);
    fields.keys(request, answer.result.as_ref().ok());
    fields.subject(request);
    if observed.shard != ShardId::ROOT {
        fields.number("shard", observed.shard.0);
    }
    match &answer.result {
        Ok(Response::V2(reply)) => {
            fields.number("index", reply.index);
            fields.outcome(reply.outcome.as_ref().map_or("failed", |_| "ok"), None);
        }
        Ok(_) => {
            fields.number("revision", answer.header.revision);
            fields.outcome("ok", None);
        }
        Err(refusal) => {
            let outcome = match refusal {
                _ if is_denied => "denied",
                Refusal::TimedOut | Refusal::TimedOutBy(_) => "unknown",
                _ => "failed",
            };
            fields.outcome(outcome, Some(&refusal.clone().into()));
        }
    }
    Some(text)
}

pub(crate) fn login_fields(source: &Source, error: Option<&Status>) -> Vec<u8> {
    let mut text = Vec::with_capacity(FIELDS_BYTES);
    let mut fields = Fields(&mut text);
    fields.call(Kind::Login, source);
    let outcome = match error {
        None => "ok",
        Some(error) if LOGIN_DENIALS.map(Status::from).contains(error) => "denied",
        Some(_) => "failed",
    };
    fields.outcome(outcome, error);
    text
}

/// Returns the part of a text that a line has.
pub(crate) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// Writer of the members of a JSON object, each after a comma.
struct Fields<'a>(&'a mut Vec<u8>);

const IN_MEMORY: &str = "a vector takes all bytes";

impl Fields<'_> {
    fn call(&mut self, kind: Kind, source: &Source) {
        if let Some(address) = source.address {
            self.shown("address", address);
        }
        self.text("kind", kind.name());
        self.text("method", source.path);
    }

    fn outcome(&mut self, outcome: &str, error: Option<&Status>) {
        self.text("outcome", outcome);
        if let Some(error) = error {
            self.text("error", &error.message);
        }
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
            Change::SetQuota(change) => {
                self.text("prefix", &change.prefix);
                for (name, limit) in [
                    ("bytes_limit", change.bytes),
                    ("keys_limit", change.keys),
                    ("writes_per_second_limit", change.writes_per_second),
                ] {
                    if let Some(limit) = limit {
                        self.number(name, limit.cast_signed());
                    }
                }
            }
            Change::RemoveQuota { prefix } => self.text("prefix", prefix),
            Change::Enable
            | Change::Disable
            | Change::Login { .. }
            | Change::Revision(_)
            | Change::QuotaRevision(_) => {}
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
