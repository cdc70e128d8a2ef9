//! Choice of the failing member.

/// Members that may fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Victim {
    /// The leader.
    Leader,
    /// A random follower.
    Follower,
    /// A random member.
    Any,
}

impl Victim {
    pub(super) fn name(self) -> &'static str {
        match self {
            Victim::Leader => "the leader",
            Victim::Follower => "a follower, at random",
            Victim::Any => "any member, at random",
        }
    }

    /// Chooses one of `candidates`, if `leader` leads. Any of them is chosen if there is none of the wanted kind.
    pub(super) fn choose(
        self,
        leader: usize,
        candidates: &[usize],
        random: &mut fastrand::Rng,
    ) -> usize {
        let is_wanted = |member: &usize| match self {
            Victim::Leader => *member == leader,
            Victim::Follower => *member != leader,
            Victim::Any => true,
        };
        let wanted: Vec<usize> = candidates.iter().copied().filter(is_wanted).collect();
        let choices = match wanted.is_empty() {
            true => candidates,
            false => &wanted,
        };
        choices[(random.f64() * choices.len() as f64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a follower is never the leader, and every member that may fail has its turn.
    #[test]
    fn chooses_by_role() {
        let check = |victim: Victim, candidates: &[usize], expected: &[usize]| {
            let mut random = fastrand::Rng::with_seed(1);
            let mut found: Vec<usize> = (0..100)
                .map(|_| victim.choose(1, candidates, &mut random))
                .collect();
            found.sort_unstable();
            found.dedup();
            assert_eq!(found, expected, "{victim:?}");
        };
        check(Victim::Leader, &[0, 1, 2], &[1]);
        check(Victim::Follower, &[0, 1, 2], &[0, 2]);
        check(Victim::Any, &[0, 1, 2], &[0, 1, 2]);
        check(Victim::Leader, &[0, 2], &[0, 2]);
        check(Victim::Follower, &[1], &[1]);
    }
}
