//! Mail between cores: a bounded queue of batches with a doorbell.
//!
//! Owns one queue per receiver. Senders are other cores or plain threads, and never wait: a full mailbox returns the
//! batch, which is the back-pressure. A sender rings the doorbell only while the receiver sleeps, so many batches of
//! one turn wake it once. Mail costs what it takes to wake a parked core, about 30 us on a virtual machine.
//!
//! ```text
//! sender:    push, fence, asleep? -> ring once        receiver:  pop; empty? -> register waker,
//!                                                                set asleep, fence, pop again; pend
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::task::{Context, Poll};
use std::time::Duration;

use atomic_waker::AtomicWaker;
use crossbeam::queue::ArrayQueue;
use crossbeam::utils::CachePadded;

/// Pause between two attempts of a thread to send to a full mailbox.
const SEND_RETRY: Duration = Duration::from_millis(1);

struct Shared<T> {
    queue: ArrayQueue<T>,
    /// Set by the receiver before it pends, taken by the sender that rings.
    asleep: CachePadded<AtomicBool>,
    bell: AtomicWaker,
    /// Number of senders. At zero the receiver reads the end of the mail.
    senders: AtomicUsize,
    /// Set when the receiver is dropped. Batches then return to their senders.
    closed: AtomicBool,
}

/// Makes a mailbox of at most `batches_max` batches.
#[must_use]
pub fn mailbox<T>(batches_max: usize) -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared {
        queue: ArrayQueue::new(batches_max),
        asleep: CachePadded::new(AtomicBool::new(false)),
        bell: AtomicWaker::new(),
        senders: AtomicUsize::new(1),
        closed: AtomicBool::new(false),
    });
    let sender = Sender {
        shared: Arc::clone(&shared),
    };
    (sender, Receiver { shared })
}

/// Error of a send, with the batch.
#[derive(Debug, PartialEq, Eq)]
pub enum SendError<T> {
    /// The receiver is behind: slow down or refuse.
    Full(T),
    /// The receiver is gone.
    Closed(T),
}

impl<T> SendError<T> {
    /// Returns the batch that was not sent.
    pub fn into_batch(self) -> T {
        match self {
            SendError::Full(batch) | SendError::Closed(batch) => batch,
        }
    }
}

/// The sending side, for any thread; clones send to the same receiver.
pub struct Sender<T> {
    shared: Arc<Shared<T>>,
}

impl<T> Sender<T> {
    /// Puts one batch into the queue and rings if the receiver sleeps.
    ///
    /// # Errors
    /// The batch itself, when the queue is full or the receiver is gone.
    pub fn send(&self, batch: T) -> Result<(), SendError<T>> {
        self.post(batch)?;
        self.ring();
        Ok(())
    }

    /// Puts one batch into the queue without ringing, for senders that ring once at the end of their turn. Without a
    /// later [`Sender::ring`] the batch may stay unread.
    ///
    /// # Errors
    /// The batch itself, when the queue is full or the receiver is gone.
    pub fn post(&self, batch: T) -> Result<(), SendError<T>> {
        if self.is_closed() {
            return Err(SendError::Closed(batch));
        }
        self.shared.queue.push(batch).map_err(SendError::Full)
    }

    /// Returns whether the receiver is gone.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.shared.closed.load(Ordering::Acquire)
    }

    /// Sends, and waits while the mailbox is full. For plain threads only, because a core must not wait. Returns false
    /// if the receiver is gone.
    pub fn send_waiting(&self, mut batch: T) -> bool {
        loop {
            match self.send(batch) {
                Ok(()) => return true,
                Err(SendError::Closed(_)) => return false,
                Err(SendError::Full(back)) => batch = back,
            }
            kontiki_host::clock::pause(SEND_RETRY);
        }
    }

    /// Wakes the receiver if it sleeps.
    pub fn ring(&self) {
        // Either this sees `asleep`, or the receiver's second look sees the batch.
        fence(Ordering::SeqCst);
        if self.shared.asleep.load(Ordering::Relaxed)
            && self.shared.asleep.swap(false, Ordering::AcqRel)
        {
            self.shared.bell.wake();
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        self.shared.senders.fetch_add(1, Ordering::Relaxed);
        Sender {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.shared.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.ring();
        }
    }
}

/// The receiving side: one task of one core.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
}

