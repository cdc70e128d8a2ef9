//! A connection in memory, whose ends one task drives. The windows of HTTP/2 bound its bytes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use futures_lite::{AsyncRead, AsyncWrite};

/// Socket of the server's end. It wakes no task, because the client polls the server after each write.
#[derive(Clone, Default)]
pub(super) struct Pipe(Rc<InFlight>);

#[derive(Default)]
struct InFlight {
    to_server: RefCell<VecDeque<u8>>,
    to_client: RefCell<Vec<u8>>,
}

impl Pipe {
    /// Moves the client's output to the server.
    pub(super) fn send(&self, output: &mut Vec<u8>) {
        self.0.to_server.borrow_mut().extend(std::mem::take(output));
    }

    /// Returns the number of sent bytes that the server has not read.
    pub(super) fn unread_bytes(&self) -> usize {
        self.0.to_server.borrow().len()
    }

    /// Takes the server's output, which consists of whole frames.
    pub(super) fn receive(&self) -> Vec<u8> {
        self.0.to_client.take()
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut waiting = self.0.to_server.borrow_mut();
        if waiting.is_empty() {
            waiting.shrink_to_fit();
            return Poll::Pending;
        }
        Poll::Ready(waiting.read(into))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.to_client.borrow_mut().extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
