//! One connection of a thread: its socket, its protocol state, and its reconnection.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use rustix::event::{PollFd, PollFlags, epoll};
use rustix::fd::OwnedFd;
use rustls::ClientConfig;

use crate::wire::{CallOptions, Connection, Endpoint, Event, READ_BYTES, Received, Sent, Socket};

/// Limit of reads from one connection in one turn, so that it does not starve the others.
const READS_MAX: usize = 16;
/// Pause between two attempts to reconnect.
const RECONNECT_NS: u64 = 100_000_000;

/// Endpoint with everything that a new connection needs.
#[derive(Clone, Debug)]
pub(super) struct Destination {
    /// Index among the members of the result.
    pub(super) member: usize,
    pub(super) endpoint: Endpoint,
    pub(super) address: SocketAddr,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) options: CallOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down { again_ns: u64 },
    Connecting,
    Open,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) place: Destination,
    /// Poller of the thread, and the number by which it knows this connection.
    poller: Rc<OwnedFd>,
    number: u64,
    state: State,
    socket: Option<Socket>,
    pub(super) connection: Connection,
    /// Calls that a closed loop keeps in flight here.
    pub(super) quota: usize,
    /// Set while the socket's buffer is full.
    stuck: bool,
    /// Time and reason of the lost connection.
    pub(super) down: Option<(u64, String)>,
}

impl Link {
    pub(super) fn new(
        number: usize,
        place: Destination,
        quota: usize,
        poller: Rc<OwnedFd>,
    ) -> Link {
        Link {
            poller,
            number: number as u64,
            state: State::Down { again_ns: 0 },
            socket: None,
            connection: Connection::new(&place.options),
            place,
            quota,
            stuck: false,
            down: Some((0, "not connected yet".into())),
        }
    }

    /// Returns whether calls may start.
    pub(super) fn is_up(&self) -> bool {
        self.state == State::Open && self.connection.is_ready()
    }

    /// Returns whether an attempt to connect is in progress.
    pub(super) fn is_connecting(&self) -> bool {
        self.socket.is_some() && self.down.is_some()
    }

    /// Returns the events that the socket waits for; `None` without a socket.
    pub(super) fn interest(&self) -> Option<PollFd<'_>> {
        let mut flags = PollFlags::IN;
        flags.set(PollFlags::OUT, self.stuck);
        Some(PollFd::new(self.socket.as_ref()?, flags))
    }

    /// Reconnects a lost connection after the pause.
    pub(super) fn revive(&mut self, now_ns: u64) {
        let State::Down { again_ns } = self.state else {
            return;
        };
        if now_ns < again_ns {
            return;
        }
        match self.connect() {
            Ok(()) => self.state = State::Connecting,
            Err(error) => self.fall(now_ns, &error.to_string(), &mut |_, _| {}),
        }
    }

    fn connect(&mut self) -> io::Result<()> {
        let place = &self.place;
        let socket = Socket::connect(&place.endpoint, place.address, place.tls.as_ref())?;
        let both = epoll::EventFlags::IN | epoll::EventFlags::OUT;
        let data = epoll::EventData::new_u64(self.number);
        epoll::add(&self.poller, &socket, data, both)?;
        self.connection = Connection::new(&place.options);
        self.socket = Some(socket);
        self.stuck = true;
        Ok(())
    }

    /// Handles a socket that is readable, writable or broken.
    pub(super) fn ready(
        &mut self,
        clock: &impl Fn() -> u64,
        buffer: &mut [u8],
        sink: &mut impl FnMut(Event<'_>, u64),
    ) {
        if let Err(why) = self.progress(clock, buffer, sink) {
            self.fall(clock(), &why, sink);
        } else if self.down.is_some() && self.is_up() {
            self.down = None;
        }
    }

    fn progress(
        &mut self,
        clock: &impl Fn() -> u64,
        buffer: &mut [u8],
        sink: &mut impl FnMut(Event<'_>, u64),
    ) -> Result<(), String> {
        let Some(socket) = &mut self.socket else {
            return Ok(());
        };
        if self.state == State::Connecting {
            socket.connected().map_err(|error| error.to_string())?;
            self.state = State::Open;
        }
        for _ in 0..READS_MAX {
            match socket.read(buffer).map_err(|error| error.to_string())? {
                Received::Bytes(count) => {
                    // Read the clock after the data: a response must not seem older than it is.
                    let at_ns = clock();
                    self.connection
                        .receive(&buffer[..count], &mut |event| sink(event, at_ns))?;
                    // A short read has emptied the socket.
                    if count < READ_BYTES && !self.place.endpoint.is_secure() {
                        break;
                    }
                }
                Received::Nothing => break,
                Received::End => return Err("the server closed the connection".into()),
            }
        }
        Ok(())
    }

    /// Sends the buffered bytes, once in each turn.
    pub(super) fn flush(
        &mut self,
        clock: &impl Fn() -> u64,
        sink: &mut impl FnMut(Event<'_>, u64),
    ) {
        let Some(socket) = self.socket.as_mut().filter(|_| self.state == State::Open) else {
            return;
        };
        if self.connection.out().is_empty() && !self.stuck && !socket.wants_send() {
            return;
        }
        let sent = socket.send(self.connection.out());
        let changed = match sent {
            Err(error) => return self.fall(clock(), &error.to_string(), sink),
            Ok(sent) => std::mem::replace(&mut self.stuck, sent == Sent::Part) != self.stuck,
        };
        if changed {
            let mut flags = epoll::EventFlags::IN;
            flags.set(epoll::EventFlags::OUT, self.stuck);
            let data = epoll::EventData::new_u64(self.number);
            if let Err(error) = epoll::modify(&self.poller, &*socket, data, flags) {
                self.fall(clock(), &error.to_string(), sink);
            }
        }
    }

    /// Ends the calls of a lost connection, and schedules the next attempt.
    pub(super) fn fall(&mut self, now_ns: u64, why: &str, sink: &mut impl FnMut(Event<'_>, u64)) {
        if let Some(socket) = self.socket.take() {
            // Closing removes it too, unless another process holds a copy of the descriptor.
            let _ = epoll::delete(&self.poller, &socket);
        }
        let why = format!("{}: {why}", self.place.endpoint);
        self.connection.fail(&why, &mut |event| sink(event, now_ns));
        self.state = State::Down {
            again_ns: now_ns + RECONNECT_NS,
        };
        self.stuck = false;
        match &mut self.down {
            Some((_, known)) => *known = why,
            None => self.down = Some((now_ns, why)),
        }
    }
}
