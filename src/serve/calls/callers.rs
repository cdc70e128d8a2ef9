//! From the token of a call and the certificate of its connection to its caller. The shard decides what a caller may do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::keyspace::auth::{Principal, Proof, TokenDigest};
use kontiki_engine::shard::event::Caller;
use kontiki_etcd::api::jwt::{Claims, Jwt};

use super::edge::Edge;
use crate::wire::grpc::Token;

/// Signed tokens for which a core remembers the check of the signature.
const AUTH_SIGNED_TOKENS_MAX: usize = 16_384;

/// Keys and lifetime of signed tokens.
#[derive(Debug)]
pub struct SignedTokens {
    pub jwt: Jwt,
    pub ttl: Duration,
}

/// Time that a core spends on forged tokens in each [`FORGERY_PERIOD`]. Beyond it, it takes only tokens that it knows.
const FORGERY_TIME_MAX: Duration = Duration::from_millis(10);
const FORGERY_PERIOD: Duration = Duration::from_millis(100);

/// Signed tokens that one core has checked, the forged ones too. A signature costs up to a millisecond.
#[derive(Default)]
pub(crate) struct CheckedTokens {
    claims: BTreeMap<TokenDigest, Claims>,
    /// Kept apart, so that they push out no good token.
    forged: BTreeSet<TokenDigest>,
    period_end: Instant,
    forgery_time: Duration,
}

impl CheckedTokens {
    /// Returns the claims of a token, or `None` if it is forged or there is no time to check it.
    fn get(
        &mut self,
        digest: TokenDigest,
        now: impl Fn() -> Instant,
        verify: impl FnOnce() -> Option<Claims>,
    ) -> Option<&Claims> {
        if !self.claims.contains_key(&digest) {
            let begun = now();
            if begun >= self.period_end {
                (self.period_end, self.forgery_time) = (begun + FORGERY_PERIOD, Duration::ZERO);
            }
            if self.forgery_time >= FORGERY_TIME_MAX || self.forged.contains(&digest) {
                return None;
            }
            let Some(claims) = verify() else {
                self.forgery_time += now().since(begun);
                if self.forged.len() >= AUTH_SIGNED_TOKENS_MAX {
                    self.forged.clear();
                }
                self.forged.insert(digest);
                return None;
            };
            if self.claims.len() >= AUTH_SIGNED_TOKENS_MAX {
                self.claims.clear();
            }
            self.claims.insert(digest, claims);
        }
        self.claims.get(&digest)
    }
}

impl Edge {
    /// Returns the caller of a call. A token counts before the name in a certificate.
    pub(crate) fn caller(&self, token: Option<&Token>, common_name: Option<&Arc<str>>) -> Caller {
        match (token, &self.config.signed_tokens, common_name) {
            (Some(token), Some(signed), _) => self.signed_caller(token, &signed.jwt),
            (Some(token), None, _) => Caller::Token(token.digest),
            (None, _, Some(name)) => Caller::User(Principal {
                name: Arc::clone(name),
                proof: Proof::Certificate,
            }),
            (None, _, None) => Caller::Anonymous,
        }
    }

    /// Admits an anonymous caller by a certificate that names no user, if other clients may lack one.
    pub(crate) fn certify(&self, caller: Caller, has_certificate: bool) -> Caller {
        match caller {
            Caller::Anonymous if has_certificate && self.config.has_optional_certificates => {
                Caller::Admitted
            }
            caller => caller,
        }
    }

    fn signed_caller(&self, token: &Token, jwt: &Jwt) -> Caller {
        let mut checked = self.checked_tokens.borrow_mut();
        let verify = || jwt.verify(&token.text);
        match checked.get(token.digest, || self.clock.now(), verify) {
            Some(claims) if claims.is_valid_at(self.clock.wall()) => Caller::User(Principal {
                name: claims.username.as_str().into(),
                proof: Proof::SignedToken(claims.revision),
            }),
            _ => Caller::BadToken,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Goal: forged tokens take a tenth of a core at most, and a known token stays good however many come.
    #[test]
    fn forgeries_have_a_budget() {
        let (mut checked, now) = (CheckedTokens::default(), Cell::new(Instant::default()));
        let pass = |micros| now.set(now.get() + Duration::from_micros(micros));
        let good = TokenDigest::of(b"good");
        let claims = Claims {
            username: "ann".into(),
            revision: 1,
            exp: None,
            nbf: None,
        };
        assert!(checked.get(good, || now.get(), || Some(claims)).is_some());
        let mut checks = 0;
        for forged in 0..200_000_u32 {
            pass(1_000);
            let verify = || {
                checks += 1;
                pass(1_000);
                None
            };
            let digest = TokenDigest::of(&forged.to_be_bytes());
            assert!(checked.get(digest, || now.get(), verify).is_none());
        }
        let elapsed_ms = 200_000 + checks;
        assert!((AUTH_SIGNED_TOKENS_MAX..=elapsed_ms / 10 + 10).contains(&checks));
        assert!(checked.get(good, || now.get(), || None).is_some());
    }
}
