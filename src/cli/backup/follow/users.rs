//! The watch of the source's users and roles. Earlier points have them from snapshots, so each change calls for a new one.
//!
//! The streams of a Kontiki send changed users, which the index keeps for the newest point. Other sources only allow checks.
//! A writer has the users checked before it stores a segment. A change reaches the index before that segment does. So a
//! restore knows of the change even if the backup process is killed before its next snapshot. A failed check does not
//! hold a segment back. So heads and segments have the time of the last successful check, and a later point is doubtful.

use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kontiki_client::wait;
use kontiki_etcd::api::pb::etcdserverpb::AuthStatusRequest;

use super::lane::lock;
use super::source::Source;
use super::{BackupProcess, Timeline, Warnings, log, warn};
use crate::backup::archive::{Index, UserChange, Users};
use crate::changes::stream::StreamUsers;
use crate::changes::wall_ms;

/// Longest wait for a check. The last changes of a failed source matter more than its users.
const CHECK_TIME_MAX: Duration = Duration::from_secs(2);
const UNRECORDED: &str = "cannot record in the archive that users, roles or quotas have changed, so a restore has the \
                          earlier ones. Repair the archive, and start the backup process again";

pub(super) struct UserWatch {
    state: Mutex<State>,
    /// Version of the last users of a stream that were stored. Locked from the comparison of users until they are stored.
    stored: Mutex<Option<Users>>,
}

struct State {
    /// Users that the source had at `checked_ms`. `None` after a snapshot that does not name them.
    users: Option<Users>,
    checked_ms: i64,
    /// Time at which the last change was seen, until a snapshot has it.
    unsaved_ms: Option<i64>,
    /// Newest users that a stream has sent.
    sent: Option<StreamUsers>,
    /// Requests for a check, and those of them that were served, with or without success.
    request_count: u64,
    served_count: u64,
}

impl UserWatch {
    pub(super) fn new(users: Option<Users>, checked_ms: i64, unsaved_ms: Option<i64>) -> UserWatch {
        UserWatch {
            state: Mutex::new(State {
                users,
                checked_ms,
                unsaved_ms,
                sent: None,
                request_count: 0,
                served_count: 0,
            }),
            stored: Mutex::new(users),
        }
    }

    /// Serves the requests for a check until `is_done` returns true.
    pub(super) fn run(
        &self,
        process: &BackupProcess<'_>,
        timeline: &Timeline,
        mut source: Source,
        is_done: impl Fn() -> bool,
    ) {
        let mut warnings = Warnings::default();
        // The users of another history say nothing about this timeline.
        let is_due = || {
            let state = lock(&self.state);
            state.request_count > state.served_count && timeline.is_verified.load(SeqCst)
        };
        loop {
            wait(Duration::MAX, || is_done() || is_due());
            if is_done() {
                return;
            }
            let (request_count, begun_ms) = (lock(&self.state).request_count, wall_ms());
            let before = self.current();
            let checked = process.check_alarm(&mut source.client);
            match checked.and_then(|()| Ok(source.client.call(&AuthStatusRequest {})?)) {
                Ok(status) => {
                    let users = Users {
                        revision: status.auth_revision.max(1),
                        is_enabled: status.enabled,
                    };
                    if timeline.accepts(status.header.unwrap_or_default().cluster_id) {
                        self.note(process, timeline, (before, users), begun_ms);
                    }
                }
                Err(failure) => {
                    let action = "cannot check the users";
                    if source.rejects(&failure) {
                        process.note_failure(&mut warnings, action, &source, &failure);
                    } else {
                        warnings.note(process.metrics, action, &failure);
                    }
                    source.client.fail_over();
                    source.reload();
                }
            }
            lock(&self.state).served_count = request_count;
        }
    }

    /// Waits for a check that begins after this call. The check may fail.
    pub(super) fn await_check(&self) {
        let mut state = lock(&self.state);
        state.request_count += 1;
        let request_count = state.request_count;
        drop(state);
        wait(CHECK_TIME_MAX, || {
            lock(&self.state).served_count >= request_count
        });
    }

