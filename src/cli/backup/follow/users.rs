//! The watch of the source's users and roles. Only a snapshot has them, so each change calls for a new one.
//!
//! A writer has the users checked before it stores a segment. A change reaches the index before that segment does. So a
//! restore knows of the change even if the follower is killed before its next snapshot. A failed check does not
//! hold a segment back. So heads and segments have the time of the last successful check, and a later point is doubtful.

use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kontiki_client::wait;
use kontiki_etcd::api::pb::etcdserverpb::AuthStatusRequest;

use super::lane::lock;
use super::source::Source;
use super::{Follower, Timeline, Warnings, log, warn};
use crate::backup::archive::{UserChange, Users};
use crate::changes::wall_ms;

/// Longest wait for a check. The last changes of a failed source matter more than its users.
const CHECK_TIME_MAX: Duration = Duration::from_secs(2);
const UNRECORDED: &str = "cannot record in the archive that users or roles have changed, so a restore has the earlier \
                          ones. Repair the archive, and start the follower again";

pub(super) struct UserWatch(Mutex<State>);

struct State {
    /// Users that the source had at `checked_ms`. `None` after a snapshot that does not name them.
    users: Option<Users>,
    checked_ms: i64,
    /// Time at which the last change was seen, until a snapshot has it.
    unsaved_ms: Option<i64>,
    /// Requests for a check, and those of them that were served, with or without success.
    request_count: u64,
    served_count: u64,
}

impl UserWatch {
    pub(super) fn new(users: Option<Users>, checked_ms: i64, unsaved_ms: Option<i64>) -> UserWatch {
        UserWatch(Mutex::new(State {
            users,
            checked_ms,
            unsaved_ms,
            request_count: 0,
            served_count: 0,
        }))
    }

    /// Serves the requests for a check until `is_done` returns true.
    pub(super) fn run(
        &self,
        follower: &Follower<'_>,
        timeline: &Timeline,
        mut source: Source,
        is_done: impl Fn() -> bool,
    ) {
        let mut warnings = Warnings::default();
        // The users of another history say nothing about this timeline.
        let is_due = || {
            let state = lock(&self.0);
            state.request_count > state.served_count && timeline.is_verified.load(SeqCst)
        };
        loop {
            wait(Duration::MAX, || is_done() || is_due());
            if is_done() {
                return;
            }
            let (request_count, begun_ms) = (lock(&self.0).request_count, wall_ms());
            let checked = follower.check_alarm(&mut source.client);
            match checked.and_then(|()| Ok(source.client.call(&AuthStatusRequest {})?)) {
                Ok(status) => {
                    let users = Users {
                        revision: status.auth_revision.max(1),
                        is_enabled: status.enabled,
                    };
                    if timeline.accepts(status.header.unwrap_or_default().cluster_id) {
                        self.note(follower, timeline, users, begun_ms);
                    }
                }
                Err(failure) => {
                    let action = "cannot check the users";
                    if source.rejects(&failure) {
                        follower.note_failure(&mut warnings, action, &source, &failure);
                    } else {
                        warnings.note(follower.metrics, action, &failure);
                    }
                    source.client.fail_over();
                    source.reload();
                }
            }
            lock(&self.0).served_count = request_count;
        }
    }

    /// Waits for a check that begins after this call. The check may fail.
    pub(super) fn await_check(&self) {
        let mut state = lock(&self.0);
        state.request_count += 1;
        let request_count = state.request_count;
        drop(state);
        wait(CHECK_TIME_MAX, || {
            lock(&self.0).served_count >= request_count
        });
    }

    /// Returns the time of the last successful check. The index has every earlier change.
    pub(super) fn checked_ms(&self) -> i64 {
        lock(&self.0).checked_ms
    }

    /// Returns the users of the last check.
    pub(super) fn current(&self) -> Option<Users> {
        lock(&self.0).users
    }

    /// Returns the time at which the source still had the users of the newest snapshot, or `None` after a change.
    pub(super) fn saved_ms(&self) -> Option<i64> {
        let state = lock(&self.0);
        state.unsaved_ms.is_none().then_some(state.checked_ms)
    }

    pub(super) fn note_snapshot(&self, begun_ms: i64) {
        let unsaved_ms = &mut lock(&self.0).unsaved_ms;
        *unsaved_ms = unsaved_ms.filter(|seen_ms| *seen_ms > begun_ms);
    }

    /// Stores that the users have changed since the last check. Returns whether it did before the command had to end.
    pub(super) fn store_change(&self, follower: &Follower<'_>, timeline: i64) -> bool {
        let change = UserChange {
            timeline,
            after_ms: lock(&self.0).checked_ms,
            seen_ms: wall_ms(),
        };
        lock(&self.0).unsaved_ms = Some(change.seen_ms);
        let archive = follower.archive;
        let write = || archive.update_index(|index| index.add_user_change(change));
        let is_over = || follower.is_stopping() && follower.is_late();
        let is_stored = follower
            .retry("cannot store the index", is_over, write)
            .is_some();
        if !is_stored {
            // The command may already have another error.
            warn(UNRECORDED);
            follower.fail(UNRECORDED);
        }
        is_stored
    }

    fn note(&self, follower: &Follower<'_>, timeline: &Timeline, users: Users, begun_ms: i64) {
        if self.current() != Some(users) {
            log("users or roles have changed: a new snapshot is due");
            if !self.store_change(follower, timeline.id) {
                return;
            }
        }
        let mut state = lock(&self.0);
        (state.users, state.checked_ms) = (Some(users), begun_ms);
    }
}
