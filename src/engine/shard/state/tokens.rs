//! Simple tokens that this member accepts.
//!
//! Logins arrive through the log, so every member learns their tokens; only a member with deleted files keeps its own.
//! The time of the last use is this member's own. Tokens are in no checkpoint and end with the process; their clients log in again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use crate::base::Instant;
use crate::base::limits::{AUTH_TOKENS_MAX, AUTH_TOKENS_PER_TICK};
use crate::keyspace::auth::{Change, Principal, Proof, TokenDigest};

#[derive(Clone, Debug, Default)]
pub(crate) struct Tokens {
    known: BTreeMap<TokenDigest, Token>,
    /// Tokens of each user, by [`Token::place`]: the one that was unused for longest comes first.
    of_users: BTreeMap<Arc<str>, BTreeSet<(u64, TokenDigest)>>,
    /// These users by their number of tokens. The last one loses a token if there are too many.
    counts: BTreeSet<(usize, Arc<str>)>,
    logins: u64,
    /// Last token whose age was checked.
    checked: Option<TokenDigest>,
    /// Time of the last tick.
    now: Instant,
}

#[derive(Clone, Debug)]
struct Token {
    user: Principal,
    /// Number of logins at its last use.
    place: u64,
    used: Instant,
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

    pub(crate) fn insert(&mut self, token: TokenDigest, mut user: Principal) {
        self.remove(token);
        self.logins += 1;
        let (place, used) = (self.logins, self.now);
        user.name = self.change_tokens(&user.name, |tokens| tokens.insert((place, token)));
        self.known.insert(token, Token { user, place, used });
        if self.known.len() > AUTH_TOKENS_MAX
            && let Some((_, name)) = self.counts.last()
            && let Some(&(_, oldest)) = self.of_users[name].first()
        {
            self.remove(oldest);
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Tokens {
            now: self.now,
            ..Tokens::default()
        };
    }

    /// Returns the user of a token that was used within `ttl`, and notes the use.
    pub(crate) fn use_token(&mut self, token: TokenDigest, ttl: Duration) -> Option<Principal> {
        let Token { user, place, used } = self.known.get_mut(&token)?;
        (self.now.since(*used) <= ttl).then(|| {
            *used = self.now;
            if *place != self.logins {
                let tokens = self.of_users.get_mut(&user.name).expect("it has a token");
                tokens.remove(&(std::mem::replace(place, self.logins), token));
                tokens.insert((self.logins, token));
            }
            user.clone()
        })
    }

    /// Moves the time on, and frees some tokens that were not used within `ttl`.
    pub(crate) fn tick(&mut self, now: Instant, ttl: Duration) {
        self.now = now;
        for _ in 0..self.known.len().min(AUTH_TOKENS_PER_TICK) {
            let after = self.checked.map_or(Bound::Unbounded, Bound::Excluded);
            let next = self.known.range((after, Bound::Unbounded)).next();
            let (&token, found) = next.or(self.known.first_key_value()).expect("counted");
            self.checked = Some(token);
            if now.since(found.used) > ttl {
                self.remove(token);
            }
        }
    }

    fn remove(&mut self, token: TokenDigest) {
        if let Some(Token { user, place, .. }) = self.known.remove(&token) {
            self.change_tokens(&user.name, |tokens| tokens.remove(&(place, token)));
        }
    }

    /// Changes the tokens of a user. Returns the copy of its name that they share.
    fn change_tokens<T>(
        &mut self,
        name: &Arc<str>,
        change: impl FnOnce(&mut BTreeSet<(u64, TokenDigest)>) -> T,
    ) -> Arc<str> {
        let found = self.of_users.remove_entry(name);
        let (name, mut tokens) = found.unwrap_or_else(|| (Arc::clone(name), BTreeSet::new()));
        self.counts.remove(&(tokens.len(), Arc::clone(&name)));
        change(&mut tokens);
        if !tokens.is_empty() {
            self.counts.insert((tokens.len(), Arc::clone(&name)));
            self.of_users.insert(Arc::clone(&name), tokens);
        }
        name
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
        assert!(tokens.known.is_empty() && tokens.of_users.is_empty() && tokens.counts.is_empty());
    }

    /// Goal: a flood of logins ends the oldest tokens of its own user, and none of another user, earlier or later.
    #[test]
    fn flood_evicts_its_own_tokens() {
        let mut tokens = Tokens::default();
        let token = |number: usize| TokenDigest::of(&number.to_le_bytes());
        let last = AUTH_TOKENS_MAX + 9;
        for number in 0..=last {
            let is_polite = number == 0 || number == last;
            tokens.apply(&Change::Login {
                user: if is_polite { "ann" } else { "flood" }.into(),
                token: token(number),
                revision: 1,
            });
        }
        assert_eq!(tokens.known.len(), AUTH_TOKENS_MAX);
        for (number, is_valid) in [(0, true), (10, false), (11, true), (last, true)] {
            let user = tokens.use_token(token(number), Duration::MAX);
            assert_eq!(user.is_some(), is_valid, "{number}");
        }
    }

    /// Goal: a flood of logins ends unused tokens, and not the oldest one of that user, which a client keeps using.
    #[test]
    fn flood_spares_a_token_in_use() {
        let mut tokens = Tokens::default();
        let token = |number: usize| TokenDigest::of(&number.to_le_bytes());
        for number in 0..=AUTH_TOKENS_MAX + 1_000 {
            tokens.apply(&Change::Login {
                user: "ann".into(),
                token: token(number),
                revision: 1,
            });
            if number % 1_000 == 0 {
                let user = tokens.use_token(token(0), Duration::MAX);
                assert!(user.is_some(), "{number}");
            }
        }
        assert_eq!(tokens.known.len(), AUTH_TOKENS_MAX);
        assert!(tokens.use_token(token(0), Duration::MAX).is_some());
        assert!(tokens.use_token(token(1), Duration::MAX).is_none());
    }
}
