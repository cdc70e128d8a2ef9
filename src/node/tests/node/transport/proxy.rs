//! TCP proxy on the test's executor. Like a sidecar, it acknowledges bytes whether it forwards them or not.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::zip;
use futures_lite::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use kontiki_runtime::io::executor::{Queue, Task, sleep, spawn_local, timeout};
use kontiki_runtime::io::net::TcpStream;

use super::net::{PATIENCE, listen};

/// Numbers of the paths in a hello.
pub(crate) const PROMPT: u8 = 1;
pub(crate) const ORDERED: u8 = 2;
/// Directions: from the side that has connected, and back.
pub(crate) const FORTH: usize = 0;
pub(crate) const BACK: usize = 1;

/// Treatment of the bytes in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Pass,
    /// Discards bytes, and the end of the stream.
    Drop,
    /// Discards bytes, but passes the end of the stream.
    DropData,
    /// Keeps bytes until the mode changes.
    Hold,
    /// Delays each read.
    Delay(Duration),
}

#[derive(Default)]
pub(crate) struct Connection {
    /// Path in the hello; meaningless with TLS.
    pub(crate) path: Cell<Option<u8>>,
    pub(crate) modes: [Cell<Mode>; 2],
    /// Number of reads in each direction.
    pub(crate) reads: [Cell<u64>; 2],
    /// Number of reads with the header of a ping, in each direction.
    pub(crate) pings: [Cell<u64>; 2],
}

pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    /// Mode of new connections.
    pub(crate) mode: Rc<Cell<Mode>>,
    /// All connections so far, oldest first.
    pub(crate) connections: Rc<RefCell<Vec<Rc<Connection>>>>,
    _serving: Task<()>,
}

impl Proxy {
    pub(crate) fn start(target: SocketAddr, mode: Mode) -> Proxy {
        let listener = listen("127.0.0.1:0".parse().expect("an address"));
        let address = listener.local_addr();
        let mode = Rc::new(Cell::new(mode));
        let connections = Rc::new(RefCell::new(Vec::new()));
        let (first_mode, all) = (Rc::clone(&mode), Rc::clone(&connections));
        let serving = listener.serve(move |accepted| {
            let connection = Rc::new(Connection::default());
            connection.set(first_mode.get());
            all.borrow_mut().push(Rc::clone(&connection));
            let relaying = async move {
                let Ok(target) = TcpStream::connect(target).await else {
                    return;
                };
                let (near, far) = (split(accepted.into_stream()), split(target));
                zip(
                    connection.relay(FORTH, near.0, far.1),
                    connection.relay(BACK, far.0, near.1),
                )
                .await;
            };
            spawn_local(Queue::Connections, relaying).detach();
        });
        Proxy {
            address,
            mode,
            connections,
            _serving: spawn_local(Queue::Connections, serving),
        }
    }

    /// Returns the newest connection of a path, once the response to its hello has passed.
    pub(crate) async fn greeted(&self, path: u8) -> Rc<Connection> {
        let newest = || {
            let connections = self.connections.borrow();
            connections
                .iter()
                .rfind(|one| one.path.get() == Some(path))
                .cloned()
        };
        until(|| newest().is_some_and(|one| one.reads[BACK].get() > 0)).await;
        newest().expect("just seen")
    }
}

impl Connection {
    pub(crate) fn set(&self, mode: Mode) {
        self.modes.iter().for_each(|one| one.set(mode));
    }

    /// Waits for further reads in a direction. With pings, that counts the checks of the sender.
    pub(crate) async fn wait_for_reads(&self, direction: usize, count: u64) {
        let enough = self.reads[direction].get() + count;
        until(|| self.reads[direction].get() >= enough).await;
    }

    async fn relay(
        &self,
        direction: usize,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) {
        let mut buffer = vec![0; 16 << 10];
        let mode = &self.modes[direction];
        loop {
            let count = from.read(&mut buffer).await.unwrap_or(0);
            self.path.update(|path| path.or(Some(buffer[10])));
            self.reads[direction].update(|reads| reads + 1);
            let is_ping = |bytes: &[u8]| matches!(bytes, [b'K', b'T', b'K', b'P', _, 11]);
            let has_ping = buffer[..count].windows(6).any(is_ping);
            self.pings[direction].update(|pings| pings + u64::from(has_ping));
            until(|| mode.get() != Mode::Hold).await;
            match mode.get() {
                Mode::Drop if count == 0 => return std::future::pending().await,
                Mode::Drop | Mode::DropData if count > 0 => continue,
                Mode::Delay(span) => sleep(span).await,
                Mode::Pass | Mode::Hold | Mode::Drop | Mode::DropData => {}
            }
            if count == 0 || to.write_all(&buffer[..count]).await.is_err() {
                let _closed = to.close().await;
                return;
            }
        }
    }
}

/// Polls a condition.
pub(crate) async fn until(condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, polling)
        .await
        .expect("the condition comes true");
}
