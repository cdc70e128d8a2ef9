//! Turns for checks of passwords, so that a storm of logins delays other clients by few checks.
//!
//! The threads get only as many checks of one user as they can run. Among the logins of a user, addresses take turns in
//! the same way, and among those of an address, connections.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use kontiki_runtime::limits::POOL_JOBS_MAX;

use crate::budget::semaphore::{Permit, Semaphore};

/// User, address and port. `None` stands for all.
type Group = (String, Option<IpAddr>, Option<u16>);

/// Logins in progress on one core.
#[derive(Default)]
pub(crate) struct LoginTurns {
    groups: RefCell<BTreeMap<Group, Rc<Semaphore>>>,
    count: Cell<usize>,
}

/// Right to check a password, until it is dropped.
pub(crate) struct LoginTurn<'a> {
    turns: &'a LoginTurns,
    groups: Vec<Group>,
    permits: Vec<Permit>,
}

impl LoginTurns {
    /// Waits for a turn. Returns `None` if too many logins wait, unless this is the only one of its user and address.
    pub(crate) async fn take(
        &self,
        user: &str,
        address: Option<SocketAddr>,
        thread_count: usize,
    ) -> Option<LoginTurn<'_>> {
        let (ip, port) = address.map(|it| (it.ip(), it.port())).unzip();
        let levels = [(ip, port), (ip, None), (None, None)];
        let mut groups = Vec::from(levels.map(|(ip, port)| (user.to_owned(), ip, port)));
        if self.count.get() >= POOL_JOBS_MAX && self.groups.borrow().contains_key(&groups[1]) {
            return None;
        }
        self.count.update(|count| count + 1);
        groups.dedup();
        let mut turn = LoginTurn {
            turns: self,
            groups,
            permits: Vec::new(),
        };
        for group in &turn.groups {
            let new = || Semaphore::new(thread_count);
            let checks = Rc::clone(
                self.groups
                    .borrow_mut()
                    .entry(group.clone())
                    .or_insert_with(new),
            );
            turn.permits.push(checks.take(1).await);
        }
        Some(turn)
    }
}

impl Drop for LoginTurn<'_> {
    fn drop(&mut self) {
        self.turns.count.update(|count| count - 1);
        self.permits.clear();
        let mut all = self.turns.groups.borrow_mut();
        for group in &self.groups {
            if all.get(group).is_some_and(|it| Rc::strong_count(it) == 1) {
                all.remove(group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    /// Goal: beside a storm, another user waits for no check, and another address for one. No group is left behind.
    #[test]
    fn storm_delays_only_itself() {
        block_on(async {
            let turns = LoginTurns::default();
            let log_in = |user, host, port| {
                Box::pin(turns.take(user, Some(([10, 0, 0, host], port).into()), 1))
            };
            let first = log_in("app", 1, 0).await;
            let mut storm =
                Vec::from_iter((1..POOL_JOBS_MAX as u16).map(|port| log_in("app", 1, port / 2)));
            let mut elsewhere = log_in("app", 2, 0);
            for login in storm.iter_mut().chain([&mut elsewhere]) {
                assert!(poll_once(login).await.is_none());
            }
            assert!(log_in("app", 1, 0).await.is_none());
            assert!(poll_once(log_in("root", 1, 0)).await.flatten().is_some());
            drop(first);
            assert!(poll_once(elsewhere).await.flatten().is_some());
            drop(storm);
            assert!(turns.groups.borrow().is_empty());
        });
    }
}
