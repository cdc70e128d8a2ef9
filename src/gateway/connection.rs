//! A client's connection: held until a member is chosen, and then copied until it ends or is reset.
//!
//! A gRPC client backs off if a connection ends during its handshake. So no byte is read before a member has just
//! responded, and until then the connection can still go to another member.

use std::future::poll_fn;
use std::net::Shutdown;
use std::rc::Rc;
use std::task::Context;
use std::time::Duration;

use futures_lite::future::or;
use kontiki_client::now;
use kontiki_runtime::io::executor::{Queue, sleep, spawn_local, timeout, yield_if_needed};
use kontiki_runtime::io::net::{Accepted, Listener, TcpStream};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::TcpKeepalive;

use super::copy::Copier;
use super::limits::{
    FRESH_AGE_MAX, HANG_UP_INTERVAL, KEEP_ALIVE_INTERVAL, LINGER_TIME_MAX, LOG_INTERVAL,
};
use super::shared::{Entry, Gateway, Upstream};

/// Accepts clients. Never returns.
pub(super) async fn serve(listener: Listener, gateway: Rc<Gateway>) {
    let (count_max, mut next_line) = (gateway.settings.connections_max, now());
    let accept = |accepted: Accepted| {
        if gateway.connection_count.get() >= count_max {
            gateway.rejected_count.update(|count| count + 1);
            if now() >= next_line {
                next_line = now() + LOG_INTERVAL;
                tracing::warn!(
                    "rejecting clients, because {count_max} connections are open; raise --max-connections and LimitNOFILE"
                );
            }
            return;
        }
        gateway.connection_count.update(|count| count + 1);
        let gateway = Rc::clone(&gateway);
        let task = async move {
            proxy(&accepted.into_stream(), &gateway).await;
            gateway.connection_count.update(|count| count - 1);
        };
        spawn_local(Queue::Connections, task).detach();
    };
    listener.serve(accept).await;
}

async fn proxy(client: &TcpStream, gateway: &Gateway) {
    keep_alive(client);
    let found = or(hang_up(client), async { Some(find_member(gateway).await) });
    let Some((upstream, member)) = found.await else {
        return;
    };
    keep_alive(&member);
    let (entry, mut copier) = (upstream.connections.enter(), Copier::new(client, &member));
    let reset = async {
        entry.link.bell.wait().await;
        upstream.reset_count.update(|count| count + 1);
        true
    };
    let (activity, timing) = (&entry.link.activity, gateway.settings.timing());
    let on_request = || {
        activity
            .borrow_mut()
            .handle_request(timing, upstream.heard.get(), now())
    };
    let on_response = || {
        upstream.heard.set(now());
        activity.borrow_mut().handle_response();
    };
    let copy = poll_fn(|cx| {
        copier.poll(
            cx,
            &mut gateway.buffer.borrow_mut(),
            on_request,
            on_response,
        )
    });
    if or(reset, async {
        copy.await;
        false
    })
    .await
    {
        // This also discards unsent requests, which would otherwise reach the member when it returns.
        for stream in [client, &member] {
            let _ = stream.socket().set_linger(Some(Duration::ZERO));
        }
    } else {
        drop(entry);
        let _ = timeout(LINGER_TIME_MAX, linger(client, gateway)).await;
    }
}

/// Ends this side, and drops input until the client ends its own. A close with unread input would discard the last responses.
async fn linger(client: &TcpStream, gateway: &Gateway) {
    let _ = client.socket().shutdown(Shutdown::Write);
    let receive = |cx: &mut Context<'_>| {
        let mut buffer = gateway.buffer.borrow_mut();
        buffer.clear();
        client.poll_receive(cx, &mut buffer)
    };
    while let Ok(1..) = poll_fn(receive).await {
        yield_if_needed().await;
    }
}

async fn find_member(gateway: &Gateway) -> (Rc<Upstream>, TcpStream) {
    let held = gateway.held.enter();
    loop {
        let Some(upstream) = gateway.choose() else {
            held.link.bell.wait().await;
            continue;
        };
        if let Some(member) = connect(gateway, &upstream, &held).await {
            return (upstream, member);
        }
    }
}

/// Connects, and waits for a sign of life: the kernel of a frozen member still accepts. Returns `None` if the member fails.
async fn connect(gateway: &Gateway, upstream: &Upstream, held: &Entry) -> Option<TcpStream> {
    // Keeps the address in the roster.
    let _counted = upstream.connections.enter();
    let (address, begun) = (upstream.address, now());
    upstream.chosen.set(begun);
    let is_fresh = || begun <= upstream.heard.get() + FRESH_AGE_MAX;
    let is_usable = || {
        gateway.roster.borrow().members()[&address]
            .state
            .is_usable()
    };
    if !is_fresh() {
        upstream.prober.hurry();
    }
    let failed = async {
        while is_usable() {
            held.link.bell.wait().await;
        }
        None
    };
    let member = match or(async { Some(TcpStream::connect(address).await) }, failed).await? {
        Ok(member) => member,
        Err(error) => {
            upstream.error.replace(error.to_string());
            gateway.roster.borrow_mut().handle_failure(address);
            return None;
        }
    };
    while is_usable() && !is_fresh() {
        held.link.bell.wait().await;
    }
    is_usable().then_some(member)
}

/// Returns `None` when the client has given up. Its unread request must not run long after that.
async fn hang_up<T>(client: &TcpStream) -> Option<T> {
    loop {
        sleep(HANG_UP_INTERVAL).await;
        let mut socket = [PollFd::new(client.socket(), PollFlags::RDHUP)];
        if poll(&mut socket, Some(&Timespec::default())) == Ok(1) {
            return None;
        }
    }
}

fn keep_alive(stream: &TcpStream) {
    let rule = TcpKeepalive::new()
        .with_time(KEEP_ALIVE_INTERVAL)
        .with_interval(KEEP_ALIVE_INTERVAL);
    // This fails only for a broken connection, which the next read reports.
    let _ = stream.socket().set_tcp_keepalive(&rule);
}
