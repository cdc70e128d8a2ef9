//! Lookup of a member's addresses, with a deadline.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use crossbeam::channel::{Receiver, bounded};
use kontiki_engine::base::Instant;
use kontiki_engine::base::url::{Url, socket_file};

use crate::dial::hosts;
use crate::{ClientError, time_left};

/// Returns the addresses of a URL. A Unix socket has none.
pub(crate) fn look_up(url: &Url, due: Instant) -> Result<Vec<SocketAddr>, ClientError> {
    Lookups::default().wait(url, due)
}

/// Lookups that have outlasted a wait. They go on, so that a client can try other endpoints meanwhile.
#[derive(Default)]
pub(crate) struct Lookups(BTreeMap<String, Receiver<io::Result<Vec<SocketAddr>>>>);

impl Lookups {
    pub(crate) fn is_pending(&self, url: &Url) -> bool {
        self.0.contains_key(url.as_str())
    }

    /// Returns whether only other URLs have pending lookups.
    pub(crate) fn is_overtaken_by(&self, url: &Url) -> bool {
        !self.0.is_empty() && !self.is_pending(url)
    }

    /// As [`look_up`], but continues a pending lookup of the URL.
    pub(crate) fn wait(&mut self, url: &Url, due: Instant) -> Result<Vec<SocketAddr>, ClientError> {
        if socket_file(url.as_str()).is_some() {
            return Ok(Vec::new());
        }
        let (host, port) = (url.host().to_owned(), url.port());
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let wait_max = time_left(due)?;
        let receiver = match self.0.remove(url.as_str()) {
            Some(receiver) => receiver,
            None => {
                // The C library takes no deadline. The thread exits when the resolver returns.
                let (sender, receiver) = bounded(1);
                std::thread::Builder::new()
                    .name("resolver".into())
                    .spawn(move || {
                        let _sent = sender.send(hosts::look_up(&host, port));
                    })?;
                receiver
            }
        };
        let found = receiver.recv_timeout(wait_max).unwrap_or_else(|_| {
            self.0.insert(url.as_str().to_owned(), receiver);
            Err(hosts::timed_out(url.host()))
        });
        Ok(found?)
    }
}
