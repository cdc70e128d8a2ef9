//! Watches of arbitrary ranges, in an interval tree.
//!
//! The tree is a treap: ordered by range, and balanced by a hash of the range whose seed clients do not know. Each node
//! has the highest end in its subtree. So a search visits a logarithmic number of nodes for each range that it finds.

use std::cmp::Ordering;
use std::hash::BuildHasher;
use std::ops::ControlFlow;

use bytes::Bytes;
use foldhash::quality::FixedState;
use kontiki_engine::keyspace::request::KeyRange;

use super::index::Watchers;

#[derive(Debug, Default)]
pub(super) struct Ranges {
    root: Tree,
    priorities: FixedState,
}

type Tree = Option<Box<Node>>;

#[derive(Debug)]
struct Node {
    range: (Bytes, End),
    watchers: Watchers,
    /// Not below that of any child.
    priority: u64,
    end_max: End,
    /// Lower and higher ranges.
    children: [Tree; 2],
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum End {
    Before(Bytes),
    Open,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => key < &end[..],
            End::Open => true,
        }
    }
}

fn bounds(range: &KeyRange) -> (Bytes, End) {
    let end = match *range.range_end {
        [0] => End::Open,
        _ => End::Before(range.range_end.clone()),
    };
    (range.key.clone(), end)
}

impl Ranges {
    pub(super) fn new(seed: u64) -> Ranges {
        Ranges {
            root: None,
            priorities: FixedState::with_seed(seed),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    pub(super) fn insert(&mut self, watch: u32, range: &KeyRange) {
        let range = bounds(range);
        let priority = self.priorities.hash_one(&range);
        self.root = Some(insert(self.root.take(), range, priority, watch));
    }

    pub(super) fn remove(&mut self, watch: u32, range: &KeyRange) {
        if !self.is_empty() {
            remove(&mut self.root, &bounds(range), watch);
        }
    }

    /// Calls `visit` for each visited node: with its watches if its range has the key.
    pub(super) fn search(
        &self,
        key: &[u8],
        visit: &mut impl FnMut(Option<&Watchers>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        search(&self.root, key, visit)
    }
}

impl Node {
    fn update_end(&mut self) {
        let ends = self.children.iter().flatten().map(|child| &child.end_max);
        let end_max = ends.fold(&self.range.1, Ord::max);
        if *end_max != self.end_max {
            self.end_max = end_max.clone();
        }
    }
}

fn insert(tree: Tree, range: (Bytes, End), priority: u64, watch: u32) -> Box<Node> {
    let Some(mut node) = tree else {
        return Box::new(Node {
            end_max: range.1.clone(),
            range,
            watchers: Watchers::One(watch),
            priority,
            children: [None, None],
        });
    };
    let side = match range.cmp(&node.range) {
        Ordering::Equal => {
            node.watchers.insert(watch);
            return node;
        }
        order => usize::from(order.is_gt()),
    };
    let mut child = insert(node.children[side].take(), range, priority, watch);
    if child.priority > node.priority {
        node.children[side] = child.children[1 - side].take();
        node.update_end();
        child.children[1 - side] = Some(node);
        node = child;
    } else {
        node.children[side] = Some(child);
    }
    node.update_end();
    node
}

fn remove(tree: &mut Tree, range: &(Bytes, End), watch: u32) {
    let Some(node) = tree else {
        return;
    };
    let order = range.cmp(&node.range);
    if order.is_ne() {
        remove(&mut node.children[usize::from(order.is_gt())], range, watch);
        node.update_end();
    } else if let (_, true) = node.watchers.remove(watch) {
        let [lower, higher] = std::mem::take(&mut node.children);
        *tree = join(lower, higher);
    }
}

fn join(lower: Tree, higher: Tree) -> Tree {
    let mut top = match (lower, higher) {
        (Some(mut lower), Some(higher)) if lower.priority > higher.priority => {
            lower.children[1] = join(lower.children[1].take(), Some(higher));
            lower
        }
        (lower @ Some(_), Some(mut higher)) => {
            higher.children[0] = join(lower, higher.children[0].take());
            higher
        }
        (lower, higher) => return lower.or(higher),
    };
    top.update_end();
    Some(top)
}

fn search(
    tree: &Tree,
    key: &[u8],
    visit: &mut impl FnMut(Option<&Watchers>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let Some(node) = tree.as_ref().filter(|node| node.end_max.is_after(key)) else {
        return ControlFlow::Continue(());
    };
    let (start, end) = &node.range;
    let has_started = &start[..] <= key;
    visit((has_started && end.is_after(key)).then_some(&node.watchers))?;
    search(&node.children[0], key, visit)?;
    if has_started {
        search(&node.children[1], key, visit)?;
    }
    ControlFlow::Continue(())
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::prng::Prng;

    use super::*;

    fn key(number: u64) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    fn range(start: u64, end: u64) -> KeyRange {
        KeyRange {
            key: key(start),
            range_end: key(end),
        }
    }

    /// Returns the watches of a key, and the number of visited nodes.
    fn find(ranges: &Ranges, number: u64) -> (Vec<u32>, usize) {
        let (mut found, mut steps) = (Vec::new(), 0);
        let _ = ranges.search(&key(number), &mut |watchers| {
            steps += 1;
            watchers.inspect(|watchers| watchers.for_each(|watch| found.push(watch)));
            ControlFlow::Continue(())
        });
        found.sort_unstable();
        (found, steps)
    }

    /// Goal: after any insertions and removals, a key finds the same watches as in a list.
    #[test]
    fn same_as_a_list() {
        let mut prng = Prng::from_seed(1);
        let mut ranges = Ranges::new(1);
        let mut list = [None; 200];
        for _ in 0..5_000 {
            let watch = prng.below(200) as usize;
            if let Some((start, end)) = list[watch].take() {
                ranges.remove(watch as u32, &range(start, end));
            } else {
                let start = prng.below(50);
                let (start, end) = *list[watch].insert((start, start + 1 + prng.below(8)));
                ranges.insert(watch as u32, &range(start, end));
            }
            let number = prng.below(60);
            let has = |watch: &u32| {
                list[*watch as usize].is_some_and(|(start, end)| (start..end).contains(&number))
            };
            assert_eq!(
                find(&ranges, number).0,
                Vec::from_iter((0..200).filter(has))
            );
        }
    }

    /// Goal: a change visits a logarithmic number of ranges, also if they were added in order. It once visited all.
    #[test]
    fn changes_visited_every_range() {
        for count in [1_000_u32, 30_000] {
            let mut ranges = Ranges::new(count.into());
            for watch in 0..count {
                let start = 4 * u64::from(watch);
                ranges.insert(watch, &range(start, start + 2));
            }
            for number in (0..4 * u64::from(count)).step_by(97) {
                let (found, steps) = find(&ranges, number);
                assert_eq!(found.len(), usize::from(number % 4 < 2));
                assert!(steps <= 4 * count.ilog2() as usize, "{steps} of {count}");
            }
        }
    }
}
