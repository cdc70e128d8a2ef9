//! Puts and gets from the bytes of a connection to those of their responses, without I/O and with a clock that stands still.
//!
//! `tools/count-instructions` runs each test under callgrind and counts the work of [`counted_turn`].

#[expect(dead_code, reason = "the tests of the engine use the rest")]
#[path = "../../engine/tests/shard/driver.rs"]
mod driver;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{AsyncRead, AsyncWrite};
use kontiki_engine::base::{CoreId, Instant};
use kontiki_engine::shard::event::Event;
use kontiki_etcd::api::pb::etcdserverpb::{PutRequest, RangeRequest};
use kontiki_http2::{Connection, Field, Fields, Head, Settings};
use kontiki_node::driver::router::{Doorbell, Outbound, Router};
use kontiki_node::rpc::{Client, Clock, Edge, EdgeConfig, serve_connection};
use prost::Message;

use crate::driver::{Disk, Driver, put, settings};

const KEYS: usize = 20_000;
const VALUE: &[u8] = &[b'v'; 256];
const TURNS: usize = 64;
const CALLS_PER_TURN: usize = 32;

/// Goal: puts to existing keys succeed.
#[test]
fn puts() {
    call("/etcdserverpb.KV/Put", |key| PutRequest {
        key,
        value: Bytes::from_static(VALUE),
        ..PutRequest::default()
    });
}

/// Goal: linearizable gets return their values.
#[test]
fn gets() {
    let received_bytes = call("/etcdserverpb.KV/Range", |key| RangeRequest {
        key,
        ..RangeRequest::default()
    });
    assert!(received_bytes > TURNS * CALLS_PER_TURN * VALUE.len());
}

/// Calls a method for scattered keys. Returns the size of all responses.
fn call<M: Message>(path: &str, request: impl Fn(Bytes) -> M) -> usize {
    let socket = Socket::default();
    let mut server = Server::new(socket.clone());
    let mut client = Connection::<Status>::client(Settings::default(), Duration::ZERO);
    let (mut successes, mut received_bytes) = (0, 0);
    // The first turn only exchanges the settings.
    for turn in 0..=TURNS {
        for number in turn.saturating_sub(1) * CALLS_PER_TURN..turn * CALLS_PER_TURN {
            send(
                &mut client,
                path,
                &request(key(number * 7_919 % KEYS).into()),
            );
        }
        socket.input.borrow_mut().extend(client.output().drain(..));
        counted_turn(&mut server);
        let output = socket.output.take();
        received_bytes += output.len();
        let mut rest = &output[..];
        while let Some(event) = client
            .poll(&mut rest, Duration::ZERO)
            .expect("valid frames")
        {
            if let kontiki_http2::Event::Trailers { fields, .. } = event {
                successes += usize::from(fields.is_ok);
            }
        }
    }
    assert_eq!(successes, TURNS * CALLS_PER_TURN);
    println!("counted operations: {successes}");
    received_bytes
}

fn key(number: usize) -> String {
    format!("/registry/pods/{number:08}")
}

fn send(client: &mut Connection<Status>, path: &str, request: &impl Message) {
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ]
    .map(|(name, value)| Field {
        name,
        value: value.as_bytes(),
        repeats: true,
    });
    let head = Head {
        fields: &fields,
        number: None,
    };
    let stream = client.open(&head, false, 0).expect("room for a stream");
    let message = request.encode_to_vec();
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    assert_eq!(client.send_data(stream, &frame, true), frame.len());
}

/// Reads the requests, commits them and writes the responses.
#[inline(never)]
fn counted_turn(server: &mut Server) {
    let mut cx = Context::from_waker(Waker::noop());
    assert!(server.connection.as_mut().poll(&mut cx).is_pending());
    let mut requests = Vec::new();
    server.outbound.take_into(&mut requests);
    server.driver.hand_in(Event::Requests(&mut requests));
    server.driver.settle();
    server.router.deliver(server.driver.answers.drain(..));
    assert!(server.connection.as_mut().poll(&mut cx).is_pending());
}

/// Lone member with one connection.
struct Server {
    driver: Driver,
    outbound: Rc<Outbound>,
    router: Rc<Router>,
    connection: Pin<Box<dyn Future<Output = ()>>>,
}

impl Server {
    fn new(socket: Socket) -> Server {
        let mut driver = Driver::start(Disk::default(), settings());
        driver.ask((0..KEYS).map(|number| put(&key(number), VALUE)).collect());
        driver.settle();
        driver.answers.clear();
        let outbound = Rc::new(Outbound::new(Rc::new(Doorbell::default())));
        let router = Router::new(CoreId(0), vec![Rc::clone(&outbound)]);
        let edge = Edge::new(
            driver.settings.identity,
            EdgeConfig::default(),
            Rc::clone(&router),
            Rc::new(StoppedClock(driver.now)),
        );
        Server {
            driver,
            outbound,
            router,
            connection: Box::pin(async {
                serve_connection(socket, edge, Client::default()).await;
            }),
        }
    }
}

struct StoppedClock(Instant);

impl Clock for StoppedClock {
    fn now(&self) -> Instant {
        self.0
    }

    fn wall(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _span: Duration) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(std::future::pending())
    }
}

/// The server's side of a connection in memory. Wakes no task.
#[derive(Clone, Default)]
struct Socket {
    input: Rc<RefCell<VecDeque<u8>>>,
    output: Rc<RefCell<Vec<u8>>>,
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match self.input.borrow_mut().read(buffer) {
            Ok(0) => Poll::Pending,
            read => Poll::Ready(read),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.output.borrow_mut().extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[derive(Clone, Default)]
struct Status {
    is_ok: bool,
}

impl Fields for Status {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        self.is_ok |= name == b"grpc-status" && value == b"0";
    }
}
