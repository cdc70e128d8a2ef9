//! Loads of the generator at the points of a comparison. Pure.

use std::time::Duration;

use super::point::{
    ClosedLoop, Connections, Data, FanOut, HIGHEST_IN_FLIGHT, Operation, Pace, SteadyLoad,
};
use crate::shape::Shape;
use crate::workload::{KUBE_MIX, Kind, PrefixLoad, STAMP_BYTES};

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
    pub(super) workload: PrefixLoad,
    pub(super) shape: Shape,
    pub(super) connections: usize,
    pub(super) leader_only: bool,
    /// Shortest warm-up after which the load is steady.
    pub(super) warm_up_min: Duration,
}

impl Load {
    fn new(workload: PrefixLoad, shape: Shape, connections: usize) -> Load {
        Load {
            workload,
            shape,
            connections,
            leader_only: false,
            warm_up_min: Duration::ZERO,
        }
    }

    /// Returns an open loop of `rate` puts per second.
    pub(super) fn of_rate(rate: f64, connections: Connections, data: &Data) -> Load {
        let (workload, shape) = (Operation::Put.workload(data), Shape::steady(rate));
        Load::new(workload, shape, connections.count(HIGHEST_IN_FLIGHT))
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
        let workload = PrefixLoad {
            watchers: if has_watchers { fan_out.watchers() } else { 0 },
            watched_keys: fan_out.keys,
            ..workload(Kind::Put, fan_out.keys, true, data)
        };
        let connections = connections.count(fan_out.watchers() as usize);
        Load::new(
            workload,
            match fan_out.puts {
                Pace::PerSecond(rate) => Shape::steady(rate.into()),
                Pace::InFlight(in_flight) => Shape::Closed { in_flight },
            },
            connections,
        )
    }

    /// Returns a steady load. `rate` applies if the point has no pace.
    pub(super) fn of_steady(point: &SteadyLoad, rate: f64, data: &Data) -> Load {
        let workload = PrefixLoad {
            fill: true,
            watchers: data.watchers,
            ..workload(Kind::Put, data.keys, true, data)
        };
        let (shape, in_flight) = match point.pace {
            Some(Pace::InFlight(in_flight)) => (Shape::Closed { in_flight }, in_flight),
            Some(Pace::PerSecond(rate)) => (Shape::steady(rate.into()), HIGHEST_IN_FLIGHT),
            None => (Shape::steady(rate), HIGHEST_IN_FLIGHT),
        };
        Load::new(workload, shape, point.connections.count(in_flight))
    }

    /// Returns the load of `leases_per_second`, each with one key. They end at this rate, or last.
    pub(super) fn of_leases(
        leases_per_second: f64,
        ends: bool,
        connections: Connections,
        data: &Data,
    ) -> Load {
        let workload = PrefixLoad {
            // It sees the ends.
            watchers: 1,
            lease_ttl_seconds: match ends {
                true => ENDING_TTL_SECONDS,
                false => LASTING_TTL_SECONDS,
            },
            ..workload(Kind::Expiry, data.keys, true, data)
        };
        // A grant and a put for each lease.
        let shape = Shape::steady(2.0 * leases_per_second);
        Load {
            warm_up_min: if ends { ENDING_WARM_UP } else { Duration::ZERO },
            ..Load::new(workload, shape, connections.count(HIGHEST_IN_FLIGHT))
        }
    }
}

/// Returns a workload of one kind. Values of watched keys have room for the planned start of their put.
fn workload(kind: Kind, keys: u64, watched: bool, data: &Data) -> PrefixLoad {
    let value_bytes = data.value_bytes.max(if watched { STAMP_BYTES } else { 0 });
    PrefixLoad {
        mix: vec![(kind, 1.0)],
        range_keys: data.range_keys,
        leases: LEASES,
        ..PrefixLoad::puts("kontiki-load/", keys, value_bytes, data.seed)
    }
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

impl Operation {
    /// Returns the generator's workload.
    fn workload(self, data: &Data) -> PrefixLoad {
        let filled = |kind| PrefixLoad {
            fill: true,
            serializable: self == Operation::GetSerializable,
            ..workload(kind, data.keys, self == Operation::Kube, data)
        };
        match self {
            Operation::Put => workload(Kind::Put, data.keys, false, data),
            Operation::Get | Operation::GetSerializable => filled(Kind::Get),
            Operation::Range => filled(Kind::Range),
            Operation::Txn => filled(Kind::Txn),
            Operation::LeaseRenew => workload(Kind::Renew, data.keys, false, data),
            Operation::Watch => PrefixLoad {
                watchers: data.watchers,
                watched_keys: 1,
                ..workload(Kind::Put, 1, true, data)
            },
            Operation::Kube => PrefixLoad {
                mix: KUBE_MIX.to_vec(),
                watchers: KUBE_WATCHERS,
                ..filled(Kind::Txn)
            },
        }
    }
}
