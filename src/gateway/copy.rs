//! Copies the bytes of one connection in both directions.
//!
//! All connections read into one buffer. Only bytes that the receiver's socket does not take are kept, and the sender is
//! not read until they have left.

use std::io;
use std::net::Shutdown;
use std::task::{Context, Poll, ready};

use kontiki_runtime::io::net::TcpStream;
use rustix::net::{SendFlags, send};

use super::limits::READS_PER_TURN_MAX;

pub(super) struct Copier<'a> {
    /// `None` once the client sends no more, or the member takes no more.
    requests: Option<Direction<'a>>,
    responses: Direction<'a>,
}

struct Direction<'a> {
    from: &'a TcpStream,
    to: &'a TcpStream,
    unsent: Vec<u8>,
}

/// Cause of the end of one direction.
enum End {
    SenderClosed,
    SenderFailed,
    ReceiverFailed,
}

impl<'a> Copier<'a> {
    pub(super) fn new(client: &'a TcpStream, member: &'a TcpStream) -> Copier<'a> {
        let direction = |from, to| Direction {
            from,
            to,
            unsent: Vec::new(),
        };
        Copier {
            requests: Some(direction(client, member)),
            responses: direction(member, client),
        }
    }

    /// Is ready at the end of the connection. Reports each read from the client and from the member.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut Vec<u8>,
        on_request: impl Fn(),
        on_response: impl Fn(),
    ) -> Poll<()> {
        if let Some(requests) = &mut self.requests
            && let Poll::Ready(end) = requests.poll(cx, buffer, on_request)
        {
            match end {
                End::SenderFailed => return Poll::Ready(()),
                End::SenderClosed => drop(requests.to.socket().shutdown(Shutdown::Write)),
                // The member's last bytes may name the reason, such as a TLS alert.
                End::ReceiverFailed => {}
            }
            self.requests = None;
        }
        self.responses.poll(cx, buffer, on_response).map(drop)
    }
}

impl Direction<'_> {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut Vec<u8>,
        on_read: impl Fn(),
    ) -> Poll<End> {
        for _ in 0..READS_PER_TURN_MAX {
            let bytes = if self.unsent.is_empty() {
                buffer.clear();
                match ready!(self.from.poll_receive(cx, buffer)) {
                    Ok(0) => return Poll::Ready(End::SenderClosed),
                    Ok(_) => on_read(),
                    Err(_) => return Poll::Ready(End::SenderFailed),
                }
                &*buffer
            } else {
                &self.unsent
            };
            let Ok(rest) = send_some(self.to, cx, bytes) else {
                return Poll::Ready(End::ReceiverFailed);
            };
            if rest.len() != self.unsent.len() {
                self.unsent = rest.to_vec();
            }
            if !self.unsent.is_empty() {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Returns the bytes for which the socket has no room. If there are any, the task is woken when it has.
fn send_some<'b>(
    to: &TcpStream,
    cx: &mut Context<'_>,
    mut bytes: &'b [u8],
) -> io::Result<&'b [u8]> {
    while !bytes.is_empty()
        && let Poll::Ready(sent) =
            to.poll_send(cx, |socket| Ok(send(socket, bytes, SendFlags::NOSIGNAL)?))
    {
        bytes = &bytes[sent?..];
    }
    Ok(bytes)
}
