//! The floor of a request's latency: a member with the connections, messages and syncs of a real one, and no logic.
//!
//! `benches/go-client` starts three of them with etcd's flags. `m0` leads. Each connection has a thread that blocks in its
//! read and also syncs. Nothing is parsed or stored: the size of a request tells its kind, and responses are constants.
//! It uses no TLS, even if its URLs ask for it.

#![allow(
    clippy::disallowed_methods,
    reason = "the floor uses nothing of the server"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Read, Result, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

const PAGE: [u8; 4_096] = [1; 4_096];
const LOG_PAGES: u64 = 4_096;
/// Size from which a request counts as a write.
const WRITE_BYTES_MIN: usize = 100;

// Types and flags of HTTP/2 frames. Members use the same framing, with types of their own.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const FORWARD: u8 = 100;
const APPEND: u8 = 101;
const DURABLE: u8 = 102;
const READ: u8 = 103;
const CONFIRMED: u8 = 104;

/// Between members, the flags have the member that got the request, and the stream is its number there.
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Frame {
    fn read(from: &mut impl Read) -> Result<Frame> {
        let mut head = [0; 9];
        from.read_exact(&mut head)?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        from.read_exact(&mut payload)?;
        Ok(Frame {
            kind,
            flags,
            stream: u32::from_be_bytes(stream),
            payload,
        })
    }
}

