//! Points of a comparison: operation, operations in flight or rate, and connections. Pure.

use std::fmt;
use std::str::FromStr;

use crate::report::pairs::distinct;
use crate::workload::counted;

/// Limit of operations in flight. Each one is a stream.
pub(super) const IN_FLIGHT_MAX: usize = 100_000;
/// Limit of connected clients of idle members. Each one is an open file of this process and of a member.
pub(super) const IDLE_CLIENTS_MAX: usize = 10_000;
/// Operations in flight of the closed loop that finds the highest rate.
pub(super) const HIGHEST_IN_FLIGHT: usize = 1_000;
/// Fan-outs of [`Measure::WatchEvents`]: many watchers of one key, and a few of each of many keys. At a fixed
/// rate most CPU time goes into wake-ups and syncs; a closed loop shows the cost of events on a busy server.
const FAN_OUTS: [FanOut; 4] = [
    FanOut {
        keys: 1,
        watchers_per_key: 1_000,
        puts: Pace::PerSecond(100),
    },
    FanOut {
        keys: 1_000,
        watchers_per_key: 10,
        puts: Pace::PerSecond(5_000),
    },
    FanOut {
        keys: 1,
        watchers_per_key: 1_000,
        puts: Pace::InFlight(1),
    },
    FanOut {
        keys: 1_000,
        watchers_per_key: 10,
        puts: Pace::InFlight(256),
    },
];
/// Fan-out of [`Measure::WatchedPuts`].
const WATCHED_PUTS: FanOut = FanOut {
    keys: 100,
    watchers_per_key: 10,
    puts: Pace::PerSecond(2_000),
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Operation {
    /// Puts.
    Put,
    /// Linearizable reads of one key.
    Get,
    /// Serializable reads of one key.
    GetSerializable,
    /// Linearizable reads of many keys.
    Range,
    /// Compare-and-swap.
    Txn,
    /// Puts of one key under many watchers. Both puts and events count as operations.
    Watch,
    /// Renewals of leases, over one stream for each connection.
    LeaseRenew,
    /// Guarded updates, reads, lists, renewals and watchers, as from a Kubernetes API server.
    Kube,
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::GetSerializable => "get serializable",
            Operation::Range => "range",
            Operation::Txn => "txn",
            Operation::Watch => "watch",
            Operation::LeaseRenew => "lease renew",
            Operation::Kube => "kube",
        }
    }
}

/// Distribution of the operations in flight over connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connections {
    /// This number, but not more than operations in flight.
    Shared(usize),
    /// One for each operation in flight.
    Each,
}

impl Connections {
    pub(super) fn count(self, in_flight: usize) -> usize {
        match self {
            Connections::Shared(connections) => connections.min(in_flight),
            Connections::Each => in_flight,
        }
    }

    fn text(self, in_flight: usize) -> String {
        counted(self.count(in_flight) as u64, "connection")
    }
}

impl FromStr for Connections {
    type Err = String;

    fn from_str(text: &str) -> Result<Connections, String> {
        match text {
            "each" => Ok(Connections::Each),
            number => match number.parse() {
                Ok(connections) if (1..=IN_FLIGHT_MAX).contains(&connections) => {
                    Ok(Connections::Shared(connections))
                }
                _ => Err(format!(
                    "{text:?} is neither a number of connections nor `each`"
                )),
            },
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClosedLoop {
    pub(super) operation: Operation,
    pub(super) in_flight: usize,
    pub(super) connections: Connections,
}

/// Rate at which puts start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rate {
    /// Highest rate of the divisor's side, for both sides.
    HighestOfTheirs,
    /// Half of each side's own highest rate.
    HalfOfOwn,
}

/// Puts to watched keys. Each put causes one event for each watcher of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FanOut {
    pub(super) keys: u64,
    pub(super) watchers_per_key: u64,
    pub(super) puts: Pace,
}

/// Open or closed loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    PerSecond(u32),
    InFlight(usize),
}

/// Puts to a filled store with watchers and compactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SteadyLoad {
    /// `None` for half of etcd's highest rate.
    pub(super) pace: Option<Pace>,
    pub(super) connections: Connections,
    pub(super) value_bytes: usize,
}

impl FanOut {
    pub(super) fn watchers(&self) -> u64 {
        self.keys * self.watchers_per_key
    }
}

