//! Order in which clients get memory: the client that holds the most is the first to wait, or to be rejected.
//!
//! The last quarter of a share is a reserve. A request must leave a part of it free, which grows with the bytes of its
//! connection, its address and its user, and with its own size. So a lighter client always finds room.

use std::hash::{BuildHasher, Hash};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use foldhash::quality::FixedState;

use super::waiter::Room;
use super::{Booking, Share, Urgency};

/// Groups of clients. Addresses and names whose hashes collide share a group.
pub(super) const GROUPS: usize = 1_024;
/// Step in which the bytes of a connection count for its groups, so that a small call writes no shared memory.
pub(crate) const GROUP_STEP_BYTES: usize = 16 << 10;

/// Groups of a connection: that of its address, and that of its user.
#[derive(Clone, Copy)]
pub(crate) struct Groups([u16; 2]);

impl Groups {
    pub(crate) fn of(address: Option<SocketAddr>, name: Option<&str>) -> Groups {
        fn place(value: impl Hash) -> u16 {
            (FixedState::default().hash_one(value) % GROUPS as u64) as u16
        }
        Groups([place(address.map(|it| it.ip())), place(name)])
    }

    pub(super) fn address(self) -> usize {
        self.0[0].into()
    }

    /// Returns one number for the pair.
    pub(crate) fn number(self) -> u32 {
        u32::from(self.0[0]) << 16 | u32::from(self.0[1])
    }
}

/// Steps of memory that each group holds on all cores.
#[derive(Debug)]
pub(super) struct GroupMemory(Box<[[AtomicU32; Share::COUNT]]>);

impl Default for GroupMemory {
    fn default() -> GroupMemory {
        GroupMemory((0..GROUPS).map(|_| Default::default()).collect())
    }
}

impl Booking {
    /// Returns this booking as that of a connection. It must be empty.
    pub(crate) fn of(mut self, groups: Groups) -> Booking {
        self.groups = Some(groups);
        self
    }

    pub(crate) fn groups(&self) -> Option<Groups> {
        self.groups
    }

    /// Returns an empty booking of the same client.
    pub(crate) fn sibling(&self, share: Share) -> Booking {
        let mut held = self.budget.hold(share);
        held.groups = self.groups;
        held
    }

    /// Counts this booking for other groups from now on.
    pub(crate) fn regroup(&mut self, groups: Groups) {
        self.count_for_groups(self.bytes(), 0);
        self.groups = Some(groups);
        self.count_for_groups(0, self.bytes());
    }

    /// Returns whether the connection may hold `more` bytes, and leave room for lighter clients.
    pub(crate) fn has_fair_room(&self, more: u64) -> bool {
        self.has_fair_room_beside(u64::MAX, more)
    }

    fn has_fair_room_beside(&self, own_bytes_max: u64, more: u64) -> bool {
        let (budget, share) = (&self.budget, self.share);
        let reserve = budget.reserve_bytes(share);
        let margin = (4 * own_bytes_max.min(self.bytes() as u64)).min(reserve / 2)
            + (16 * more).min(reserve / 4)
            + self.groups_weight().min(reserve / 4);
        let urgency = match share {
            // A new watch cannot wait. So a client alone gets the whole share, and the reserve lies above it.
            Share::Watches => Urgency::High,
            // Idle connections may fill the share, and their requests need room then.
            Share::Connections => Urgency::High,
            Share::Waiting => Urgency::Low,
            _ => Urgency::Normal,
        };
        budget.admits(share, more + margin, urgency)
    }

    /// Tests for room for a client that can wait. Counts at most `own_bytes_max` of the connection against it.
    pub(crate) fn room(&self, own_bytes_max: u64, size: u64) -> Room {
        let (budget, share) = (&self.budget, self.share);
        let fits = match share {
            Share::Sorts => budget.admits(share, size, Urgency::Low),
            // The limit is soft, so that a very large call need not wait for an empty share.
            _ => self.has_fair_room_beside(own_bytes_max, size.min(budget.reserve_bytes(share))),
        };
        if fits { Room::Free } else { Room::ShareFull }
    }

    pub(super) fn count_for_groups(&self, before: usize, now: usize) {
        let change = (now / GROUP_STEP_BYTES).wrapping_sub(before / GROUP_STEP_BYTES);
        if change != 0 {
            for steps in self.group_steps() {
                steps.fetch_add(change as u32, Ordering::Relaxed);
            }
        }
    }

    fn group_steps(&self) -> impl Iterator<Item = &AtomicU32> {
        let groups = self.groups.iter().flat_map(|groups| groups.0);
        groups.map(|group| &self.budget.all.groups.0[usize::from(group)][self.share as usize])
    }

    /// Returns a weight that reaches a quarter of the reserve when both groups hold the whole share.
    fn groups_weight(&self) -> u64 {
        let steps = self.group_steps().map(|it| it.load(Ordering::Relaxed));
        steps.map(u64::from).sum::<u64>() * GROUP_STEP_BYTES as u64 / 32
    }

    /// Connections within a factor of two are equal, and so take turns.
    pub(super) fn rank(&self) -> u32 {
        ((self.bytes() as u64 + self.groups_weight()) / GROUP_STEP_BYTES as u64 + 1).ilog2()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::budget::tests::budget;

    /// Goal: however many connections fill a share, there is room for a lighter connection, for one at another address,
    /// for one with another certificate, and for a smaller request.
    #[test]
    fn lighter_clients_find_room() {
        const STEP: u64 = 20_000;
        for share in [Share::Calls, Share::Watches, Share::Listings] {
            for count in [1, 30, 10_000] {
                let budget = budget(Arc::default(), 100 << 20);
                let connect = |host, name| {
                    let groups = Groups::of(Some(([10, 0, 0, host], 1).into()), Some(name));
                    budget.hold(share).of(groups)
                };
                let mut heavy = Vec::from_iter((0..count).map(|_| connect(1, "heavy")));
                let with_room = heavy.iter().cycle();
                for held in with_room.take_while(|held| held.has_fair_room(STEP)) {
                    held.add(STEP as usize);
                }
                assert!(budget.own_bytes(share) >= budget.bytes_max(share) / 4 * 3);
                assert!(heavy[0].has_fair_room(1_000));
                assert!(connect(2, "heavy").has_fair_room(STEP));
                assert!(connect(1, "light").has_fair_room(STEP));
                assert_eq!(connect(1, "heavy").has_fair_room(STEP), count < 10_000);
                for held in &mut heavy {
                    held.regroup(Groups::of(Some(([10, 0, 0, 1], 1).into()), Some("light")));
                }
                assert!(connect(1, "heavy").has_fair_room(STEP));
                assert_eq!(connect(1, "light").has_fair_room(STEP), count < 10_000);
            }
        }
    }
}
