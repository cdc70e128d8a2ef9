//! Steps: how long work may go on before it gives the core back, counted instead of timed.
//!
//! A step is the time in which a key is visited: from 0.1 to 0.9 microseconds, as the memory is warm or
//! cold. What takes longer costs more steps, as measured by `benches/keyspace.rs` with a million keys; so a slice of
//! [`crate::base::limits::SLICE_STEPS_MAX`] takes about as long whatever it is spent on. Counting keeps
//! every job a function of its inputs.

/// To write a version by a put, beside what [`Steps::of_bytes`] says of its value and what it pays for reclaim.
pub const PUT_STEPS: usize = 4;
/// To make a difference, beside what [`Steps::of_bytes`] says of its value and its base.
pub const DIFFERENCE_STEPS: usize = 12;
/// To rebuild a value from a difference, beside its put.
pub const REBUILD_STEPS: usize = 4;
/// To expand a value that is packed alone, beside what [`Steps::of_bytes`] says of it. Each link of a chain adds half of both.
pub const EXPAND_STEPS: usize = 2;
/// To take the handles of a version for a worker.
pub const HANDLE_STEPS: usize = 2;
/// To write a tombstone, beside what it pays for reclaim.
pub const DELETE_STEPS: usize = 3;
/// To take back a version, for a truncation.
pub const TRUNCATE_STEPS: usize = 5;
/// To look at a change below the floor and free what it superseded.
pub const RECLAIM_STEPS: usize = 8;
/// To look at a version in the order of the keys, and free it.
pub const SWEEP_STEPS: usize = 2;
/// To move an allocation, beside what [`Steps::of_bytes`] says of it, or to find and replace another handle of it.
pub const RELOCATE_STEPS: usize = 2;
/// To copy a key into an answer, beside what [`Steps::of_bytes`] says of its value.
pub const RESPONSE_KEY_STEPS: usize = 2;
/// To count an interval by the numbers in the index, at both of its ends.
pub const COUNT_STEPS: usize = 8;
/// To put a key in its place among those sorted so far.
pub const SORT_STEPS: usize = 8;
/// To take a key out of them, into the answer.
pub const EMIT_STEPS: usize = 6;

/// Bytes that are copied and hashed in the time of one step.
const BYTES_PER_STEP: usize = 512;

/// Rest of a slice. Handed through everything that works on it, so that the whole is bounded.
#[derive(Debug)]
pub struct Steps {
    left: usize,
    /// Steps that were asked for beyond the end of the slice.
    overdraft: usize,
}

impl Steps {
    /// A slice of `steps` steps.
    ///
    /// # Panics
    /// If there are none: such a slice would never make progress.
    #[must_use]
    pub fn new(steps: usize) -> Steps {
        assert!(steps > 0, "a slice needs at least one step");
        Steps {
            left: steps,
            overdraft: 0,
        }
    }

    /// Uses one step, if there is one.
    pub fn take(&mut self) -> bool {
        self.take_many(1)
    }

    /// Uses `steps` steps, if there is at least one: what costs more than is left ends the slice, so that
    /// any slice makes progress.
    pub fn take_many(&mut self, steps: usize) -> bool {
        let more = self.left > 0;
        if steps > self.left {
            self.overdraft += steps - self.left;
        }
        self.left = self.left.saturating_sub(steps);
        more
    }

    /// Sets at most `steps` steps aside for something else.
    #[must_use]
    pub fn part(&mut self, steps: usize) -> Steps {
        let part = steps.min(self.left);
        self.left -= part;
        Steps {
            left: part,
            overdraft: 0,
        }
    }

    /// Sets half of them aside.
    #[must_use]
    pub fn half(&mut self) -> Steps {
        self.part(self.left.div_ceil(2))
    }

    /// Takes back what a part has left.
    pub fn put_back(&mut self, part: Steps) {
        self.left += part.left;
        self.overdraft += part.overdraft;
    }

    /// Returns the steps by which work that cannot be sliced has exceeded the slice.
    #[must_use]
    pub fn overdraft(&self) -> usize {
        self.overdraft
    }

    /// Returns the number of steps that are left.
    #[must_use]
    pub fn left(&self) -> usize {
        self.left
    }

    /// Whether none are left.
    #[must_use]
    pub fn spent(&self) -> bool {
        self.left == 0
    }

    /// Returns the steps for copying and hashing so many bytes.
    #[must_use]
    pub fn of_bytes(bytes: usize) -> usize {
        bytes / BYTES_PER_STEP
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a slice ends with the first step it cannot pay, but never before one was made; parts and the
    /// rest add up.
    #[test]
    fn slices_end() {
        let mut steps = Steps::new(5);
        assert!(steps.take());
        let mut part = steps.part(3);
        assert!(part.take() && !steps.spent());
        steps.put_back(part);
        assert!(steps.take_many(2) && steps.take_many(7));
        assert!(steps.spent() && !steps.take() && !steps.take_many(2));
        assert!(steps.part(1).spent());
    }
}
