//! Blocking call on a connection of its own, for requests before and after a run.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::ClientConfig;
use thiserror::Error;

use super::{
    CallOptions, Connection, End, Endpoint, EndpointError, Event, Method, READ_BYTES, Received,
    Sent, Socket,
};

#[derive(Debug, Error)]
pub enum CallError {
    #[error("{0}")]
    Name(#[from] EndpointError),
    #[error("{0}: {1}")]
    Connection(Endpoint, String),
    #[error("{endpoint}: gRPC code {code}: {message}")]
    Refused {
        endpoint: Endpoint,
        code: u32,
        message: String,
    },
}

/// Calls `method` with one message, and returns the one message of the response. Blocks for the lookup of the name,
/// and then at most for `time_max`.
pub fn call(
    endpoint: &Endpoint,
    tls: Option<&Arc<ClientConfig>>,
    auth_token: Option<String>,
    method: Method,
    message: &[u8],
    time_max: Duration,
) -> Result<Vec<u8>, CallError> {
    let addresses = endpoint.addresses()?;
    let deadline = Instant::now() + time_max;
    let failed = |why: String| CallError::Connection(endpoint.clone(), why);
    let io_failed = |error: io::Error| failed(error.to_string());
    let stream = kontiki_client::dial::connect(&addresses, time_max).map_err(io_failed)?;
    let mut socket = Socket::over(stream.into(), endpoint, tls).map_err(io_failed)?;
    let mut connection = Connection::new(&CallOptions {
        scheme: endpoint.scheme(),
        authority: endpoint.authority(),
        timeout: None,
        auth_token,
    });
    let mut started = false;
    let mut answer = None;
    let mut ended = None;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        if connection.is_ready() && !started {
            connection.start(method, message, true, 0);
            started = true;
        }
        let mut flags = PollFlags::IN;
        if socket.send(connection.out()).map_err(io_failed)? == Sent::Part {
            flags |= PollFlags::OUT;
        }
        wait(&socket, flags, deadline).map_err(io_failed)?;
        let mut sink = |event: Event<'_>| match event {
            Event::Message(_, message) => answer = Some(message.to_vec()),
            Event::Ended(_, end) => ended = Some(end),
        };
        match socket.read(&mut buffer).map_err(io_failed)? {
            Received::Nothing => {}
            Received::Bytes(count) => {
                let received = connection.receive(&buffer[..count], &mut sink);
                // Ignore errors after the response, such as a GOAWAY.
                if let (Err(fault), None) = (received, &ended) {
                    return Err(failed(fault.0));
                }
            }
            Received::End => return Err(failed("the server closed the connection".into())),
        }
        return match ended.take() {
            None => continue,
            Some(End::Ok) => answer.ok_or_else(|| failed("an answer without a message".into())),
            Some(End::Status(code, message)) => Err(CallError::Refused {
                endpoint: endpoint.clone(),
                code,
                message,
            }),
            Some(End::NoStatus(_, why) | End::NotTaken(why) | End::Broken(why)) => Err(failed(why)),
        };
    }
}

fn wait(socket: &Socket, flags: PollFlags, deadline: Instant) -> io::Result<()> {
    let left = deadline.saturating_duration_since(Instant::now());
    let timeout = Timespec::try_from(left).map_err(io::Error::other)?;
    match poll(&mut [PollFd::new(socket, flags)], Some(&timeout)) {
        Ok(0) => Err(io::Error::new(io::ErrorKind::TimedOut, "timed out")),
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
