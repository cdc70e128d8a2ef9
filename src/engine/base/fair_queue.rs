//! Queue in which senders take turns by bytes.
//!
//! Each class of size counts as a flow of its own. So the smaller items of a sender pass its larger ones, and no item
//! starves. The senders of a group share one turn.

use std::collections::BTreeMap;

/// Place in a queue: the bytes that the item's flow will have sent, and the number of its arrival.
pub type Turn = (u64, u64);

/// Group, class of size, and sender.
type Flow = (u32, u32, u64);

/// Senders of a group that are counted for its turn.
const GROUP_SENDERS_MAX: usize = 256;

pub struct FairQueue<T> {
    items: BTreeMap<Turn, (Flow, T)>,
    /// Turn of the last item of each flow that has any.
    flows: BTreeMap<Flow, u64>,
    /// Turn of the last item that was served.
    served: u64,
    arrivals: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue {
            items: BTreeMap::new(),
            flows: BTreeMap::new(),
            served: 0,
            arrivals: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub fn push(&mut self, (group, sender): (u32, u64), size: u64, item: T) -> Turn {
        let class = size_class(size);
        let flow = (group, class, sender);
        let senders = self
            .flows
            .range((group, class, 0)..=(group, class, u64::MAX));
        let others = senders
            .take(GROUP_SENDERS_MAX)
            .filter(|it| *it.0 != flow)
            .count();
        let last = self.flows.entry(flow).or_insert(self.served);
        *last += size * (1 + others as u64);
        self.arrivals += 1;
        let turn = (*last, self.arrivals);
        self.items.insert(turn, (flow, item));
        turn
    }

    /// Serves the next item.
    pub fn pop(&mut self) -> Option<T> {
        let turn = *self.items.keys().next()?;
        self.served = turn.0;
        self.remove(turn)
    }

    pub fn remove(&mut self, turn: Turn) -> Option<T> {
        let (flow, item) = self.items.remove(&turn)?;
        if self.flows.get(&flow) == Some(&turn.0) {
            self.flows.remove(&flow);
        }
        Some(item)
    }

    /// Returns the items in the order of their turns.
    pub fn iter(&self) -> impl Iterator<Item = (Turn, &T)> {
        self.items.iter().map(|(turn, (_, item))| (*turn, item))
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

/// Sizes of one class differ by less than a factor of four.
pub fn size_class(size: u64) -> u32 {
    size.max(1).ilog2() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: senders and sizes get equal bytes, and an empty queue remembers no sender.
    #[test]
    fn takes_turns_by_bytes() {
        let mut queue = FairQueue::default();
        let turns = ['A', 'B', 'C'].map(|item| queue.push((1, 1), 100, item));
        queue.push((2, 2), 100, 'X');
        for item in ['a', 'b', 'c'] {
            queue.push((1, 1), 40, item);
        }
        assert_eq!(queue.remove(turns[2]), Some('C'));
        let order = String::from_iter(std::iter::from_fn(|| queue.pop()));
        assert_eq!((&*order, queue.flows.len()), ("abAXcB", 0));
    }

    /// Goal: a group gains no turns by its number of senders.
    #[test]
    fn senders_of_a_group_share_a_turn() {
        let mut queue = FairQueue::default();
        for sender in (0..20).map(|number| (1, number)).chain([(2, 0); 2]) {
            queue.push(sender, 100, sender);
        }
        let mut turns = [0; 3];
        for _ in 0..1_000 {
            let sender = queue.pop().unwrap();
            turns[sender.0 as usize] += 1;
            queue.push(sender, 100, sender);
        }
        assert!((450..550).contains(&turns[2]), "{turns:?}");
    }
}
