//! Tokens of logins and calls that overlap with a change.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::keyspace::auth::AuthError;
use kontiki_engine::shard::event::{AuthResponse, Caller, Changes, Request, Response};
use kontiki_etcd::api::jwt::{Claims, Jwt};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_runtime::io::core_clock::Clock;
use kontiki_serve::rpc::{EdgeConfig, SignedTokens, serve_watches};

use super::support::{Core, SharedClock, call, frame, head, run, settle};

/// Goal: a stream that was opened with a valid token creates no watch after the token has expired.
#[test]
fn watch_stream_outlives_its_token() {
    run(async {
        let ttl = Duration::from_secs(5);
        let jwt = Jwt::new("HS256", Some(b"secret"), None).unwrap();
        let signed = Arc::new(SignedTokens { jwt, ttl });
        let config = EdgeConfig {
            signed_tokens: Some(Arc::clone(&signed)),
            ..EdgeConfig::default()
        };
        let core = Core::start(config, |_| None);
        tokio::task::spawn_local(serve_watches(core.edge.clone()));
        let claims = Claims {
            username: "ann".into(),
            revision: 1,
            exp: Some((SharedClock(core.clock.clone()).wall() + ttl).as_secs()),
            nbf: None,
        };
        let token = signed.jwt.sign(&claims).unwrap();
        let mut request = head("/etcdserverpb.Watch/Watch");
        request
            .headers_mut()
            .insert("token", token.parse().unwrap());
        let (mut client, _server) = core.client().await;
        let (_response, mut stream) = client.send_request(request, false).unwrap();
        let create = frame(&pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: "k".into(),
                ..Default::default()
            })),
        });
        let mut next_caller = async || {
            stream.send_data(create.clone(), false).unwrap();
            settle().await;
            let asked = core.unanswered.borrow();
            let mut callers = asked.iter().map(|request| request.caller.clone());
            callers.find(|caller| *caller != Caller::Member).unwrap()
        };
        assert_eq!(&*next_caller().await.user().unwrap().name, "ann");
        core.answer_oldest(Ok(Response::Changes(Box::new(Changes {
            next: i64::MAX,
            ..Changes::default()
        }))));
        settle().await;
        core.clock.advance(ttl);
        assert_eq!(next_caller().await, Caller::BadToken);
    });
}

/// Goal: if a password is set while a login compares it, the new password decides.
#[test]
fn password_is_set_during_login() {
    let password = |text, revision| {
        let hash = bcrypt::hash(text, 4).unwrap().into_bytes();
        Ok(Response::Auth(AuthResponse::Password { hash, revision }))
    };
    for (new, error) in [
        ("secret", ""),
        (
            "other",
            "etcdserver: authentication failed, invalid user ID or password",
        ),
    ] {
        let mut responses = [
            password("secret", 1),
            Err(AuthError::LoginFailed.into()),
            password(new, 2),
            Ok(Response::Permitted),
        ]
        .into_iter();
        let reply = run(async {
            let core = Core::start(EdgeConfig::default(), move |_| responses.next());
            tokio::task::spawn_local(kontiki_serve::rpc::serve_recipes(core.edge.clone()));
            let (client, _server) = core.client().await;
            let login = pb::AuthenticateRequest {
                name: "ann".into(),
                password: "secret".into(),
            };
            call(&client, "/etcdserverpb.Auth/Authenticate", &login).await
        });
        assert_eq!(reply.message, error);
    }
}

/// Goal: only the first login of a user needs bcrypt, on any core. A wrong password needs it, and so does the next login of
/// that user. A changed password stops working at once.
#[test]
fn repeated_logins_need_no_bcrypt() {
    let hash = |text| bcrypt::hash(text, 4).unwrap().into_bytes();
    run(async {
        let (config, stored) = (EdgeConfig::default(), Rc::new(RefCell::new(hash("old"))));
        let cores = [(); 2].map(|()| {
            let stored = Rc::clone(&stored);
            let core = Core::start(config.clone(), move |request| {
                let (hash, revision) = (stored.borrow().clone(), 1);
                Some(Ok(match request {
                    Request::Read(_) => Response::Auth(AuthResponse::Password { hash, revision }),
                    _ => Response::Permitted,
                }))
            });
            tokio::task::spawn_local(kontiki_serve::rpc::serve_recipes(core.edge.clone()));
            core
        });
        // Returns whether the login succeeds, and its checks with bcrypt.
        let log_in = async |core: usize, name: &str, password: &str| {
            let checks = &cores[core].edge.counters().password_checks;
            let (before, (client, _server)) = (checks.get(), cores[core].client().await);
            let (name, password) = (name.into(), password.into());
            let login = pb::AuthenticateRequest { name, password };
            let reply = call(&client, "/etcdserverpb.Auth/Authenticate", &login).await;
            (reply.code == 0, checks.get() - before)
        };
        assert_eq!(log_in(0, "ann", "old").await, (true, 1));
        assert_eq!(log_in(1, "ann", "old").await, (true, 0));
        assert_eq!(log_in(1, "bob", "wrong").await, (false, 1));
        assert_eq!(log_in(0, "ann", "old").await, (true, 0));
        assert_eq!(log_in(1, "ann", "wrong").await, (false, 1));
        assert_eq!(log_in(1, "ann", "wrong").await, (false, 1));
        assert_eq!(log_in(0, "ann", "old").await, (true, 1));
        stored.replace(hash("new"));
        assert_eq!(log_in(0, "ann", "old").await, (false, 1));
        assert_eq!(log_in(0, "ann", "new").await, (true, 1));
        assert_eq!(log_in(1, "ann", "new").await, (true, 0));
    });
}
