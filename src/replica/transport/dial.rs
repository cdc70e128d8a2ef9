//! Connects to a peer again and again: quickly at first, then with longer and random pauses.
//!
//! Owns the attempts for one path to one peer. Resolves names at each attempt, because a peer may return at another
//! address. A long round trip needs long timeouts, and a lost packet or a dead address needs an early retry. So
//! further attempts begin while a slow one still runs.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::or;
use kontiki_engine::base::MemberId;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::url::{Url, UrlFault};
use kontiki_host::clock::Clock;
use kontiki_runtime::io::dns::resolve;
use kontiki_runtime::io::executor::{Elapsed, Queue, sleep, spawn_local, timeout};
use kontiki_runtime::io::net::TcpStream;

use super::Shared;
use super::greet::{GreetError, Greeted, complain_of_link, greet};
use super::hello::{Path, Refusal};
use super::link::LinkError;
use super::peer_socket::{self, PeerSocket};

/// TCP segment size of the prompt path. Such segments pass a link that drops large packets.
const PEER_PROMPT_SEGMENT_BYTES: u32 = 536;
/// A connection that held for less counts as a failed attempt.
const PEER_SETTLED: Duration = Duration::from_secs(1);

/// Error of an attempt to connect.
#[derive(Debug, thiserror::Error)]
enum DialError {
    /// The URL is not `http://host:port`.
    #[error(transparent)]
    Url(#[from] UrlFault),
    /// The name has no address now.
    #[error("cannot resolve the name: {0}")]
    Resolve(io::Error),
    /// The kernel of the peer does not answer in time.
    #[error("no connection within {:?}", .0.0)]
    Late(#[from] Elapsed),
    /// The connection or the greeting failed.
    #[error(transparent)]
    Greet(#[from] GreetError),
}

/// Pauses between attempts. Each is about twice the last, and random, so that members do not retry together.
#[derive(Debug)]
struct Backoff {
    next: Duration,
    min: Duration,
    max: Duration,
}

impl Backoff {
    fn new(min: Duration, max: Duration) -> Backoff {
        Backoff {
            next: min,
            min,
            max,
        }
    }

    /// Returns a pause between half of the present bound and all of it.
    fn pause(&mut self, random: &mut Prng) -> Duration {
        let longest = u64::try_from(self.next.as_nanos()).unwrap_or(u64::MAX);
        self.next = (2 * self.next).min(self.max);
        let half = longest / 2;
        Duration::from_nanos(half + random.below(longest - half + 1))
    }

    fn reset(&mut self) {
        self.next = self.min;
    }
}

/// Keeps a connection to `peer` for `path`, until it is dropped.
///
/// A connection outlasts a change of the peer's URLs: the peer listens at the new ones only after its restart.
pub(super) async fn dial(shared: Rc<Shared>, peer: MemberId, path: Path) {
    let dialer = Dialer { shared, peer, path };
    let config = &dialer.shared.config;
    let mut backoff = Backoff::new(config.reconnect_min, config.reconnect_max);
    let clock = Clock::new();
    // Oldest first. Their timeouts bound their number.
    let mut handshakes = Vec::new();
    let mut turn = 0;
    let mut last_rank: u16 = 0;
    loop {
        let is_greeting = !handshakes.is_empty();
        let connecting = async {
            let since = clock.now();
            dialer.wanted().await;
            if clock.now().since(since) >= PEER_SETTLED {
                backoff.reset();
            }
            let pause = match is_greeting {
                true => config.handshake_slow,
                false => backoff.pause(&mut dialer.shared.random.borrow_mut()),
            };
            sleep(pause).await;
            dialer.wanted().await;
            Step::Connected(dialer.connect(&mut turn).await)
        };
        match or(next_ended(&mut handshakes), connecting).await {
            Step::Connected(Some((url, stream))) => {
                let rank = dialer.shared.table.borrow().next_rank(peer, path);
                // Hellos may arrive in any order. Rising ranks tell the peer which one is the newest.
                last_rank = match handshakes.is_empty() {
                    true => rank,
                    false => rank.max(last_rank.saturating_add(1)),
                };
                let handshake = dialer.handshake(url, stream, last_rank, rank > 0);
                handshakes.push(Box::pin(handshake));
            }
            Step::Greeted(Some(greeted)) => {
                let serving = serve(Rc::clone(&dialer.shared), greeted);
                // The table closes the connection when it forgets the peer.
                spawn_local(Queue::Connections, serving).detach();
            }
            Step::Connected(None) | Step::Greeted(None) => {}
        }
    }
}

/// End of one step of an attempt. Has no value after an error, which is logged.
enum Step {
    Connected(Option<(Url, TcpStream)>),
    Greeted(Option<Greeted>),
}

/// Removes the next handshake that ends. A success also cancels the older ones, because the peer uses the newest.
async fn next_ended(handshakes: &mut Vec<impl Future<Output = Option<Greeted>> + Unpin>) -> Step {
    poll_fn(|cx| {
        for place in 0..handshakes.len() {
            if let Poll::Ready(greeted) = Pin::new(&mut handshakes[place]).poll(cx) {
                let first = if greeted.is_some() { 0 } else { place };
                handshakes.drain(first..=place);
                return Poll::Ready(Step::Greeted(greeted));
            }
        }
        Poll::Pending
    })
    .await
}

async fn serve(shared: Rc<Shared>, greeted: Greeted) {
    let peer = greeted.link.terms.peer;
    let error = greeted.run(&shared).await;
    if !matches!(error, LinkError::Closed) {
        complain_of_link(&shared, peer, &error);
    }
}

/// One path to one peer.
struct Dialer {
    shared: Rc<Shared>,
    peer: MemberId,
    path: Path,
}

impl Dialer {
    /// Completes when the path needs a connection.
    async fn wanted(&self) {
        poll_fn(|cx| {
            let mut table = self.shared.table.borrow_mut();
            match table.is_wanted(self.peer, self.path, cx.waker()) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
    }

    /// Opens a TCP connection to the URL of this turn. While that takes long, tries all URLs with short timeouts.
    async fn connect(&self, turn: &mut usize) -> Option<(Url, TcpStream)> {
        let config = &self.shared.config;
        let first = *turn;
        *turn += 1;
        let url_of = |turn| self.shared.table.borrow().url_of(self.peer, turn);
        let slow = async {
            let (url, round) = url_of(first)?;
            let opened = self.open(&url, round, config.connect_timeout).await;
            opened.map_err(|error| self.complain(&url, &error)).ok()
        };
        let retry = async |interval: Duration| {
            let mut pause = sleep(interval);
            for turn in first + 1.. {
                pause.await;
                pause = sleep(interval);
                self.wanted().await;
                let (url, round) = url_of(turn)?;
                if let Ok(opened) = self.open(&url, round, interval).await {
                    return Some(opened);
                }
            }
            None
        };
        // The second series reaches a peer whose round trip exceeds the timeout of the first.
        let retries = or(retry(config.reconnect_max), retry(config.handshake_slow));
        or(slow, retries).await
    }

    /// Tries each address of one URL in turn. Each round begins with another one.
    async fn open(
        &self,
        url: &str,
        round: usize,
        time_max: Duration,
    ) -> Result<(Url, TcpStream), DialError> {
        let url = Url::parse(url)?;
        let mut addresses = resolve(url.host(), url.port())
            .await
            .map_err(DialError::Resolve)?;
        let first = round.checked_rem(addresses.len()).unwrap_or(0);
        addresses.rotate_left(first);
        let segment_bytes = (self.path == Path::Prompt).then_some(PEER_PROMPT_SEGMENT_BYTES);
        let mut last = DialError::Resolve(io::ErrorKind::NotFound.into());
        for address in addresses {
            last = match timeout(time_max, peer_socket::open(address, segment_bytes)).await {
                Ok(Ok(stream)) => return Ok((url, stream)),
                Ok(Err(error)) => GreetError::Io(error).into(),
                Err(elapsed) => elapsed.into(),
            };
        }
        Err(last)
    }

    /// Makes the TLS handshake and greets the peer.
    async fn handshake(
        &self,
        url: Url,
        stream: TcpStream,
        rank: u16,
        is_replacement: bool,
    ) -> Option<Greeted> {
        let Dialer { shared, peer, path } = self;
        let config = &shared.config;
        let greeting = async {
            let securing = PeerSocket::dialed(&url, stream, config.tls.as_deref());
            let socket = timeout(config.handshake_timeout, securing).await??;
            greet(shared, socket, *peer, *path, rank).await
        };
        let greeted = greeting.await;
        self.note_foreign(greeted.as_ref().err());
        let greeted = greeted
            .map_err(|error| self.complain(&url.to_string(), &error.into()))
            .ok()?;
        if *path == Path::Ordered && !is_replacement {
            tracing::info!(%peer, %url, "connected to peer");
        } else {
            tracing::debug!(%peer, %path, %url, "connected to peer");
        }
        Some(greeted)
    }

    /// Logs etcd's error once peers of another cluster leave no quorum. Start scripts then delete this member's data, so
    /// a foreign minority must not cause it.
    fn note_foreign(&self, error: Option<&GreetError>) {
        let is_foreign = match error {
            Some(GreetError::Refused(why) | GreetError::RefusedByPeer(why)) => {
                // Peers with another history may have lost their disks, and this member may have the only copy.
                matches!(why, Refusal::OtherCluster)
            }
            Some(_) => return,
            None => false,
        };
        let mut table = self.shared.table.borrow_mut();
        if table.note_foreign(self.peer, is_foreign) {
            tracing::warn!(
                error = "cluster ID mismatch",
                "no quorum is possible, because most peers are in another cluster; to join it, add this member \
                 there and start it with an empty data directory"
            );
        }
    }

    fn complain(&self, url: &str, error: &DialError) {
        let peer = self.peer;
        let complaints = &mut self.shared.table.borrow_mut().complaints;
        // The other paths would log the same.
        if complaints.is_new(Some(peer), format!("{url}: {error}")) {
            tracing::warn!(%peer, %url, reason = %error, "cannot connect to peer, retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: pauses double up to their bound, each with its own chance, and begin anew.
    #[test]
    fn pauses() {
        let ms = Duration::from_millis;
        let mut random = Prng::from_seed(1);
        let mut backoff = Backoff::new(ms(2), ms(250));
        let mut bound = ms(2);
        for _ in 0..20 {
            let pause = backoff.pause(&mut random);
            assert!(pause >= bound / 2 && pause <= bound, "{pause:?} {bound:?}");
            bound = (2 * bound).min(ms(250));
        }
        backoff.reset();
        assert!(backoff.pause(&mut random) <= ms(2));
        assert_ne!(backoff.pause(&mut random), backoff.pause(&mut random));
    }
}