fn encode(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn response(stream: u32, message: &[u8]) -> Vec<u8> {
    let body = [&[0, 0, 0, 0, message.len() as u8], message].concat();
    [
        encode(
            HEADERS,
            END_HEADERS,
            stream,
            b"\x88\x0f\x10\x10application/grpc",
        ),
        encode(DATA, 0, stream, &body),
        encode(
            HEADERS,
            END_HEADERS | END_STREAM,
            stream,
            b"\x00\x0bgrpc-status\x010",
        ),
    ]
    .concat()
}

struct Pending {
    client: &'static TcpStream,
    response: Vec<u8>,
    /// Members that have synced the write or confirmed the read.
    members: BTreeSet<u8>,
}

struct Member {
    id: u8,
    peers: BTreeMap<u8, TcpStream>,
    log: File,
    sync_count: AtomicU64,
    request_count: AtomicU64,
    pending: Mutex<BTreeMap<u32, Pending>>,
}

impl Member {
    fn serve_client(&self, mut client: &'static TcpStream) -> Result<()> {
        let window = (1_u32 << 30).to_be_bytes();
        client.set_nodelay(true)?;
        client.write_all(&encode(SETTINGS, 0, 0, &[]))?;
        client.write_all(&encode(WINDOW_UPDATE, 0, 0, &window))?;
        let mut input = BufReader::new(client);
        input.read_exact(&mut [0; 24])?;
        // Responses to pings and settings leave with each fourth response. Kontiki delays them too.
        let mut acks = Vec::new();
        loop {
            let Frame {
                kind,
                flags,
                stream,
                payload,
            } = Frame::read(&mut input)?;
            match (kind, flags) {
                (PING, 0) => acks.extend(encode(PING, ACK, 0, &payload)),
                (SETTINGS, 0) => acks.extend(encode(SETTINGS, ACK, 0, &[])),
                // A status: this member's id, and the leader's.
                (DATA, END_STREAM) if payload.len() == 5 => {
                    client.write_all(&response(stream, &[0x0a, 2, 0x10, self.id + 1, 0x20, 1]))?;
                }
                (DATA, END_STREAM) => {
                    let is_write = payload.len() >= WRITE_BYTES_MIN;
                    // A read finds one empty key.
                    let mut response = response(stream, if is_write { &[] } else { &[0x12, 0] });
                    if stream % 8 == 1 {
                        response.append(&mut acks);
                    }
                    let number = self.request_count.fetch_add(1, Ordering::Relaxed) as u32;
                    let members = BTreeSet::from_iter((!is_write).then_some(self.id));
                    let pending = Pending {
                        client,
                        response,
                        members,
                    };
                    self.pending
                        .lock()
                        .expect("no panic")
                        .insert(number, pending);
                    match (is_write, self.id) {
                        (true, 0) => self.replicate(0, number, &payload)?,
                        (true, _) => self.send_all(&encode(FORWARD, self.id, number, &payload))?,
                        (false, _) => self.send_all(&encode(READ, self.id, number, &[]))?,
                    }
                }
                _ => {}
            }
        }
    }

    fn serve_peer(&self, peer: u8, mut socket: &TcpStream) -> Result<()> {
        let mut input = BufReader::new(socket);
        loop {
            let Frame {
                kind,
                flags: origin,
                stream: number,
                payload,
            } = Frame::read(&mut input)?;
            match kind {
                FORWARD => self.replicate(origin, number, &payload)?,
                APPEND => {
                    self.sync()?;
                    self.count(origin, number, self.id)?;
                    socket.write_all(&encode(DURABLE, origin, number, &[]))?;
                }
                READ => socket.write_all(&encode(CONFIRMED, origin, number, &[]))?,
                _ => self.count(origin, number, peer)?,
            }
        }
    }

    fn replicate(&self, origin: u8, number: u32, payload: &[u8]) -> Result<()> {
        self.send_all(&encode(APPEND, origin, number, payload))?;
        self.sync()?;
        match self.peers.get(&origin) {
            Some(mut follower) => follower.write_all(&encode(DURABLE, origin, number, &[])),
            None => self.count(origin, number, self.id),
        }
    }

    fn send_all(&self, frame: &[u8]) -> Result<()> {
        self.peers
            .values()
            .try_for_each(|mut peer| peer.write_all(frame))
    }

    fn sync(&self) -> Result<()> {
        let page = self.sync_count.fetch_add(1, Ordering::Relaxed) % LOG_PAGES;
        self.log.write_all_at(&PAGE, page * PAGE.len() as u64)?;
        self.log.sync_data()
    }

    /// Counts a member towards the majority of a request, and responds at the second.
    fn count(&self, origin: u8, number: u32, member: u8) -> Result<()> {
        let has_majority = |_: &u32, request: &mut Pending| {
            origin == self.id && request.members.insert(member) && request.members.len() == 2
        };
        let mut pending = self.pending.lock().expect("no panic");
        let done = pending.extract_if(number..=number, has_majority).next();
        drop(pending);
        done.map_or(Ok(()), |(_, mut done)| {
            done.client.write_all(&done.response)
        })
    }
}

fn flag(name: &str) -> String {
    let mut rest = std::env::args().skip_while(|word| word != name);
    let value = rest.nth(1).unwrap_or_else(|| panic!("{name} is missing"));
    value.replace("http://", "").replace("https://", "")
}

/// Connects the leader with each follower.
fn connect(id: u8) -> Result<BTreeMap<u8, TcpStream>> {
    if id > 0 {
        let (leader, _) = TcpListener::bind(flag("--listen-peer-urls"))?.accept()?;
        return Ok(BTreeMap::from([(0, leader)]));
    }
    let mut followers = BTreeMap::new();
    for (id, member) in (0..).zip(flag("--initial-cluster").split(',')).skip(1) {
        let (_, address) = member.split_once('=').expect("a member is NAME=URL");
        let follower = (0..1_000).find_map(|_| {
            thread::park_timeout(Duration::from_millis(50));
            TcpStream::connect(address).ok()
        });
        followers.insert(id, follower.expect("the followers start"));
    }
    Ok(followers)
}

fn main() -> Result<()> {
    let id = flag("--name")[1..]
        .parse()
        .expect("the name is m0, m1 or m2");
    let peers = connect(id)?;
    let mut log = File::create_new(flag("--data-dir"))?;
    (0..LOG_PAGES).try_for_each(|_| log.write_all(&PAGE))?;
    log.sync_all()?;
    let member: &Member = Box::leak(Box::new(Member {
        id,
        peers,
        log,
        sync_count: AtomicU64::new(0),
        request_count: AtomicU64::new(0),
        pending: Mutex::default(),
    }));
    for (&peer, socket) in &member.peers {
        socket.set_nodelay(true)?;
        thread::spawn(move || member.serve_peer(peer, socket));
    }
    for client in TcpListener::bind(flag("--listen-client-urls"))?.incoming() {
        let client = Box::leak(Box::new(client?));
        thread::spawn(move || member.serve_client(client));
    }
    Ok(())
}
