//! Receives and sends on many sockets with one `io_uring_enter`.
//!
//! No transfer waits for its socket, so the kernel completes each one within that call. Buffers are lent only while
//! [`TransferRing::run`] runs. The ring is not the one in which the core waits, so events cannot fill its queues.

use std::io;
use std::os::fd::RawFd;

use io_uring::types::Fd;
use io_uring::{IoUring, opcode, squeue};
use rustix::io::Errno;
use smallvec::SmallVec;

use super::ring::retried_later;
use crate::io::fatal::fatal;
use crate::limits::BATCH_SOCKETS_MAX;

/// One `recv` or `send`.
pub(super) enum Transfer<'a> {
    Receive(RawFd, &'a mut [u8]),
    Send(RawFd, &'a [u8]),
}

pub(super) struct TransferRing {
    ring: IoUring,
    /// Outcomes of the last run, in the order of its transfers.
    outcomes: Vec<Result<usize, Errno>>,
}

impl TransferRing {
    /// Returns a ring that takes `count` transfers in one call.
    pub(super) fn new(count: usize) -> io::Result<TransferRing> {
        Ok(TransferRing {
            ring: IoUring::builder()
                .setup_single_issuer()
                .build(count as u32)?,
            outcomes: Vec::new(),
        })
    }

    /// Performs all transfers, and returns the byte count or the error of each.
    pub(super) fn run<'a>(
        &mut self,
        transfers: impl Iterator<Item = Transfer<'a>>,
    ) -> &[Result<usize, Errno>] {
        let entries: SmallVec<_, BATCH_SOCKETS_MAX> = transfers.map(Transfer::into_entry).collect();
        // SAFETY: each entry names a buffer that is borrowed for `'a`.
        unsafe { self.run_entries(entries) }
    }

    /// Returns only after it has reaped the completion of every entry.
    ///
    /// # Safety
    /// The memory that the entries name must be valid, and not in use, during this call.
    unsafe fn run_entries(
        &mut self,
        entries: SmallVec<squeue::Entry, BATCH_SOCKETS_MAX>,
    ) -> &[Result<usize, Errno>] {
        self.outcomes.resize(entries.len(), Ok(0));
        let mut in_flight = 0;
        for (place, entry) in (0..).zip(entries) {
            let entry = entry.user_data(place);
            // SAFETY: the caller's promise.
            while unsafe { self.ring.submission().push(&entry) }.is_err() {
                in_flight -= self.complete(in_flight);
            }
            in_flight += 1;
        }
        while in_flight > 0 {
            in_flight -= self.complete(in_flight);
        }
        &self.outcomes
    }

    /// Submits, and returns the number of completions. It is below `in_flight` if the kernel has left entries in the queue.
    fn complete(&mut self, in_flight: usize) -> usize {
        if let Err(error) = retried_later(self.ring.submit_and_wait(in_flight)) {
            fatal(format_args!("cannot submit to io_uring: {error}"));
        }
        let mut count = 0;
        for completion in self.ring.completion() {
            let result = completion.result();
            self.outcomes[completion.user_data() as usize] =
                usize::try_from(result).map_err(|_| Errno::from_raw_os_error(-result));
            count += 1;
        }
        count
    }
}

impl Transfer<'_> {
    fn into_entry(self) -> squeue::Entry {
        let size = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        match self {
            Transfer::Receive(socket, buffer) => {
                let size = size(buffer);
                opcode::Recv::new(Fd(socket), buffer.as_mut_ptr(), size)
                    .flags(libc::MSG_DONTWAIT)
                    .build()
            }
            Transfer::Send(socket, bytes) => {
                opcode::Send::new(Fd(socket), bytes.as_ptr(), size(bytes))
                    .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
                    .build()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::io::backend::Backend;

    /// Goal: each entry gets its own outcome if a run exceeds both queues, and if submissions are short. The kernel ends
    /// a submission at an entry that it cannot parse.
    #[test]
    fn completes_long_runs_and_short_submissions() {
        if !Backend::available().contains(&Backend::IoUring) {
            return;
        }
        let mut ring = TransferRing::new(4).expect("a ring");
        let pairs: Vec<_> = (0..30).map(|_| UnixStream::pair().unwrap()).collect();
        let is_invalid = |place: usize| place % 7 == 1;
        let bytes = [7; 31];
        let entries = pairs.iter().enumerate().map(|(place, (near, _))| {
            if is_invalid(place) {
                let send = opcode::Send::new(Fd(near.as_raw_fd()), bytes.as_ptr(), 1);
                return send.build().personality(u16::MAX);
            }
            Transfer::Send(near.as_raw_fd(), &bytes[..=place]).into_entry()
        });
        // SAFETY: `bytes` outlives the call.
        let outcomes = unsafe { ring.run_entries(entries.collect()) }.to_vec();
        assert_eq!(outcomes.len(), pairs.len());
        for (place, (near, mut far)) in pairs.into_iter().enumerate() {
            drop(near);
            let count = far.read_to_end(&mut Vec::new()).unwrap();
            let expected = match is_invalid(place) {
                true => (Err(Errno::INVAL), 0),
                false => (Ok(place + 1), place + 1),
            };
            assert_eq!((outcomes[place], count), expected);
        }
    }
}
