//! `/health` and `/metrics` of a process that is not a member: the TCP gateway, or a continuous backup.
//!
//! Serves one request for each connection.

use std::fmt::Write as _;
use std::io;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::io::executor::{Queue, spawn_local, timeout};
use crate::io::net::{Accepted, Listener, TcpStream};
use crate::origin::{has_dns_name, is_same};

const CONNECTIONS_MAX: usize = 32;
const REQUEST_BYTES_MAX: usize = 16 << 10;
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);

/// Name, help and samples of a metric. A name that ends with `_total` is that of a counter. A sample is the text of its
/// labels, which is not escaped, and its value.
pub type Family = (&'static str, &'static str, Vec<(String, f64)>);

/// Content of the two pages.
pub trait Status: 'static {
    /// Start of the name of each metric.
    const PREFIX: &'static str;

    /// Returns the reason why the process is unhealthy.
    fn fault(&self) -> Option<String>;

    fn metrics(&self) -> Vec<Family>;
}

/// Returns the samples of a metric without labels.
#[must_use]
pub fn single(value: f64) -> Vec<(String, f64)> {
    vec![(String::new(), value)]
}

/// Never returns.
pub async fn serve(listener: Listener, status: impl Deref<Target = impl Status> + 'static) {
    // Each connection holds one more reference.
    let status = Rc::new(status);
    let accept = |accepted: Accepted| {
        if Rc::strong_count(&status) <= CONNECTIONS_MAX {
            let status = Rc::clone(&status);
            let task = async move {
                let is_loopback = accepted.is_on_loopback();
                let responding = respond(accepted.into_stream(), &**status, is_loopback);
                // An error concerns only this client.
                let _ = timeout(REQUEST_TIME_MAX, responding).await;
            };
            spawn_local(Queue::Background, task).detach();
        }
    };
    listener.serve(accept).await;
}

async fn respond(mut stream: TcpStream, status: &impl Status, is_loopback: bool) -> io::Result<()> {
    let (mut request, mut size) = (vec![0; REQUEST_BYTES_MAX], 0);
    while !request[..size].windows(4).any(|end| end == b"\r\n\r\n") {
        match stream.read(&mut request[size..]).await? {
            0 => return Ok(()),
            count => size += count,
        }
    }
    // Probes may add a query, or ask for `/healthz`.
    let (code, body) = match request.split(|byte| *byte == b' ').nth(1) {
        _ if is_from_foreign_page(&request[..size], is_loopback) => (
            "403 Forbidden",
            "this port serves no web pages: send the request without Origin\n".into(),
        ),
        Some(path) if path.starts_with(b"/metrics") => ("200 OK", encode(status)),
        Some(path) if path.starts_with(b"/health") => match status.fault() {
            None => ("200 OK", "ok\n".into()),
            Some(fault) => ("503 Service Unavailable", fault + "\n"),
        },
        _ => (
            "404 Not Found",
            "only /metrics and /health are served\n".into(),
        ),
    };
    let fields = "Content-Type: text/plain; version=0.0.4\r\nConnection: close";
    let mut response = format!(
        "HTTP/1.1 {code}\r\n{fields}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    if !request.starts_with(b"HEAD ") {
        response += &body;
    }
    stream.write_all(response.as_bytes()).await
}

fn is_from_foreign_page(request: &[u8], is_loopback: bool) -> bool {
    let head = String::from_utf8_lossy(request);
    let header = |wanted: &str| {
        let lines = head.lines().take_while(|line| !line.is_empty());
        let mut headers = lines.filter_map(|line| line.split_once(':'));
        headers.find_map(|(name, value)| name.eq_ignore_ascii_case(wanted).then(|| value.trim()))
    };
    let host = header("host").unwrap_or_default();
    header("origin")
        .is_some_and(|origin| !is_same(origin, host) || is_loopback && has_dns_name(host))
}

fn encode<S: Status>(status: &S) -> String {
    let mut page = String::new();
    for (name, help, samples) in status.metrics() {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        let name = [S::PREFIX, name].concat();
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in samples {
            let _ = writeln!(page, "{name}{labels} {value}");
        }
    }
    page
}
