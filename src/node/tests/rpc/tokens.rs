//! Signed tokens of calls that last.

use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::shard::event::{Caller, Changes, Response};
use kontiki_etcd::api::jwt::{Claims, Jwt};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_node::rpc::{Clock, EdgeConfig, SignedTokens, serve_watches};
use ring::rand::SystemRandom;

use crate::support::{Core, SharedClock, frame, head, run, settle};

/// Goal: a stream that was opened with a valid token creates no watch after the token has expired.
#[test]
fn watch_stream_outlives_its_token() {
    run(async {
        let (random, ttl) = (SystemRandom::new(), Duration::from_secs(5));
        let jwt = Jwt::new("HS256", Some(b"secret"), None, &random).unwrap();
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
        let token = signed.jwt.sign(&claims, &random).unwrap();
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
        core.answer_oldest(Ok(Response::Changes(Changes {
            next: i64::MAX,
            ..Changes::default()
        })));
        settle().await;
        core.clock.advance(ttl);
        assert_eq!(next_caller().await, Caller::BadToken);
    });
}
