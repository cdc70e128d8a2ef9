//! From the token of a call and the certificate of its connection to its caller. The shard decides what a caller may do.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::limits::AUTH_SIGNED_TOKENS_MAX;
use kontiki_engine::keyspace::auth::{Principal, Proof, TokenDigest};
use kontiki_engine::shard::event::Caller;
use kontiki_etcd::api::jwt::{Claims, Jwt};

use super::edge::Edge;

/// Keys and lifetime of signed tokens.
#[derive(Debug)]
pub struct SignedTokens {
    pub jwt: Jwt,
    pub ttl: Duration,
}

/// Token in the fields of a call.
#[derive(Clone, Debug)]
pub(super) struct Token {
    text: Arc<[u8]>,
    digest: TokenDigest,
}

impl Token {
    pub(super) fn new(value: &[u8]) -> Token {
        let text = value.strip_prefix(b"Bearer ").unwrap_or(value);
        Token {
            text: text.into(),
            digest: TokenDigest::of(text),
        }
    }
}

/// Signed tokens that one core has checked, the forged ones too. A signature costs as much as ten reads.
#[derive(Default)]
pub(super) struct CheckedTokens(RefCell<BTreeMap<TokenDigest, Option<Claims>>>);

impl Edge {
    /// Returns the caller of a call. A token counts before the name in a certificate.
    pub(super) fn caller(&self, token: Option<&Token>, common_name: Option<&Arc<str>>) -> Caller {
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

    fn signed_caller(&self, token: &Token, jwt: &Jwt) -> Caller {
        let mut checked = self.checked_tokens.0.borrow_mut();
        if checked.len() >= AUTH_SIGNED_TOKENS_MAX {
            checked.clear();
        }
        match checked
            .entry(token.digest)
            .or_insert_with(|| jwt.verify(&token.text))
        {
            Some(claims) if claims.is_valid_at(self.clock.wall()) => Caller::User(Principal {
                name: claims.username.as_str().into(),
                proof: Proof::SignedToken(claims.revision),
            }),
            _ => Caller::BadToken,
        }
    }
}
