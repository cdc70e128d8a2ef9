//! Random clients against a member with little memory, on the clock of the test.
//!
//! They burst, pause, stall, cancel and half-close, directly and through a proxy. `KONTIKI_EDGE_SEEDS=100..200` runs other seeds.

mod call;
mod client;

use std::time::Duration;

use fastrand::Rng;
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::request::{KeyValue, PutResponse, RangeResponse};
use kontiki_engine::shard::event::{
    ClientRequest, LeaseRequest, LeaseResponse, ReadRequest, Refusal, Request, Response,
    WriteRequest,
};
use kontiki_serve::rpc::EdgeConfig;

use self::call::{Call, End, Fault, Kind, LISTED_KEYS, Protocol, VALUE};
use self::client::Client;
use super::cursors;
use super::support::{Core, run};

const MEMORY_BYTES: u64 = 16 << 20;
const STEP_MS: u64 = 25;
/// Time by which all calls have ended. Stalled calls end in waves, and the last wave takes a minute.
const END_MS: u64 = 200_000;
/// Longest delay of a renewal. A lease of 5 s survives more than 3 s.
const RENEWAL_MS_MAX: u64 = 2_500;

/// Goal: every call ends, and a client that keeps sending and reading is served. Memory stays bounded, and is returned.
#[test]
fn random_clients() {
    let seeds = std::env::var("KONTIKI_EDGE_SEEDS").unwrap_or("0..60".into());
    let (first, end) = seeds.split_once("..").expect("a range of seeds");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        println!("seed {seed}");
        run(tokio::task::unconstrained(play(&mut Rng::with_seed(seed))));
    }
}

async fn play(rng: &mut Rng) {
    let config = EdgeConfig {
        held_bytes_max: MEMORY_BYTES,
        request_size_bytes_max: 256 << 10,
        // A background thread would race with the clock.
        inline_bytes_max: usize::MAX,
        ..EdgeConfig::default()
    };
    let patience_ms = config.request_timeout.as_millis() as u64;
    let core = Core::start(config, |request| match request {
        Request::Write(WriteRequest::Lease(LeaseRequest::KeepAlive(ids))) => {
            let renewed = ids.iter().map(|id| (*id, 5)).collect();
            Some(Ok(Response::Lease(LeaseResponse::KeptAlive(renewed))))
        }
        _ => None,
    });
    let mut keyspace = Keyspace::new();
    cursors::put_keys(&mut keyspace, 0..LISTED_KEYS);
    let has_faults = rng.bool();
    let mut clients = Vec::new();
    for host in 0..rng.u8(1..5) {
        clients.extend(application(&core, host, has_faults, rng));
    }
    let responses_per_step = [8, 100][rng.usize(..2)];
    let election_ms = rng.u64(..3_000);
    let (mut now_ms, mut peak_bytes) = (0, 0);
    while core.edge.held_bytes() > 0 || !clients.iter().all(Client::is_done) {
        assert!(
            now_ms < END_MS,
            "{} bytes are still held",
            core.edge.held_bytes()
        );
        if !(election_ms..election_ms + 600).contains(&now_ms) {
            let count = core.unanswered.borrow().len().min(responses_per_step);
            for _ in 0..count {
                let result = respond(&core.unanswered.borrow()[0], &mut keyspace);
                core.answer_oldest(result);
            }
        }
        for client in &mut clients {
            client.step(now_ms, rng);
        }
        // Large responses pause between their pieces.
        for _ in 0..5 {
            core.clock.advance(Duration::from_millis(STEP_MS / 5));
            tokio::task::yield_now().await;
            peak_bytes = peak_bytes.max(core.edge.held_bytes());
        }
        assert!(peak_bytes <= 2 * MEMORY_BYTES, "{peak_bytes} bytes");
        now_ms += STEP_MS;
    }
    for client in &clients {
        for call in client.calls.iter().filter(|call| call.fault.is_none()) {
            let (end, end_ms) = call.end.expect("all calls have ended");
            let took_ms = end_ms - call.begin_ms;
            let is_right = match (end, call.kind) {
                (End::Served, Kind::Renewal) => took_ms <= RENEWAL_MS_MAX + client.pause_ms(),
                (End::Served, _) => true,
                (End::Rejected, Kind::Put)
                    if client.may_block() && call.size > 4_000 && peak_bytes > MEMORY_BYTES / 2 =>
                {
                    true
                }
                // Such a call has no deadline, so it does not outlast stalled clients.
                (End::Rejected, _) => call.protocol != Protocol::Grpc && took_ms >= patience_ms,
                (End::Failed, _) => false,
            };
            assert!(
                is_right,
                "{call} of {client}, with a peak of {peak_bytes} bytes"
            );
        }
    }
}

