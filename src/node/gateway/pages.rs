//! `/health` and `/metrics` of the gateway itself, with one request for each connection.

use std::fmt::Write as _;
use std::io;
use std::rc::Rc;

use futures_lite::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::limits::{PAGE_CONNECTIONS_MAX, PAGE_REQUEST_BYTES_MAX, PAGE_TIME_MAX};
use super::roster::Member;
use super::shared::{Connections, Gateway, Upstream};
use super::supervisor::outage;
use crate::io::executor::{Queue, spawn_local, timeout};
use crate::io::net::{Accepted, Listener, TcpStream};

/// Never returns.
pub(super) async fn serve(listener: Listener, gateway: Rc<Gateway>) {
    let open = Connections::default();
    let accept = |accepted: Accepted| {
        if open.count() < PAGE_CONNECTIONS_MAX {
            let (entry, gateway) = (open.enter(), Rc::clone(&gateway));
            let task = async move {
                // An error concerns only this client.
                let _ = timeout(PAGE_TIME_MAX, respond(accepted.into_stream(), &gateway)).await;
                drop(entry);
            };
            spawn_local(Queue::Background, task).detach();
        }
    };
    listener.serve(accept).await;
}

async fn respond(mut stream: TcpStream, gateway: &Gateway) -> io::Result<()> {
    let (mut request, mut size) = (vec![0; PAGE_REQUEST_BYTES_MAX], 0);
    while !request[..size].ends_with(b"\r\n\r\n") {
        match stream.read(&mut request[size..]).await? {
            0 => return Ok(()),
            count => size += count,
        }
    }
    let path = request.split(|byte| b" ?".contains(byte)).nth(1);
    let (status, body) = match path {
        Some(b"/metrics") => ("200 OK", metrics(gateway)),
        Some(b"/health") if gateway.roster.borrow().serves() => ("200 OK", "ok\n".into()),
        Some(b"/health") => ("503 Service Unavailable", outage(gateway) + "\n"),
        _ => (
            "404 Not Found",
            "only /metrics and /health are served\n".into(),
        ),
    };
    let fields = "Content-Type: text/plain; version=0.0.4\r\nConnection: close";
    let mut response = format!(
        "HTTP/1.1 {status}\r\n{fields}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    if !request.starts_with(b"HEAD ") {
        response += &body;
    }
    stream.write_all(response.as_bytes()).await
}

fn metrics(gateway: &Gateway) -> String {
    let (roster, upstreams) = (gateway.roster.borrow(), gateway.upstreams.borrow());
    let single = |value: u64| vec![format!(" {value}")];
    let each = |value: fn(&Member, &Upstream) -> f64| {
        let sample = |(address, member)| {
            format!(
                "{{endpoint=\"{address}\"}} {}",
                value(member, &upstreams[address])
            )
        };
        Vec::from_iter(roster.members().iter().map(sample))
    };
    let members = roster.members().iter();
    let states = members.map(|(address, member)| {
        format!(
            "{{endpoint=\"{address}\",state=\"{}\"}} 1",
            member.state.name()
        )
    });
    let mut page = String::new();
    for (name, help, samples) in [
        (
            "serving",
            "1 while a member serves.",
            single(roster.serves().into()),
        ),
        (
            "held_connections",
            "Connections that wait for a member.",
            single(gateway.held.count() as u64),
        ),
        (
            "rejected_connections_total",
            "Connections above --max-connections.",
            single(gateway.rejected_count.get()),
        ),
        (
            "member_state",
            "1 for the present state of the member.",
            states.collect(),
        ),
        (
            "connections",
            "Connections of clients at the member.",
            each(|_, upstream| upstream.connections.count() as f64),
        ),
        (
            "resets_total",
            "Connections that the gateway has reset.",
            each(|_, upstream| upstream.reset_count.get() as f64),
        ),
        (
            "patience_seconds",
            "Silence after which the member's connections are reset.",
            each(|member, _| member.patience.span().as_secs_f64()),
        ),
    ] {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        let name = format!("kontiki_gateway_{name}");
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for sample in samples {
            let _ = writeln!(page, "{name}{sample}");
        }
    }
    page
}
