//! The hand-written client and one made with `h2` get the same answers from a real server.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;

use bytes::Bytes;
use kontiki_harness::client::{CallError as ReferenceError, Client, block_on};
use kontiki_harness::messages::{
    PUT, PutRequest, PutResponse, RANGE, RangeRequest, RangeResponse, TXN, TxnRequest, TxnResponse,
};
use kontiki_harness::server::{Server, ServerOptions, etcd_program, kontiki_program};
use kontiki_load::wire::{CallOptions, Connection, End, Event, Method};
use prost::Message;

/// Response, or code and text of an error.
type Said<A> = Result<A, (u32, String)>;

fn servers() -> [PathBuf; 2] {
    [kontiki_program(), etcd_program()]
}

/// Returns the response that each client gets; the reference first.
fn ask<A: Message + Default>(
    options: &ServerOptions,
    method: Method,
    path: &'static str,
    request: &impl Message,
) -> (Said<A>, Said<A>) {
    let reference = block_on(async {
        let client = Client::connect(options.client_address())
            .await
            .expect("a connection");
        client.call::<A>(path, request).await
    });
    let reference = reference.map_err(|error| match error {
        ReferenceError::Refused { code, message } => (code, message),
        other => panic!("{other}"),
    });
    let own = call(options, method, &request.encode_to_vec());
    (
        reference,
        own.map(|message| A::decode(&message[..]).expect("a message")),
    )
}

/// Makes one call with the connection of the load.
fn call(options: &ServerOptions, method: Method, request: &[u8]) -> Said<Vec<u8>> {
    let mut socket = TcpStream::connect(options.client_address()).expect("a connection");
    let authority = options.client_address().to_string();
    let mut connection = Connection::new(&CallOptions {
        scheme: "http",
        authority,
        timeout: None,
        auth_token: None,
    });
    let (mut request, mut response, mut end) = (Some(request), Vec::new(), None);
    while end.is_none() {
        if let Some(request) = request.take_if(|_| connection.is_ready()) {
            connection.start(method, request, true, 0);
        }
        socket
            .write_all(&std::mem::take(connection.out()))
            .expect("the server reads");
        let mut buffer = [0; 16 << 10];
        let count = socket.read(&mut buffer).expect("the server responds");
        assert!(count > 0, "the server has closed the connection");
        let received = connection.receive(&buffer[..count], &mut |event| match event {
            Event::Message(_, message) => response = message.to_vec(),
            Event::Ended(_, ended) => end = Some(ended),
        });
        received.expect("valid HTTP/2");
    }
    match end {
        Some(End::Ok) => Ok(response),
        Some(End::Status(code, message)) => Err((code, message)),
        other => panic!("{other:?}"),
    }
}

/// Goal: both clients get the same responses and errors, for values of every size.
#[test]
fn same_answers() {
    for program in servers() {
        let home = tempfile::tempdir().expect("a directory");
        let options = ServerOptions::new(&program, home.path()).expect("free ports");
        let server = Server::start(&options).expect("a server");
        for size in [0, 1, 1000, 20_000, 1_000_000] {
            let put = PutRequest {
                key: Bytes::from(format!("key-{size}")),
                value: vec![b'v'; size].into(),
                ..PutRequest::default()
            };
            let (reference, own) = ask::<PutResponse>(&options, Method::Put, PUT, &put);
            let (mut reference, own) = (reference.expect("a put"), own.expect("a put"));
            // The second put has the next revision, and all else is the same.
            reference.header.as_mut().expect("a header").revision += 1;
            assert_eq!(reference, own, "{size}");
        }
        let everything = RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            ..RangeRequest::default()
        };
        let (reference, own) = ask::<RangeResponse>(&options, Method::Range, RANGE, &everything);
        assert_eq!(own.as_ref().expect("a range").kvs.len(), 5);
        assert_eq!(reference, own);
        let (reference, own) =
            ask::<PutResponse>(&options, Method::Put, PUT, &PutRequest::default());
        assert_eq!(own.as_ref().expect_err("an empty key").0, 3);
        assert_eq!(reference, own);
        let future = RangeRequest {
            key: Bytes::from_static(b"a"),
            revision: 1_000,
            ..RangeRequest::default()
        };
        let (reference, own) = ask::<RangeResponse>(&options, Method::Range, RANGE, &future);
        assert_eq!(own.as_ref().expect_err("a future revision").0, 11);
        assert_eq!(reference, own);
        let (reference, own) =
            ask::<TxnResponse>(&options, Method::Txn, TXN, &TxnRequest::default());
        assert_eq!(reference, own);
        server.kill().expect("it ends");
    }
}