impl<T> Receiver<T> {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shared.queue.is_empty()
    }

    /// Returns the next batch, if there is one.
    pub fn try_receive(&mut self) -> Option<T> {
        self.shared.queue.pop()
    }

    /// Returns the next batch; `None` once every sender is gone and the queue is empty.
    pub fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        if let Some(batch) = self.shared.queue.pop() {
            return Poll::Ready(Some(batch));
        }
        self.shared.bell.register(cx.waker());
        self.shared.asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        // The count first: a sender's last batch is in the queue before the sender is gone.
        let over = self.shared.senders.load(Ordering::Acquire) == 0;
        match self.shared.queue.pop() {
            Some(batch) => {
                self.shared.asleep.store(false, Ordering::Relaxed);
                Poll::Ready(Some(batch))
            }
            None if over => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    /// Waits for the next batch; `None` once every sender is gone and the queue is empty.
    /// Dropping the future loses nothing.
    pub async fn receive(&mut self) -> Option<T> {
        std::future::poll_fn(|cx| self.poll_receive(cx)).await
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        // Batches may hold connections or tickets, and other tasks may wait until these are dropped.
        while self.shared.queue.pop().is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::task::{Wake, Waker};
    use std::thread::{self, Thread};

    use super::*;

    #[derive(Default)]
    struct CountingWaker(AtomicU32);

    impl Wake for CountingWaker {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    /// Goal: a full or closed mailbox returns the batch, and batches arrive in order.
    #[test]
    fn bounds_and_order() {
        let (sender, mut receiver) = mailbox(2);
        assert_eq!(sender.send(1), Ok(()));
        assert_eq!(sender.send(2), Ok(()));
        assert_eq!(sender.send(3), Err(SendError::Full(3)));
        assert_eq!(receiver.try_receive(), Some(1));
        assert_eq!(sender.send(3), Ok(()));
        assert_eq!(receiver.try_receive(), Some(2));
        assert_eq!(receiver.try_receive(), Some(3));
        assert_eq!(receiver.try_receive(), None);
        drop(receiver);
        assert_eq!(sender.send(4), Err(SendError::Closed(4)));
        assert_eq!(SendError::Closed(4).into_batch(), 4);
    }

    /// Goal: one wake for many batches, none while the receiver is awake, one when the last sender goes.
    #[test]
    fn one_wake_per_sleep() {
        let count = Arc::new(CountingWaker::default());
        let waker = Waker::from(Arc::clone(&count));
        let mut cx = Context::from_waker(&waker);
        let wakes = || count.0.load(Ordering::Relaxed);
        let (sender, mut receiver) = mailbox(8);
        sender.send('a').expect("room");
        assert_eq!(wakes(), 0, "nobody sleeps yet");
        assert_eq!(receiver.poll_receive(&mut cx), Poll::Ready(Some('a')));
        assert_eq!(receiver.poll_receive(&mut cx), Poll::Pending);
        let other = sender.clone();
        for sender in [&sender, &other, &sender] {
            sender.send('b').expect("room");
        }
        assert_eq!(wakes(), 1);
        for _ in 0..3 {
            assert_eq!(receiver.poll_receive(&mut cx), Poll::Ready(Some('b')));
        }
        assert_eq!(receiver.poll_receive(&mut cx), Poll::Pending);
        drop(other);
        assert_eq!(wakes(), 1, "one sender is left");
        drop(sender);
        assert_eq!(wakes(), 2);
        assert_eq!(receiver.poll_receive(&mut cx), Poll::Ready(None));
    }

    /// Waker that posts a batch when it is dropped. That is while the receiver registers its next waker: after its
    /// first look into the queue, and before it is marked as asleep.
    struct PostsLate(Sender<char>);

    #[expect(clippy::manual_noop_waker, reason = "it acts when it is dropped")]
    impl Wake for PostsLate {
        fn wake(self: Arc<Self>) {}
    }

    impl Drop for PostsLate {
        fn drop(&mut self) {
            // Without a ring, like a sender that still sees an awake receiver.
            self.0.post('z').expect("room");
        }
    }

    /// Goal: a batch that arrives while the receiver falls asleep, without a ring, is received.
    #[test]
    fn second_look() {
        let (sender, mut receiver) = mailbox(1);
        let late = Waker::from(Arc::new(PostsLate(sender)));
        assert_eq!(
            receiver.poll_receive(&mut Context::from_waker(&late)),
            Poll::Pending
        );
        drop(late);
        let next = Waker::from(Arc::new(CountingWaker::default()));
        let mut cx = Context::from_waker(&next);
        assert_eq!(receiver.poll_receive(&mut cx), Poll::Ready(Some('z')));
        assert_eq!(receiver.poll_receive(&mut cx), Poll::Ready(None));
    }

    /// Goal: no batch and no wake-up is lost while threads race with a receiver that falls asleep.
    #[test]
    fn threads_stress() {
        const SENDERS: u64 = 3;
        const BATCHES: u64 = 20_000;
        let (sender, mut receiver) = mailbox(16);
        let threads: Vec<_> = (0..SENDERS)
            .map(|source| {
                let sender = sender.clone();
                thread::spawn(move || {
                    for number in 0..BATCHES {
                        let mut batch = (source, number);
                        while let Err(error) = sender.send(batch) {
                            batch = error.into_batch();
                            thread::yield_now();
                        }
                    }
                })
            })
            .collect();
        drop(sender);
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let mut cx = Context::from_waker(&waker);
        let mut next = [0; SENDERS as usize];
        loop {
            match receiver.poll_receive(&mut cx) {
                Poll::Ready(Some((source, number))) => {
                    let source = usize::try_from(source).expect("small");
                    assert_eq!(number, next[source], "order of each sender is kept");
                    next[source] += 1;
                }
                Poll::Ready(None) => break,
                Poll::Pending => thread::park(),
            }
        }
        assert_eq!(next, [BATCHES; SENDERS as usize]);
        for thread in threads {
            thread.join().expect("sent all");
        }
    }
}