    pub(super) fn offer(&self, users: &StreamUsers) {
        let sent = &mut lock(&self.state).sent;
        if sent
            .as_ref()
            .is_none_or(|sent| sent.version < users.version)
        {
            *sent = Some(users.clone());
        }
    }

    /// Stores the users that were offered, if they are new. Returns `None` if the command ends while the archive fails.
    pub(super) fn store_sent(&self, process: &BackupProcess<'_>, timeline: i64) -> Option<()> {
        let mut stored = lock(&self.stored);
        let Some(sent) = lock(&self.state).sent.clone() else {
            return Some(());
        };
        let users = Some(Users::from_version(sent.version));
        if users > *stored {
            let change = (users > self.current()).then(|| self.begin_change(timeline, users));
            store(process, |index| {
                index.set_newest_users(timeline, &sent);
                change
                    .into_iter()
                    .for_each(|change| index.add_user_change(change));
            })?;
            let mut state = lock(&self.state);
            (*stored, state.users) = (users, state.users.max(users));
        }
        Some(())
    }

    /// Returns the time of the last successful check. The index has every earlier change.
    pub(super) fn checked_ms(&self) -> i64 {
        lock(&self.state).checked_ms
    }

    /// Returns the users of the last check.
    pub(super) fn current(&self) -> Option<Users> {
        lock(&self.state).users
    }

    /// Returns the time at which the source still had the users of the newest snapshot, or `None` after a change.
    pub(super) fn saved_ms(&self) -> Option<i64> {
        let state = lock(&self.state);
        state.unsaved_ms.is_none().then_some(state.checked_ms)
    }

    pub(super) fn note_snapshot(&self, begun_ms: i64) {
        let unsaved_ms = &mut lock(&self.state).unsaved_ms;
        *unsaved_ms = unsaved_ms.filter(|seen_ms| *seen_ms > begun_ms);
    }

    /// Stores that the users have changed since the last check: to `users`, or so that the backup process is locked out.
    pub(super) fn store_change(
        &self,
        process: &BackupProcess<'_>,
        timeline: i64,
        users: Option<Users>,
    ) -> Option<()> {
        let change = self.begin_change(timeline, users);
        store(process, |index| index.add_user_change(change))
    }

    fn begin_change(&self, timeline: i64, users: Option<Users>) -> UserChange {
        if users.is_some() {
            log("users, roles or quotas have changed: a new snapshot is due");
        }
        let (mut state, seen_ms) = (lock(&self.state), wall_ms());
        state.unsaved_ms = Some(seen_ms);
        UserChange {
            timeline,
            after_ms: state.checked_ms,
            seen_ms,
            // A lower version is that of another history.
            users: users.filter(|_| users > state.users),
        }
    }

    /// Notes a check that has found `users`. At its begin, the users `before` were known.
    fn note(
        &self,
        process: &BackupProcess<'_>,
        timeline: &Timeline,
        (before, users): (Option<Users>, Users),
        begun_ms: i64,
    ) {
        let _alone = lock(&self.stored);
        // A stream may have sent later users meanwhile.
        if !(before..=self.current()).contains(&Some(users)) {
            if self
                .store_change(process, timeline.id, Some(users))
                .is_none()
            {
                return;
            }
            lock(&self.state).users = Some(users);
        }
        lock(&self.state).checked_ms = begun_ms;
    }
}

/// Changes the index. Returns `None` if the command had to end before.
fn store(process: &BackupProcess<'_>, change: impl Fn(&mut Index)) -> Option<()> {
    let write = || process.archive.update_index(&change);
    let is_over = || process.is_stopping() && process.is_late();
    let stored = process.retry("cannot store the index", is_over, write);
    if stored.is_none() {
        // The command may already have another error.
        warn(UNRECORDED);
        process.fail(UNRECORDED);
    }
    stored
}
