//! Comparison of passwords with their stored hashes, which needs bcrypt only for the first login of a user.
//!
//! A member remembers a keyed hash of each user's last right password, in memory only. It covers the stored hash, which
//! each login reads anew, so a changed password never matches. Any mismatch removes it for all cores, before bcrypt runs.
//! So a client that guesses gets at most one quick comparison for each bcrypt check of the right password.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use aws_lc_rs::hmac;
use kontiki_datadir::identity::random_u128;
use kontiki_engine::keyspace::auth::TokenDigest;
use kontiki_runtime::io::pool::{Pool, PoolBusy};

use super::passwords::{HASHING, is_password};
use crate::calls::edge::Edge;
use crate::limits::KNOWN_PASSWORDS_MAX;
use crate::observe::counters::count;

/// Bytes of a password that bcrypt reads.
const PASSWORD_BYTES_MAX: usize = 72;

/// Random key and keyed hash of the last right password, by the digest of its user's name.
type Table = BTreeMap<TokenDigest, ([u8; 16], hmac::Tag)>;

/// Right passwords of recent logins, shared by all cores.
#[derive(Default)]
pub struct KnownPasswords(Mutex<Table>);

impl std::fmt::Debug for KnownPasswords {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("KnownPasswords")
    }
}

impl KnownPasswords {
    /// Returns whether `secret` is the known one of a user. Forgets that one otherwise.
    fn confirm(&self, user: TokenDigest, secret: &[u8]) -> bool {
        let mut table = self.lock();
        let is_right = table.get(&user).is_some_and(|(key, tag)| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, key);
            hmac::verify(&key, secret, tag.as_ref()).is_ok()
        });
        if !is_right {
            table.remove(&user);
        }
        is_right
    }

    fn remember(&self, user: TokenDigest, secret: &[u8]) {
        // Without a key, the next login needs bcrypt again.
        let Ok(key) = random_u128().map(u128::to_le_bytes) else {
            return;
        };
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), secret);
        let mut table = self.lock();
        if table.len() >= KNOWN_PASSWORDS_MAX {
            // The digests are random, so this evicts an arbitrary user.
            let next = table.range(user..).next().or(table.first_key_value());
            let evicted = next.map_or(user, |(other, _)| *other);
            table.remove(&evicted);
        }
        table.insert(user, (key, tag));
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Edge {
    /// Returns whether a password has the stored `hash` of its user. Fails if too many logins wait.
    pub(crate) async fn is_password(
        &self,
        (user, address): (&str, Option<SocketAddr>),
        password: String,
        hash: Vec<u8>,
    ) -> Result<bool, PoolBusy> {
        // The turn comes first, so that a storm of logins gains from the first check that ends.
        let turn = self.login_turns.take(user, address, Pool::thread_count());
        let _turn = turn.await.ok_or(PoolBusy)?;
        let (known, user) = (&self.config.passwords, TokenDigest::of(user.as_bytes()));
        let read = &password.as_bytes()[..password.len().min(PASSWORD_BYTES_MAX)];
        let secret = [&hash.len().to_le_bytes(), &hash[..], read].concat();
        if known.confirm(user, &secret) {
            return Ok(true);
        }
        count(&self.counters().password_checks);
        let is_right = HASHING.run(move || is_password(&password, &hash)).await?;
        if is_right {
            known.remember(user, &secret);
        }
        Ok(is_right)
    }
}
