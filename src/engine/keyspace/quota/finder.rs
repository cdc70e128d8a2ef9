//! Search for the quota of a key. Each change of a key needs one, so it must cost far less than a binary search.
//!
//! A tree has a fork at each byte in which prefixes differ. A search reads only those bytes, and then compares one prefix.

use super::Quota;

#[derive(Debug, Default)]
pub(super) struct Finder {
    root: Node,
}

#[derive(Debug, Default)]
enum Node {
    #[default]
    Empty,
    /// Place of the only quota that can match.
    Quota(usize),
    Fork {
        offset: usize,
        /// Byte of the first child.
        lowest: u8,
        children: Box<[Node]>,
    },
}

impl Finder {
    pub(super) fn new(quotas: &[Quota]) -> Finder {
        let root = Node::new(quotas, 0);
        Finder { root }
    }

    /// Returns the place in `quotas`, which must be those of [`Finder::new`].
    #[inline]
    pub(super) fn find(&self, quotas: &[Quota], key: &[u8]) -> Option<usize> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Empty => return None,
                &Node::Quota(place) => {
                    let matches = key.starts_with(quotas[place].prefix.as_bytes());
                    return matches.then_some(place);
                }
                Node::Fork {
                    offset,
                    lowest,
                    children,
                } => node = children.get(usize::from(key.get(*offset)?.checked_sub(*lowest)?))?,
            }
        }
    }
}

impl Node {
    /// `first_place` is the place of the first of `quotas` among all.
    fn new(mut quotas: &[Quota], mut first_place: usize) -> Node {
        let (first, last) = match quotas {
            [] => return Node::Empty,
            [_] => return Node::Quota(first_place),
            [first, .., last] => (first.prefix.as_bytes(), last.prefix.as_bytes()),
        };
        let offset = first.iter().zip(last).position(|(one, other)| one != other);
        let offset = offset.expect("prefixes do not nest");
        let child = |byte: u8| {
            let count = quotas.partition_point(|quota| quota.prefix.as_bytes()[offset] == byte);
            let node = Node::new(&quotas[..count], first_place);
            (quotas, first_place) = (&quotas[count..], first_place + count);
            node
        };
        Node::Fork {
            offset,
            lowest: first[offset],
            children: (first[offset]..=last[offset]).map(child).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::super::{QuotaChange, Quotas};
    use super::*;

    /// Goal: the tree finds what a comparison with every prefix finds.
    #[test]
    fn as_a_linear_search() {
        let mut rng = Rng::with_seed(1);
        let text = |rng: &mut Rng, size_min| {
            let size = rng.usize(size_min..7);
            String::from_iter((0..size).map(|_| ['\0', '/', 'a', 'c', 'é'][rng.usize(..5)]))
        };
        for count in 0..200 {
            let mut quotas = Quotas::default();
            for _ in 0..count {
                quotas.set(&QuotaChange {
                    prefix: text(&mut rng, 1 + count % 3),
                    ..QuotaChange::default()
                });
            }
            let (quotas, finder) = (quotas.all(), Finder::new(quotas.all()));
            for key in (0..200).map(|_| text(&mut rng, 0)) {
                let expected = quotas.iter().position(|it| key.starts_with(&*it.prefix));
                assert_eq!(finder.find(quotas, key.as_bytes()), expected, "{key:?}");
            }
        }
    }
}
