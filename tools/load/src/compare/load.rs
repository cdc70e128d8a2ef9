//! Loads of the generator at the points of a comparison. Pure.

use std::time::Duration;

use super::point::{
    ClosedLoop, Connections, Data, FanOut, HIGHEST_IN_FLIGHT, OpenLoop, Operation, Pace,
};
use crate::shape::Shape;
use crate::workload::{KUBE_MIX, KeySpec, Kind, ValueSpec, WorkloadSpec};

pub(super) const KEY_BYTES: usize = 24;
/// Limit of operations in flight in an open loop. Later ones wait, and their waiting counts.
const OPEN_IN_FLIGHT_MAX: usize = 10_000;
/// Shortest value of a watched key, with room for the planned start of the put.
const WATCHED_VALUE_BYTES_MIN: usize = 16;
/// Renewed leases.
const LEASES: u64 = 1_000;
/// Watchers of [`Operation::Kube`], each of the whole key space.
const KUBE_WATCHERS: u64 = 10;
/// Time to live of leases that end during a run: the shortest that servers with usual election timeouts grant.
const ENDING_TTL_SECONDS: i64 = 2;
/// Time to live of leases that end long after a comparison.
const LASTING_TTL_SECONDS: i64 = 86_400;
/// Time from the first grant until leases end at the rate at which they are granted.
const ENDING_WARM_UP: Duration = Duration::from_secs(ENDING_TTL_SECONDS as u64 + 1);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Load {
    pub(super) workload: WorkloadSpec,
    pub(super) shape: Shape,
    pub(super) connections: usize,
    pub(super) leader_only: bool,
    /// Shortest warm-up after which the load is steady.
    pub(super) warm_up_min: Duration,
}

impl Load {
    fn new(workload: WorkloadSpec, shape: Shape, connections: usize) -> Load {
        Load {
            workload,
            shape,
            connections,
            leader_only: false,
            warm_up_min: Duration::ZERO,
        }
    }

    /// Returns the load of one client at the leader.
    pub(super) fn of_one_client(data: &Data) -> Load {
        let shape = Shape::Closed { in_flight: 1 };
        Load {
            leader_only: true,
            ..Load::new(Operation::Put.workload(data), shape, 1)
        }
    }

    /// Returns the load of a fan-out, or the same puts without watchers.
    pub(super) fn of_fan_out(
        fan_out: &FanOut,
        connections: Connections,
        has_watchers: bool,
        data: &Data,
    ) -> Load {
        let workload = WorkloadSpec {
            watchers: if has_watchers { fan_out.watchers() } else { 0 },
            watched_keys: fan_out.keys,
            ..WorkloadSpec::new(
                vec![(Kind::Put, 1)],
                keys(fan_out.keys),
                watched_values(data),
                data.seed,
            )
        };
        let connections = connections.count(fan_out.watchers() as usize);
        Load::new(
            workload,
            match fan_out.puts {
                Pace::PerSecond(rate) => open(rate.into()),
                Pace::InFlight(in_flight) => Shape::Closed { in_flight },
            },
            connections,
        )
    }

    /// Returns the load of `leases_per_second`, each with one key. They end at this rate, or last.
    pub(super) fn of_leases(
        leases_per_second: f64,
        ends: bool,
        connections: Connections,
        data: &Data,
    ) -> Load {
        let workload = WorkloadSpec {
            // It sees the ends.
            watchers: 1,
            lease_ttl_seconds: match ends {
                true => ENDING_TTL_SECONDS,
                false => LASTING_TTL_SECONDS,
            },
            ..WorkloadSpec::new(
                vec![(Kind::Expiry, 1)],
                keys(data.keys),
                watched_values(data),
                data.seed,
            )
        };
        // A grant and a put for each lease.
        let shape = open(2.0 * leases_per_second);
        Load {
            warm_up_min: if ends { ENDING_WARM_UP } else { Duration::ZERO },
            ..Load::new(workload, shape, connections.count(HIGHEST_IN_FLIGHT))
        }
    }
}

fn open(rate: f64) -> Shape {
    Shape::Open {
        rate,
        poisson: false,
        in_flight_max: OPEN_IN_FLIGHT_MAX,
    }
}

fn keys(count: u64) -> KeySpec {
    KeySpec {
        size_bytes: KEY_BYTES,
        ..KeySpec::uniform("kontiki-load/", count)
    }
}

fn watched_values(data: &Data) -> ValueSpec {
    ValueSpec::equal(data.value_bytes.max(WATCHED_VALUE_BYTES_MIN))
}

impl ClosedLoop {
    pub(super) fn load(&self, data: &Data) -> Load {
        let shape = Shape::Closed {
            in_flight: self.in_flight,
        };
        let connections = self.connections.count(self.in_flight);
        Load::new(self.operation.workload(data), shape, connections)
    }
}

impl OpenLoop {
    /// Returns the closed loop that finds the highest rate of a side.
    pub(super) fn highest(&self) -> ClosedLoop {
        ClosedLoop {
            operation: Operation::Put,
            in_flight: HIGHEST_IN_FLIGHT,
            connections: self.connections,
        }
    }

    /// Returns the load at `rate` operations per second.
    pub(super) fn load(&self, rate: f64, data: &Data) -> Load {
        let connections = self.connections.count(HIGHEST_IN_FLIGHT);
        Load::new(Operation::Put.workload(data), open(rate), connections)
    }
}

impl Operation {
    /// Returns the generator's workload.
    fn workload(self, data: &Data) -> WorkloadSpec {
        let mix = match self {
            Operation::Put | Operation::Watch => vec![(Kind::Put, 1)],
            Operation::Get | Operation::GetSerializable => vec![(Kind::Get, 1)],
            Operation::Range => vec![(Kind::Range, 1)],
            Operation::Txn => vec![(Kind::Txn, 1)],
            Operation::LeaseRenew => vec![(Kind::Renew, 1)],
            Operation::Kube => KUBE_MIX.to_vec(),
        };
        let (watchers, watched_keys) = match self {
            Operation::Watch => (data.watchers, 1),
            Operation::Kube => (KUBE_WATCHERS, 0),
            _ => (0, 0),
        };
        let values = match watchers {
            0 => ValueSpec::equal(data.value_bytes),
            _ => watched_values(data),
        };
        let key_count = match self {
            Operation::Watch => 1,
            _ => data.keys,
        };
        let writes_only = matches!(
            self,
            Operation::Put | Operation::Watch | Operation::LeaseRenew
        );
        WorkloadSpec {
            serializable: self == Operation::GetSerializable,
            range_keys: data.range_keys,
            fill: !writes_only,
            watchers,
            watched_keys,
            leases: LEASES,
            ..WorkloadSpec::new(mix, keys(key_count), values, data.seed)
        }
    }
}