impl fmt::Display for FanOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = counted(self.keys, "key");
        let watchers = self.watchers_per_key;
        let puts = match self.puts {
            Pace::PerSecond(rate) => format!("{rate} puts/s"),
            Pace::InFlight(count) => format!("{} in flight", counted(count as u64, "put")),
        };
        write!(f, "{puts} to {keys} with {watchers} watchers each")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Point {
    /// Fixed number of operations in flight.
    Closed(ClosedLoop),
    /// Puts at a fixed rate, whether the server keeps up or not. A closed loop finds it right before each pair or run.
    Open(Rate, Connections),
    /// No requests.
    Idle {
        /// Number of connected clients.
        clients: usize,
    },
    /// One client without concurrent puts, at the leader. Disk and network are measured right before and after it.
    OneClient,
    /// Delivery of events.
    WatchEvents(FanOut, Connections),
    /// Puts to watched keys, between runs of the same puts without watchers.
    WatchedPuts(FanOut, Connections),
    /// Memory of streams and watches without events.
    WatchMemory,
    /// Leases that end at rising rates, each beside the same load with lasting leases.
    LeaseExpiries(Connections),
    Steady(SteadyLoad),
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Point::Closed(closed) => write!(
                f,
                "{}, {} in flight, {}",
                closed.operation.name(),
                closed.in_flight,
                closed.connections.text(closed.in_flight)
            ),
            Point::Open(rate, connections) => {
                let rate = match rate {
                    Rate::HighestOfTheirs => "the opponent's highest rate",
                    Rate::HalfOfOwn => "half of its own highest rate",
                };
                let connections = connections.text(HIGHEST_IN_FLIGHT);
                write!(f, "put, open loop at {rate}, {connections}")
            }
            Point::Steady(steady) => {
                write!(f, "steady puts of {} B, ", steady.value_bytes)?;
                match steady.pace {
                    Some(Pace::InFlight(count)) => write!(f, "{count} in flight"),
                    Some(Pace::PerSecond(rate)) => write!(f, "{rate}/s"),
                    None => f.write_str("half of etcd's rate"),
                }
            }
            Point::OneClient => f.write_str("put, one client at the leader"),
            Point::WatchEvents(fan_out, connections) => {
                let connections = connections.text(fan_out.watchers() as usize);
                write!(f, "watch events, {fan_out}, {connections}")
            }
            Point::WatchedPuts(fan_out, connections) => {
                let connections = connections.text(fan_out.watchers() as usize);
                write!(f, "watched puts, {fan_out}, {connections}")
            }
            Point::WatchMemory => f.write_str("idle watches"),
            Point::LeaseExpiries(connections) => {
                let connections = connections.text(HIGHEST_IN_FLIGHT);
                write!(f, "lease expiries beside puts, {connections}")
            }
            Point::Idle { clients: 0 } => f.write_str("idle, no client"),
            Point::Idle { clients } => {
                write!(f, "idle, {}", counted(*clients as u64, "connected client"))
            }
        }
    }
}

/// Measure other than a closed loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Measure {
    /// CPU time of idle members, without clients and with connected ones.
    Idle,
    /// Latency of puts at the highest rate of etcd, or of the second side, for both sides.
    HighestRate,
    /// Latency of puts at half of each side's own highest rate.
    HalfRate,
    /// Latency of one client at the leader, relative to the shortest possible commit.
    OneClient,
    /// CPU time of delivered watch events.
    WatchEvents,
    /// Latency of puts with 1,000 watchers, relative to the same puts without them.
    WatchedPuts,
    /// Memory of idle watch streams, and of further watches on them.
    WatchMemory,
    /// Highest rate of ending leases that leaves the latency of puts within a factor of two.
    LeaseExpiries,
}

