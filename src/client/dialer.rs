//! New connections of a client: to one endpoint, or to the first of several that responds.

use std::io;
use std::sync::mpsc::channel;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::url::Url;

use crate::{Channel, ChannelSettings, ClientError, NEVER, TICK, addresses, identity, now};
use kontiki_host::dial::ATTEMPT_DELAY;

#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) settings: ChannelSettings,
    /// Cluster that the connection must reach.
    pub(crate) cluster: Option<u64>,
    pub(crate) is_local: bool,
    /// Limit of an attempt. It excludes the lookup, which a retry would not speed up.
    pub(crate) attempt_time: Duration,
}

impl Dialer {
    pub(crate) fn connect(&self, url: &Url, due: Instant) -> Result<Channel, ClientError> {
        addresses::connect(url, due, |addresses| {
            let due = due.min(now() + self.attempt_time);
            let mut channel = Channel::connect(url, addresses, &self.settings, due)?;
            if let Some(expected) = self.cluster {
                let found = identity::read(&mut channel, self.is_local, due)?;
                identity::check(found, expected).map_err(io::Error::from)?;
            }
            let address = channel.address();
            Ok((channel, address))
        })
    }

    /// Returns the connection that succeeds first, with the index of its URL. Tries the URLs in their order, each in
    /// parallel with the silent ones before it, and again after each failure.
    ///
    /// With `patience`, each silent attempt moves the deadline to that long after its end.
    pub(crate) fn connect_any(
        &self,
        urls: &[&Url],
        mut due: Instant,
        patience: Option<Duration>,
        mut report: impl FnMut(usize, ClientError),
    ) -> Result<(usize, Channel), ClientError> {
        let (sender, outcomes) = channel();
        // A short deadline must leave time for each URL.
        let delay = ATTEMPT_DELAY.min(due.since(now()) / urls.len() as u32);
        // Time of each URL's next attempt; `None` during an attempt.
        let mut starts = Vec::from_iter((0..urls.len() as u32).map(|at| Some(now() + at * delay)));
        let mut tried_count = 0;
        loop {
            let begun = now();
            for (index, start) in starts.iter_mut().enumerate() {
                if start
                    .take_if(|start| *start <= begun && begun < due)
                    .is_some()
                {
                    tried_count = tried_count.max(index + 1);
                    let (dialer, url, sender) = (self.clone(), urls[index].clone(), sender.clone());
                    let due = patience.map_or(due, |_| NEVER);
                    std::thread::Builder::new().spawn(move || {
                        // If another attempt has won, this closes the connection.
                        let _sent = sender.send((index, dialer.connect(&url, due)));
                    })?;
                }
            }
            let next = match begun < due {
                true => starts
                    .iter()
                    .flatten()
                    .fold(due, |next, start| next.min(*start)),
                // Each attempt ends by itself.
                false if starts.contains(&None) => NEVER,
                false => return Err(ClientError::Late),
            };
            match outcomes.recv_timeout(next.since(begun)) {
                Ok((index, Ok(channel))) => return Ok((index, channel)),
                Ok((index, Err(error))) => {
                    let is_silent = matches!(&error, ClientError::Late)
                        || matches!(&error, ClientError::Io(error) if error.kind() == io::ErrorKind::TimedOut);
                    report(index, error);
                    if let Some(patience) = patience.filter(|_| is_silent) {
                        due = now() + patience;
                    }
                    starts[index] = Some(now() + TICK);
                    // The next URL need not wait for its turn.
                    if let Some(next) = starts.get_mut(tried_count) {
                        *next = Some(now());
                    }
                }
                Err(_) => {}
            }
        }
    }
}
