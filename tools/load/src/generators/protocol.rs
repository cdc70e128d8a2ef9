//! Messages between a controller and its generators: lines of JSON on the standard input and output of ssh.
//!
//! No message has a time of day, so the clocks of the hosts may differ. Each side takes a long silence for the end of the
//! other.

use std::fs::File;
use std::io::{self, BufRead, Read as _, Write};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::time::Duration;

use kontiki_host::tls::ClientFiles;
use kontiki_host::tls::access::Login;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::flags::Failure;
use crate::result::{RESULT_FILE_BYTES_MAX, RunResult};
use crate::run::RunSpec;
use crate::wire::{Access, Endpoint};

/// First line of a generator. Both sides must have the same version.
pub(super) const GREETING: &str = concat!("kontiki-load generator ", env!("CARGO_PKG_VERSION"));
/// Interval of the signs of life.
pub(super) const BEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a message after which the other side counts as lost.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Message of the controller.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    Beat,
    /// Asks for [`Notice::Links`].
    Links(Vec<SocketAddr>),
    /// Asks for [`Notice::Ready`]. [`Notice::Done`] follows in any case.
    Prepare(Box<Job>),
    Start,
    /// Ends the job early.
    Stop,
}

/// Message of a generator.
#[derive(Serialize, Deserialize)]
pub(super) enum Notice {
    Beat,
    Links(RoundTrips),
    /// The connections are up, and the keys are filled.
    Ready,
    Started,
    Done(Result<Box<RunResult>, String>),
}

/// Round trip to each of some addresses, or the reason why there is none.
pub(crate) type RoundTrips = Vec<Result<RoundTrip, String>>;

/// Median time until the other host's kernel has responded to a connection.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RoundTrip {
    pub(crate) median_ns: u64,
    /// Whether a program listens at the address.
    pub(crate) is_open: bool,
}

/// A generator's share of a run, with the secrets for it.
#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    spec: RunSpec,
    endpoints: Vec<String>,
    login: Option<(String, String)>,
    tls: Option<Pem>,
}

/// Contents of [`ClientFiles`].
#[derive(Serialize, Deserialize)]
struct Pem {
    ca: Option<Vec<u8>>,
    own: Option<(Vec<u8>, Vec<u8>)>,
    trusts_all: bool,
}

impl Job {
    pub(super) fn new(spec: RunSpec) -> io::Result<Job> {
        let read = |files: &ClientFiles| {
            let own = |(cert, key): &(PathBuf, PathBuf)| {
                io::Result::Ok((std::fs::read(cert)?, std::fs::read(key)?))
            };
            io::Result::Ok(Pem {
                ca: files.ca_file.as_ref().map(std::fs::read).transpose()?,
                own: files.own.as_ref().map(own).transpose()?,
                trusts_all: files.trusts_all,
            })
        };
        Ok(Job {
            endpoints: spec.endpoints.iter().map(Endpoint::to_string).collect(),
            login: (spec.access.login.clone()).map(|login| (login.user, login.password)),
            tls: spec.access.files.as_deref().map(read).transpose()?,
            spec,
        })
    }

    /// Returns the plan. No secret reaches a disk: the loader of certificates reads files in memory.
    pub(super) fn into_spec(mut self) -> Result<RunSpec, Failure> {
        let mut open = Vec::new();
        let mut in_memory = |bytes: Vec<u8>| {
            let file = open.push_mut(File::from(memfd_create("pem", MemfdFlags::CLOEXEC)?));
            file.write_all(&bytes)?;
            io::Result::Ok(PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd())))
        };
        let files = self.tls.map(|pem| {
            let ca_file = pem.ca.map(&mut in_memory).transpose()?;
            let own = |(cert, key)| io::Result::Ok((in_memory(cert)?, in_memory(key)?));
            io::Result::Ok(ClientFiles {
                ca_file,
                crl_file: None,
                own: pem.own.map(own).transpose()?,
                trusts_all: pem.trusts_all,
            })
        });
        let login = self.login.map(|(user, password)| Login { user, password });
        self.spec.access = Access::load(files.transpose()?, login)?;
        for text in &self.endpoints {
            let endpoint = crate::connect::parse(text, false)?;
            self.spec.endpoints.push(endpoint);
        }
        Ok(self.spec)
    }
}

pub(super) fn send(to: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line)?;
    to.flush()
}

/// Returns the next message. The end of the input is an error.
pub(super) fn receive<T: DeserializeOwned>(from: &mut impl BufRead) -> serde_json::Result<T> {
    let mut line = Vec::new();
    let read = from
        .take(RESULT_FILE_BYTES_MAX)
        .read_until(b'\n', &mut line);
    read.map_err(serde_json::Error::io)?;
    serde_json::from_slice(&line)
}
