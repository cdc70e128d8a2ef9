//! Exchanges between one side of this crate and the other side of `h2`. The fuzz target `http2_peer` has them, too.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use kontiki_http2::{Connection, Event, Field, Fields, Head, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

pub(crate) const NOW: Duration = Duration::ZERO;

/// Fields as text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Text(String);

impl Fields for Text {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        let (name, value) = (
            String::from_utf8_lossy(name),
            String::from_utf8_lossy(value),
        );
        self.0.push_str(&format!("{name}={value}\n"));
    }
}

fn field<'a>(name: &'static str, value: &'a str) -> Field<'a> {
    Field {
        name,
        value: value.as_bytes(),
        repeats: true,
    }
}

/// Settings and amounts of one exchange.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    /// Sizes of the bodies, one for each call.
    pub(crate) bodies: Vec<usize>,
    pub(crate) window: u32,
    pub(crate) peer_window: u32,
    pub(crate) table_bytes: u32,
    /// Bytes that pass at a time.
    pub(crate) pipe_bytes: usize,
}

fn body(number: usize, size: usize) -> Vec<u8> {
    (0..size).map(|at| (at * 31 + number) as u8).collect()
}

/// Call as this crate's side sees it.
#[derive(Default)]
struct Call {
    received: Vec<u8>,
    fields: String,
    to_send: Vec<u8>,
    done: bool,
}

/// Drives one side of this crate until `is_done`. `answer` is called once a message is complete.
async fn drive(
    connection: &mut Connection<Text>,
    stream: &mut DuplexStream,
    calls: &mut Vec<Call>,
    mut answer: impl FnMut(&mut Connection<Text>, u32, &mut Call),
    is_done: impl Fn(&[Call]) -> bool,
) {
    let mut buffer = Vec::new();
    let mut chunk = vec![0; 70_000];
    while !is_done(calls) {
        while let Some((id, token)) = connection.next_writable() {
            let call = &mut calls[token as usize];
            let sent = connection.send_data(id, &call.to_send, true);
            call.to_send.drain(..sent);
        }
        let out = std::mem::take(connection.output());
        if !out.is_empty() {
            // The other side reads while it writes, so this cannot wait for ever.
            let (mut reading, mut writing) = tokio::io::split(&mut *stream);
            let written = async {
                // The peer may have left after its last response.
                let _ = writing.write_all(&out).await;
            };
            tokio::pin!(written);
            loop {
                tokio::select! {
                    _ = &mut written => break,
                    read = reading.read(&mut chunk) => match read.expect("the peer writes") {
                        0 => return,
                        read => buffer.extend_from_slice(&chunk[..read]),
                    }
                }
            }
        } else {
            let read = stream.read(&mut chunk).await.expect("the peer writes");
            if read == 0 {
                return;
            }
            buffer.extend_from_slice(&chunk[..read]);
        }
        let mut input = &buffer[..];
        while let Some(event) = connection
            .poll(&mut input, NOW)
            .expect("h2 obeys the protocol")
        {
            let (id, token, end) = match event {
                Event::Head {
                    stream,
                    mut token,
                    fields,
                    end,
                } => {
                    if fields.0.contains(":method") {
                        token = calls.len() as u64;
                        connection.set_token(stream, token);
                        calls.push(Call::default());
                    }
                    calls[token as usize].fields = fields.0;
                    (stream, token, end)
                }
                Event::Data {
                    stream,
                    token,
                    data,
                    end,
                } => {
                    calls[token as usize].received.extend_from_slice(data);
                    connection.release(stream, data.len());
                    (stream, token, end)
                }
                Event::Trailers {
                    stream,
                    token,
                    fields,
                } => {
                    calls[token as usize].fields.push_str(&fields.0);
                    (stream, token, true)
                }
                Event::Reset { reason, .. } => panic!("h2 resets a stream: {reason}"),
            };
            if end {
                answer(connection, id, &mut calls[token as usize]);
            }
        }
        let left = input.len();
        buffer.drain(..buffer.len() - left);
    }
}

fn settings(exchange: &Exchange) -> Settings {
    Settings {
        stream_window_bytes: exchange.window,
        connection_window_bytes: 65_535 + exchange.window,
        ..Settings::default()
    }
}

pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let local = tokio::task::LocalSet::new();
    runtime.expect("a runtime").block_on(local.run_until(test));
}