/// Returns the connections of an application that sends a few bursts.
fn application(core: &Core, host: u8, may_fail: bool, rng: &mut Rng) -> Vec<Client> {
    use {Kind::*, Protocol::*};
    let mut calls = Vec::new();
    for _ in 0..rng.u32(1..4) {
        let protocol = rng
            .choice([Grpc, Grpc, Grpc, Grpc, Grpc, Json, Http1, WebSocket])
            .unwrap();
        let kind = rng.choice([Put, Put, Put, Get, List, Swap]).unwrap();
        let count_max = match (protocol, kind) {
            (Grpc, Put | Get) => 150,
            (Grpc, _) | (_, Put) => 40,
            _ => 10,
        };
        let size_max = rng.choice([100, 20_000, VALUE.len(), VALUE.len()]).unwrap();
        let (begin_ms, fault_percent) = (rng.u64(..1_500), [0, 10, 50][rng.usize(..3)]);
        for _ in 0..rng.u32(1..count_max) {
            let mut call = Call::new(protocol, kind, rng.usize(size_max / 2..size_max), begin_ms);
            let sent = call.request.len() - 1 - rng.usize(..call.size.min(call.request.len()));
            let faults = [
                Fault::StopsSending(sent),
                Fault::HalfCloses(sent),
                Fault::StopsReading,
                Fault::Cancels(begin_ms + rng.u64(..1_000)),
            ];
            call.fault = rng
                .choice(faults)
                .filter(|_| may_fail && rng.u32(..100) < fault_percent);
            calls.push(call);
        }
    }
    calls.extend((0..12).map(|number| Call::new(Grpc, Renewal, 0, 500 * number)));
    let (streams, alone): (Vec<_>, _) = calls
        .into_iter()
        .partition(|call| matches!(call.protocol, Grpc | Json));
    let connections = alone.into_iter().map(|call| vec![call]).chain([streams]);
    connections
        .map(|calls| Client::connect(core, host, calls, rng))
        .collect()
}

/// Plays the shard. A single key names the size of its value.
fn respond(asked: &ClientRequest, keyspace: &mut Keyspace) -> Result<Response, Refusal> {
    let stored = |key: &[u8]| KeyValue {
        value: VALUE[..str::from_utf8(key).unwrap().parse().unwrap()].into(),
        ..KeyValue::default()
    };
    match &asked.request {
        Request::Write(WriteRequest::Put(put)) => match put.prev_kv.then(|| stored(&put.key)) {
            Some(kv) if asked.booked_bytes == Some(0) && kv.value.len() >= 16 << 10 => {
                Err(Refusal::NeedsRoom(kv.value.len() as u32))
            }
            prev_kv => Ok(Response::Put(PutResponse {
                prev_kv: prev_kv.map(Box::new),
            })),
        },
        Request::Read(ReadRequest::Range(read)) if read.range.range_end.is_empty() => {
            Ok(Response::Range(RangeResponse {
                kvs: vec![stored(&read.range.key)],
                ..RangeResponse::default()
            }))
        }
        other => cursors::read(keyspace, other.clone()),
    }
}
