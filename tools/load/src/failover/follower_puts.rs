//! Response times of puts through the surviving members, right after the leader was killed.
//!
//! A client of a follower cannot know that the leader has failed. Its put waits until another member leads, or until
//! the server gives up. The connections are open before the fault, so that only the servers are measured. Every put is
//! also a record of the stream, and is checked with the others. Runs on a thread of its own.

use std::io;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kontiki_harness::client::block_on;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::stream::{Failed, Link, Shared, Stream};
use crate::run::whole_ns;

/// Moments of the puts, in milliseconds after the fault.
pub const MOMENTS_MS: [u64; 4] = [0, 5, 20, 100];
/// Time limit of one put: longer than etcd's own, which is 5 s and two election timeouts.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);

/// Put through a surviving member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FollowerPut {
    /// Planned start, in milliseconds after the fault.
    pub after_ms: u64,
    /// Member, counted from zero.
    pub member: usize,
    /// Response time; `None` without a response in time.
    pub answer_ns: Option<u64>,
    /// Whether the response was an acknowledgement. After an error the put may have taken effect.
    pub acknowledged: bool,
}

/// Thread that waits for the fault and sends the puts.
#[derive(Debug)]
pub(super) struct FollowerPuts {
    fault: oneshot::Sender<Instant>,
    thread: JoinHandle<Vec<FollowerPut>>,
}

impl FollowerPuts {
    /// Starts the thread, and waits until it has connected to `members`.
    pub(super) fn prepare(stream: &Stream, members: Vec<usize>) -> io::Result<FollowerPuts> {
        let (fault, told) = oneshot::channel();
        let (ready, connected) = mpsc::sync_channel(1);
        let shared = stream.shared();
        let thread = std::thread::Builder::new()
            .name("follower-puts".to_owned())
            .spawn(move || block_on(run(shared, members, &ready, told)))?;
        connected
            .recv()
            .map_err(|_| io::Error::other("the thread of the follower puts has ended"))?;
        Ok(FollowerPuts { fault, thread })
    }

    /// Starts the puts after the fault at `at`. The thread ends when each has a response or has timed out.
    pub(super) fn begin(self, at: Instant) -> JoinHandle<Vec<FollowerPut>> {
        // Ignore errors: a panic shows when the thread is joined.
        let _ = self.fault.send(at);
        self.thread
    }
}

async fn run(
    shared: Arc<Shared>,
    members: Vec<usize>,
    ready: &mpsc::SyncSender<()>,
    fault: oneshot::Receiver<Instant>,
) -> Vec<FollowerPut> {
    let links = members.iter().map(|member| Rc::new(shared.link(*member)));
    let links: Vec<Rc<Link>> = links.collect();
    for link in &links {
        // Ignore errors: the puts of an unreachable member stay without a response.
        let _ = link.client().await;
    }
    let _ = ready.send(());
    let Ok(at) = fault.await else {
        return Vec::new();
    };
    let mut puts = JoinSet::new();
    for after_ms in MOMENTS_MS {
        let moment = at + Duration::from_millis(after_ms);
        tokio::time::sleep_until(moment.into()).await;
        for (member, link) in members.iter().zip(&links) {
            puts.spawn_local(put(Arc::clone(&shared), Rc::clone(link), *member, after_ms));
        }
    }
    let mut puts = puts.join_all().await;
    puts.sort_unstable();
    puts
}

async fn put(shared: Arc<Shared>, link: Rc<Link>, member: usize, after_ms: u64) -> FollowerPut {
    let sent = Instant::now();
    let ended = shared.put(&link, ANSWER_TIME_MAX).await;
    FollowerPut {
        after_ms,
        member,
        answer_ns: (ended != Err(Failed::Unanswered)).then(|| whole_ns(sent.elapsed())),
        acknowledged: ended.is_ok(),
    }
}
