//! Lookup of a member's addresses, with a deadline.

use std::io;
use std::net::{IpAddr, SocketAddr};

use crossbeam::channel::bounded;
use kontiki_engine::base::Instant;
use kontiki_engine::base::url::{Url, socket_file};

use super::{ClientError, time_left};
use crate::io::background::spawn_background;
use crate::io::hosts;

/// Returns the addresses of a URL. A Unix socket has none.
pub(super) fn look_up(url: &Url, due: Instant) -> Result<Vec<SocketAddr>, ClientError> {
    if socket_file(url.as_str()).is_some() {
        return Ok(Vec::new());
    }
    let (host, port) = (url.host().to_owned(), url.port());
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let wait_max = time_left(due)?;
    // The C library takes no deadline. After a timeout, the thread exits when the resolver returns.
    let (sender, receiver) = bounded(1);
    spawn_background("resolver", move || {
        let _sent = sender.send(hosts::look_up(&host, port));
    })?;
    let late = |_| {
        let text = format!(
            "the lookup of {} timed out: check the name servers",
            url.host()
        );
        io::Error::other(text)
    };
    Ok(receiver.recv_timeout(wait_max).map_err(late)??)
}