/// An echo server of this crate with a client of `h2`.
pub(crate) async fn serve_h2(exchange: Exchange) {
    let (client, mut server) = tokio::io::duplex(exchange.pipe_bytes);
    let expected = exchange.bodies.len();
    let served = async {
        let mut connection = Connection::<Text>::server(settings(&exchange), NOW);
        let answer = |connection: &mut Connection<Text>, id, call: &mut Call| {
            assert!(call.fields.contains(":path=/echo\n") && call.fields.contains("x=y\n"));
            let fields = [field(":status", "200"), field("content-type", "text/plain")];
            let head = Head {
                fields: &fields,
                number: Some(0),
            };
            connection.send_head(id, &head, false);
            call.to_send = std::mem::take(&mut call.received);
            let sent = connection.send_data(id, &call.to_send, true);
            call.to_send.drain(..sent);
        };
        drive(
            &mut connection,
            &mut server,
            &mut Vec::new(),
            answer,
            |_| false,
        )
        .await;
    };
    let called = async {
        let (send, connection) = h2::client::Builder::new()
            .initial_window_size(exchange.peer_window)
            .header_table_size(exchange.table_bytes)
            .handshake::<_, Bytes>(client)
            .await
            .expect("a handshake");
        let driver = tokio::task::spawn_local(connection);
        let mut tasks = Vec::new();
        for (number, size) in exchange.bodies.iter().copied().enumerate() {
            let mut send = send.clone().ready().await.expect("an open connection");
            let request = Request::post("http://server/echo")
                .header("x", "y")
                .body(())
                .expect("a request");
            let (response, mut request) = send.send_request(request, false).expect("a stream");
            let sent = body(number, size);
            request
                .send_data(sent.clone().into(), true)
                .expect("an open stream");
            tasks.push(tokio::task::spawn_local(async move {
                let response = response.await.expect("a response");
                assert_eq!(response.headers()["content-type"], "text/plain");
                let mut stream = response.into_body();
                let mut received = Vec::new();
                while let Some(data) = stream.data().await {
                    let data = data.expect("data");
                    stream
                        .flow_control()
                        .release_capacity(data.len())
                        .expect("released once");
                    received.extend_from_slice(&data);
                }
                assert!(received == sent, "the body comes back");
            }));
        }
        assert_eq!(tasks.len(), expected);
        for task in tasks {
            task.await.expect("no call fails");
        }
        drop(send);
        driver.abort();
    };
    tokio::join!(served, called);
}

/// A client of this crate with an echo server of `h2`, which ends its responses with trailers.
pub(crate) async fn call_h2(exchange: Exchange) {
    let (mut client, server) = tokio::io::duplex(exchange.pipe_bytes);
    // A smaller one than HTTP/2's default may stop streams for ever: h2 does not announce what it released before.
    let window = exchange.peer_window.max(65_535);
    tokio::task::spawn_local(async move {
        let mut connection = h2::server::Builder::new()
            .initial_window_size(window)
            .max_header_list_size(1 << 16)
            .handshake::<_, Bytes>(server)
            .await
            .expect("a handshake");
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            tokio::task::spawn_local(async move {
                assert_eq!(request.uri().path(), "/echo");
                let mut stream = request.into_body();
                let mut received = Vec::new();
                while let Some(data) = stream.data().await {
                    let data = data.expect("data");
                    stream
                        .flow_control()
                        .release_capacity(data.len())
                        .expect("released once");
                    received.extend_from_slice(&data);
                }
                let mut send = respond
                    .send_response(Response::new(()), false)
                    .expect("an open stream");
                send.send_data(received.into(), false)
                    .expect("an open stream");
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", "0".parse().expect("a value"));
                send.send_trailers(trailers).expect("an open stream");
            });
        }
    });
    let mut connection = Connection::<Text>::client(settings(&exchange), NOW);
    let mut calls = Vec::new();
    for (number, size) in exchange.bodies.iter().copied().enumerate() {
        let fields = [
            field(":method", "POST"),
            field(":scheme", "http"),
            field(":path", "/echo"),
            field(":authority", "server"),
        ];
        let head = Head {
            fields: &fields,
            number: Some(3),
        };
        let id = connection
            .open(&head, false, number as u64)
            .expect("no limit is known");
        let mut call = Call {
            to_send: body(number, size),
            ..Call::default()
        };
        let sent = connection.send_data(id, &call.to_send, true);
        call.to_send.drain(..sent);
        calls.push(call);
    }
    let answer = |_: &mut Connection<Text>, _, call: &mut Call| call.done = true;
    let is_done = |calls: &[Call]| calls.iter().all(|call| call.done);
    drive(&mut connection, &mut client, &mut calls, answer, is_done).await;
    for (number, (call, size)) in calls.iter().zip(&exchange.bodies).enumerate() {
        assert!(
            call.received == body(number, *size),
            "the body of call {number} comes back"
        );
        assert_eq!(call.fields, ":status=200\ngrpc-status=0\n");
    }
    assert_eq!(connection.stream_count(), 0);
}
