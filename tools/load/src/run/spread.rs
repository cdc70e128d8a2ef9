//! Division of a load among connections, so that each member gets the same share.
//!
//! Connections take the members in turn. Ten connections to three members are four, three and three, so each of the four
//! carries less.

#[derive(Clone, Copy, Debug)]
pub(super) struct Spread {
    connections: usize,
    /// Members that have a connection.
    members: usize,
}

impl Spread {
    pub(super) fn new(connections: usize, members: usize) -> Spread {
        Spread {
            connections,
            members: members.min(connections),
        }
    }

    /// Returns the connection of an item, such as an operation or a watcher.
    pub(super) fn connection_of(self, item: usize) -> usize {
        item % self.period(item)
    }

    /// Returns the items below `count` that a connection gets.
    pub(super) fn items_of(
        self,
        connection: usize,
        count: usize,
    ) -> impl ExactSizeIterator<Item = usize> {
        (connection..count).step_by(self.period(connection))
    }

    /// Returns the number of successive items that reach every connection.
    pub(super) fn round(self) -> usize {
        self.period(0)
    }

    /// Returns the distance to the next item on the same connection.
    fn period(self, item: usize) -> usize {
        self.members * share(self.connections, item % self.members, self.members)
    }
}

/// Returns the size of one of `parts` nearly equal parts of `whole`.
pub(super) fn share(whole: usize, part: usize, parts: usize) -> usize {
    whole / parts + usize::from(part < whole % parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: each item has exactly one connection, members take turns, and no connection stays idle.
    #[test]
    fn members_get_equal_shares() {
        for (connections, members) in [(10, 3), (10, 1), (2, 3), (7, 5), (64, 3)] {
            let (spread, loaded) = (Spread::new(connections, members), members.min(connections));
            let mut count = 0;
            for connection in 0..connections {
                assert_eq!(spread.items_of(connection, connections).len(), 1);
                for item in spread.items_of(connection, 100) {
                    assert_eq!(spread.connection_of(item), connection);
                    assert_eq!(connection % members, item % loaded);
                    count += 1;
                }
            }
            assert_eq!(count, 100);
        }
    }
}
