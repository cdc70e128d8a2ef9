//! `kontiki-load generate`: one generator, under the orders on its standard input.
//!
//! Must never outlive its controller, listen on a port, or write a file.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::{Duration, Instant};

use super::protocol::{self, BEAT_INTERVAL, GREETING, Job, Notice, Order, RoundTrip, SILENCE_MAX};
use crate::flags::Failure;
use crate::output::{note, print};
use crate::result::RunResult;
use crate::run::{self, whole_ns};

/// Orders that wait for the main thread. A controller sends at most three without a response.
const ORDERS_MAX: usize = 8;
/// Connections that measure one link, and the pause between them. Everyday requests meet idle CPUs too.
const PROBES: usize = 31;
const PROBE_PAUSE: Duration = Duration::from_millis(2);
const PROBE_TIME_MAX: Duration = Duration::from_secs(2);
/// Time after which the kernel repeats a connection's first packet, less the error of its timer.
const REPEAT_TIME: Duration = Duration::from_millis(900);

/// Serves orders. Exits as soon as the controller is gone.
pub(crate) fn serve() -> Result<(), Failure> {
    print(&format!("{GREETING}\n"))?;
    let stop = Arc::new(AtomicBool::new(false));
    let (orders_in, orders) = mpsc::sync_channel(ORDERS_MAX);
    let (heard_in, heard) = mpsc::sync_channel(1);
    let stops = Arc::clone(&stop);
    std::thread::spawn(move || listen(&orders_in, &heard_in, &stops));
    std::thread::spawn(move || {
        while heard.recv_timeout(SILENCE_MAX).is_ok() {}
        // The main thread may be waiting for a server.
        std::process::exit(0);
    });
    std::thread::spawn(|| {
        loop {
            std::thread::sleep(BEAT_INTERVAL);
            tell(&Notice::Beat);
        }
    });
    for order in &orders {
        match order {
            Order::Links(addresses) => {
                let measure = |address| round_trip(address).map_err(|error| error.to_string());
                tell(&Notice::Links(addresses.into_iter().map(measure).collect()));
            }
            Order::Prepare(job) => {
                let done = perform(*job, &orders, &stop).map_err(|error| error.to_string());
                tell(&Notice::Done(done.map(Box::new)));
            }
            Order::Beat | Order::Start | Order::Stop => {}
        }
    }
    Ok(())
}

/// Reads orders until the input ends.
fn listen(orders: &SyncSender<Order>, heard: &SyncSender<()>, stop: &AtomicBool) {
    loop {
        let order = match protocol::receive(&mut io::stdin().lock()) {
            Ok(order) => order,
            Err(error) if error.is_eof() => return,
            Err(error) => return note(format_args!("kontiki-load: invalid order: {error}")),
        };
        let _is_known = heard.try_send(());
        match order {
            Order::Beat => continue,
            Order::Prepare(_) => stop.store(false, Ordering::Relaxed),
            Order::Stop => stop.store(true, Ordering::Relaxed),
            Order::Links(_) | Order::Start => {}
        }
        if orders.try_send(order).is_err() {
            return note("kontiki-load: too many orders");
        }
    }
}

fn perform(
    job: Job,
    orders: &Receiver<Order>,
    stop: &Arc<AtomicBool>,
) -> Result<RunResult, Failure> {
    Ok(run::run_told(&job.into_spec()?, stop, || {
        tell(&Notice::Ready);
        match orders.recv() {
            Ok(Order::Start) => tell(&Notice::Started),
            _ => stop.store(true, Ordering::Relaxed),
        }
    })?)
}

fn tell(notice: &Notice) {
    if protocol::send(&mut io::stdout().lock(), notice).is_err() {
        std::process::exit(0);
    }
}

/// Only the kernels take part in a connection's first round trip. A refusal takes the same time, unless a firewall
/// sends it: the kernel limits such errors, so most probes get none at first. That is an error.
fn round_trip(address: SocketAddr) -> io::Result<RoundTrip> {
    let (mut times_ns, mut is_open, mut lost_count) = (Vec::new(), true, 0);
    for _ in 0..PROBES {
        let began = Instant::now();
        let connected = TcpStream::connect_timeout(&address, PROBE_TIME_MAX);
        times_ns.push(whole_ns(began.elapsed()));
        match connected {
            Err(error)
                if error.kind() == ErrorKind::ConnectionRefused
                    && began.elapsed() < REPEAT_TIME =>
            {
                is_open = false
            }
            // A link that loses packets still has a median, unless that is a timeout too.
            Err(error)
                if error.kind() == ErrorKind::TimedOut
                    && is_open
                    && times_ns.len() > 1
                    && lost_count < PROBES / 2 =>
            {
                lost_count += 1
            }
            connected => drop(connected?),
        }
        std::thread::sleep(PROBE_PAUSE);
    }
    let median_ns = *times_ns.select_nth_unstable(PROBES / 2).1;
    Ok(RoundTrip { median_ns, is_open })
}
