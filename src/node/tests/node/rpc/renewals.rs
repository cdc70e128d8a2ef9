//! Streams of renewals whose clients send before they read.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use h2::SendStream;
use h2::client::ResponseFuture;
use kontiki_engine::base::limits::KEEP_ALIVES_WAITING_MAX;
use kontiki_engine::shard::event::{LeaseRequest, LeaseResponse, Request, Response, WriteRequest};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_serve::limits::EDGE_STREAM_WINDOW_BYTES_WIDE;
use kontiki_serve::rpc::EdgeConfig;

use super::support::{Core, call, finish, frame, head, run, settle};

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Starts a core whose shard counts its renewals.
fn start(renewed: Rc<Cell<usize>>) -> Core {
    Core::start(EdgeConfig::default(), move |request| {
        let Request::Write(WriteRequest::Lease(LeaseRequest::KeepAlive(leases))) = request else {
            panic!("{request:?}");
        };
        renewed.update(|count| count + leases.len());
        let leases = leases.iter().map(|lease| (*lease, 60)).collect();
        Some(Ok(Response::Lease(LeaseResponse::KeptAlive(leases))))
    })
}

/// Returns a client whose window ends inside a response.
async fn connect(core: &Core) -> h2::client::SendRequest<Bytes> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(10_007);
    let (socket, _) = core.connect(1 << 20);
    let (client, connection) = builder.handshake(socket).await.unwrap();
    tokio::task::spawn_local(connection);
    client.ready().await.unwrap()
}

/// Sends renewals of the leases 1 to `count` on a new stream.
fn renew(
    client: &mut h2::client::SendRequest<Bytes>,
    count: usize,
) -> (ResponseFuture, SendStream<Bytes>) {
    let (response, mut requests) = client.send_request(head(PATH), false).unwrap();
    let messages = (1..=count as i64).flat_map(|id| frame(&pb::LeaseKeepAliveRequest { id }));
    requests.send_data(messages.collect(), false).unwrap();
    (response, requests)
}

/// Goal: a client that sends more renewals than may wait is held back by its stream's window, and gets every response.
/// Another stream of its connection does not wait.
#[test]
fn burst_of_renewals_ended_its_stream() {
    // A renewal has nine bytes.
    const COUNT: usize = 2 * KEEP_ALIVES_WAITING_MAX + EDGE_STREAM_WINDOW_BYTES_WIDE as usize / 9;
    run(async {
        let received = Rc::new(Cell::new(0));
        let core = start(Rc::clone(&received));
        let mut client = connect(&core).await;
        let (response, mut requests) = renew(&mut client, COUNT);
        requests.send_data(Bytes::new(), true).unwrap();
        let mut before = usize::MAX;
        while std::mem::replace(&mut before, received.get()) != before {
            settle().await;
        }
        assert!(
            (KEEP_ALIVES_WAITING_MAX..COUNT).contains(&before),
            "{before}"
        );
        let other = call(&client, PATH, &pb::LeaseKeepAliveRequest { id: 7 }).await;
        assert_eq!(other.message::<pb::LeaseKeepAliveResponse>().id, 7);
        let reply = finish(response).await.unwrap();
        let responses = reply.messages::<pb::LeaseKeepAliveResponse>();
        assert_eq!(reply.code, 0);
        assert!(responses.iter().map(|it| it.id).eq(1..=COUNT as i64));
    });
}

/// Goal: an error ends a stream between two responses. Clients report "unexpected EOF" for half of one.
#[test]
fn status_followed_half_a_message() {
    run(async {
        let core = start(Rc::default());
        let (response, mut requests) = renew(&mut connect(&core).await, 2_000);
        settle().await;
        let malformed = Bytes::from_static(&[0, 0, 0, 0, 1, 0xff]);
        requests.send_data(malformed, false).unwrap();
        settle().await;
        let reply = finish(response).await.unwrap();
        let count = reply.messages::<pb::LeaseKeepAliveResponse>().len();
        assert!(reply.code != 0 && (1..2_000).contains(&count), "{count}");
        assert_eq!(core.edge.held_bytes(), 0);
    });
}
