//! Simple tokens that this member accepts.
//!
//! Logins arrive through the log, so every member learns their tokens; only a member with deleted files keeps its own.
//! The time of the last use is this member's own. Tokens are in no checkpoint and end with the process; their clients log in again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::base::Instant;
use crate::base::limits::{AUTH_TOKENS_MAX, AUTH_TOKENS_PER_TICK};
use crate::keyspace::auth::{Change, Principal, Proof, TokenDigest};

#[derive(Clone, Debug, Default)]
pub(crate) struct Tokens {
    /// User and last use of each token.
    known: BTreeMap<TokenDigest, (Principal, Instant)>,
    /// The same tokens, in the order in which their age is checked.
    round: VecDeque<TokenDigest>,
    /// Time of the last tick.
    now: Instant,
}

impl Tokens {
    /// Follows a committed change.
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::Login {
                user,
                token,
                revision,
            } => {
                let user = Principal {
                    name: user.as_str().into(),
                    proof: Proof::SimpleToken(*revision),
                };
                self.insert(*token, user);
            }
            Change::Disable => self.clear(),
            _ => {}
        }
    }

    pub(crate) fn insert(&mut self, token: TokenDigest, user: Principal) {
        if self.known.insert(token, (user, self.now)).is_none() {
            self.round.push_back(token);
        }
        if self.round.len() > AUTH_TOKENS_MAX
            && let Some(first) = self.round.pop_front()
        {
            self.known.remove(&first);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.known.clear();
        self.round.clear();
    }

    /// Returns the user of a token that was used within `ttl`, and notes the use.
    pub(crate) fn use_token(&mut self, token: TokenDigest, ttl: Duration) -> Option<Principal> {
        let (user, used) = self.known.get_mut(&token)?;
        (self.now.since(*used) <= ttl).then(|| {
            *used = self.now;
            user.clone()
        })
    }

    /// Moves the time on, and frees some tokens that were not used within `ttl`.
    pub(crate) fn tick(&mut self, now: Instant, ttl: Duration) {
        self.now = now;
        for _ in 0..self.round.len().min(AUTH_TOKENS_PER_TICK) {
            let token = self.round.pop_front().expect("counted before");
            if self
                .known
                .get(&token)
                .is_some_and(|(_, used)| now.since(*used) <= ttl)
            {
                self.round.push_back(token);
            } else {
                self.known.remove(&token);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: each use gives a token its whole time again, and an unused one is freed.
    #[test]
    fn token_lives_while_it_is_used() {
        let ttl = Duration::from_secs(10);
        let token = TokenDigest::of(b"t");
        let mut tokens = Tokens::default();
        tokens.apply(&Change::Login {
            user: "ann".into(),
            token,
            revision: 1,
        });
        for (seconds, is_valid) in [(9, true), (18, true), (29, false)] {
            tokens.tick(Instant::default() + Duration::from_secs(seconds), ttl);
            assert_eq!(tokens.use_token(token, ttl).is_some(), is_valid);
        }
        assert!(tokens.known.is_empty() && tokens.round.is_empty());
    }
}