/// Returns the points of these measures without duplicates. Open loops use `connections`.
pub(super) fn measured(
    measures: &[Measure],
    connections: Connections,
    idle_clients: usize,
) -> Vec<Point> {
    let open = |rate| vec![Point::Open(rate, connections)];
    distinct(measures.iter().flat_map(|measure| match measure {
        Measure::Idle => vec![
            Point::Idle { clients: 0 },
            Point::Idle {
                clients: idle_clients,
            },
        ],
        Measure::HighestRate => open(Rate::HighestOfTheirs),
        Measure::HalfRate => open(Rate::HalfOfOwn),
        Measure::OneClient => vec![Point::OneClient],
        Measure::WatchEvents => {
            let point = |fan_out| Point::WatchEvents(fan_out, connections);
            FAN_OUTS.map(point).to_vec()
        }
        Measure::WatchedPuts => vec![Point::WatchedPuts(WATCHED_PUTS, connections)],
        Measure::WatchMemory => vec![Point::WatchMemory],
        Measure::LeaseExpiries => vec![Point::LeaseExpiries(connections)],
    }))
}

/// Returns all combinations without duplicates: one operation in flight needs only one connection.
pub(super) fn grid(
    operations: &[Operation],
    in_flight: &[usize],
    connections: &[Connections],
) -> Vec<Point> {
    let mut points = Vec::new();
    for &operation in operations {
        for connections in connections {
            points.extend(in_flight.iter().map(|&in_flight| {
                Point::Closed(ClosedLoop {
                    operation,
                    in_flight,
                    connections: Connections::Shared(connections.count(in_flight)),
                })
            }));
        }
    }
    distinct(points)
}

/// Flags common to all points.
#[derive(Clone, Debug, PartialEq, clap::Args)]
pub(super) struct Data {
    /// Number of keys.
    #[arg(long, default_value_t = 100_000)]
    pub(super) keys: u64,
    /// Bytes of a value.
    #[arg(long = "value-size", value_name = "BYTES", default_value_t = 256)]
    pub(super) value_bytes: usize,
    /// Keys of one range.
    #[arg(long, default_value_t = 100)]
    pub(super) range_keys: u64,
    /// Number of watchers, all of one key; with --steady, each of all keys.
    #[arg(long, default_value_t = 1_000)]
    pub(super) watchers: u64,
    /// Seed of all random choices.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
}

impl Point {
    /// Returns the operation that a server must have for this point; `None` for an idle one.
    pub(super) fn operation(&self) -> Option<Operation> {
        match self {
            Point::Closed(closed) => Some(closed.operation),
            Point::Open(..) | Point::OneClient | Point::Steady(_) => Some(Operation::Put),
            Point::WatchEvents(..) | Point::WatchedPuts(..) => Some(Operation::Watch),
            Point::LeaseExpiries(_) => Some(Operation::LeaseRenew),
            Point::Idle { .. } | Point::WatchMemory => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the grid has each point once: one in flight is one connection, shared or not.
    #[test]
    fn points_once() {
        let connections = [Connections::Shared(10), Connections::Each];
        let points = grid(&[Operation::Put], &[1, 64, 1000], &connections);
        let names: Vec<String> = points.iter().map(Point::to_string).collect();
        assert_eq!(
            names,
            [
                "put, 1 in flight, 1 connection",
                "put, 64 in flight, 10 connections",
                "put, 1000 in flight, 10 connections",
                "put, 64 in flight, 64 connections",
                "put, 1000 in flight, 1000 connections",
            ]
        );
    }

    /// Goal: each measure has its points once, however often it is named.
    #[test]
    fn measures_once() {
        let check = |measures: &[Measure], clients: usize, expected: &[&str]| {
            let points = measured(measures, Connections::Shared(10), clients);
            let names: Vec<String> = points.iter().map(Point::to_string).collect();
            assert_eq!(names, expected, "{measures:?}");
        };
        let idle = ["idle, no client", "idle, 100 connected clients"];
        check(&[Measure::Idle, Measure::Idle], 100, &idle);
        check(&[], 100, &[]);
        let rates = [Measure::HighestRate, Measure::HalfRate];
        let open = [
            "put, open loop at the opponent's highest rate, 10 connections",
            "put, open loop at half of its own highest rate, 10 connections",
        ];
        check(&rates, 100, &open);
    }

    /// Goal: numbers and `each`, nothing else.
    #[test]
    fn connections_are_read() {
        let check = |text: &str, expected: Option<Connections>| {
            assert_eq!(text.parse::<Connections>().ok(), expected, "{text}");
        };
        check("10", Some(Connections::Shared(10)));
        check("each", Some(Connections::Each));
        for wrong in ["0", "-1", "all", "", "1000000000"] {
            check(wrong, None);
        }
    }
}
