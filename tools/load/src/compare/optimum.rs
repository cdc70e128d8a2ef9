//! Measurement of disk and network without a server: fdatasync of a small write beside the members' data, and a round
//! trip over loopback.
//!
//! Both are measured under the best conditions: the file has its length and blocks beforehand, so that a sync writes
//! only data, and the members are idle. The server of the round trip is a thread on the leader's CPU.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use kontiki_harness::server::free_listener;

use crate::measure::cpu::bind_to_cpu;
use crate::result::{Latency, Optimum};

/// Size of the file, which is overwritten again and again.
const FILE_BYTES: usize = 1 << 20;
/// Size of a put beside its key and value, in a log or on the wire.
const OVERHEAD_BYTES: usize = 64;
const ANSWER_BYTES: usize = 64;
/// Duration of each measurement.
const MEASURE_TIME: Duration = Duration::from_millis(500);
/// Number of round trips and syncs before the measurement.
const UNCOUNTED: usize = 20;
/// Time limit of a response.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Results of all measurements.
#[derive(Default)]
pub(super) struct Samples {
    round_trips: Vec<Latency>,
    syncs: Vec<Latency>,
}

impl Samples {
    /// Measures both for puts of `bytes`, with the data in `directory` and the leader on `cpu`.
    pub(super) fn take(
        &mut self,
        directory: &Path,
        bytes: usize,
        cpu: Option<usize>,
    ) -> io::Result<()> {
        let bytes = bytes + OVERHEAD_BYTES;
        self.syncs.push(syncs(directory, bytes)?);
        self.round_trips.push(round_trips(bytes, cpu)?);
        Ok(())
    }

    /// Returns the optimum of a cluster; `None` without a measurement. The fastest measurement counts, because other
    /// processes may have used the disk during a slower one.
    pub(super) fn optimum(&self, members: usize) -> Option<Optimum> {
        let fastest = |times: &[Latency]| {
            let fastest = times.iter().min_by_key(|time| time.quantile_ns(0.5))?;
            Some(fastest.pack())
        };
        Some(Optimum {
            round_trip: fastest(&self.round_trips)?,
            sync: fastest(&self.syncs)?,
            replicated: members > 1,
        })
    }
}

fn syncs(directory: &Path, bytes: usize) -> io::Result<Latency> {
    // btrfs and ZFS do not sync a file without a name.
    let named = tempfile::NamedTempFile::new_in(directory)?;
    let mut file = named.as_file();
    let bytes = bytes.min(FILE_BYTES);
    file.write_all(&vec![0; FILE_BYTES])?;
    file.sync_all()?;
    let content = vec![0xa5; bytes];
    let mut offset = 0;
    measure(|| {
        file.write_all_at(&content, offset)?;
        file.sync_data()?;
        offset += bytes as u64;
        if offset + bytes as u64 > FILE_BYTES as u64 {
            offset = 0;
        }
        Ok(())
    })
}

fn round_trips(bytes: usize, cpu: Option<usize>) -> io::Result<Latency> {
    let listener = free_listener()?;
    let address = listener.local_addr()?;
    std::thread::scope(|scope| {
        let server = scope.spawn(move || serve(&listener, bytes, cpu));
        let asked = ask(address, bytes);
        // The server ends after the connection is closed.
        let served = server.join().expect("serving does not panic");
        served.and(asked)
    })
}

fn ask(address: SocketAddr, bytes: usize) -> io::Result<Latency> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;
    let request = vec![0; bytes];
    let mut answer = [0; ANSWER_BYTES];
    measure(|| {
        stream.write_all(&request)?;
        stream.read_exact(&mut answer)
    })
}

/// Responds on one connection until it is closed.
fn serve(listener: &TcpListener, bytes: usize, cpu: Option<usize>) -> io::Result<()> {
    if let Some(cpu) = cpu {
        bind_to_cpu(cpu)?;
    }
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;
    let mut request = vec![0; bytes];
    loop {
        match stream.read_exact(&mut request) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        }
        stream.write_all(&[0; ANSWER_BYTES])?;
    }
}

/// Measures calls of `one`.
fn measure(mut one: impl FnMut() -> io::Result<()>) -> io::Result<Latency> {
    for _ in 0..UNCOUNTED {
        one()?;
    }
    let mut times = Latency::new();
    let start = Instant::now();
    while start.elapsed() < MEASURE_TIME {
        let begin = Instant::now();
        one()?;
        times.record_ns(begin.elapsed().as_nanos() as u64);
    }
    Ok(times)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: both are measured, a commit of several members takes longer than one of one, no file stays, and a time in
    /// which others use the disk does not count beside a better one.
    #[test]
    fn takes_samples() {
        let directory = tempfile::tempdir_in(".").expect("the build is on a disk");
        let mut samples = Samples::default();
        assert!(samples.optimum(1).is_none());
        samples.take(directory.path(), 280, None).expect("measured");
        let one = samples.optimum(1).expect("measured");
        assert!(one.sync.summary().count > 0 && one.round_trip.summary().count > 0);
        let three = samples.optimum(3).expect("measured");
        assert!(one.commit_ns() > 0 && one.commit_ns() < three.commit_ns());
        for us in [u64::MAX / 1_000, 1] {
            let mut times = Latency::new();
            times.record_ns(us * 1_000);
            samples.syncs.push(times);
        }
        let quietest = samples.optimum(1).expect("measured");
        assert!(quietest.sync.summary().p50_ns < 1_100, "{quietest:?}");
        let left = std::fs::read_dir(directory.path()).expect("it is there");
        assert_eq!(left.count(), 0);
    }
}
