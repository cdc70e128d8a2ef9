//! Division of a run among generators on several hosts.
//!
//! Each has keys of its own, because a generator checks the responses against what it has written itself, and
//! measures the delay of events by its own clock.

use super::spread::share;
use super::{RunSpec, describe};
use crate::result::Workload;
use crate::shape::Shape;

impl RunSpec {
    /// Returns the plan of one of `count` generators. `threads` applies to each.
    pub(crate) fn share(&self, number: usize, count: usize) -> RunSpec {
        let own = |whole: usize| share(whole, number, count).max(1);
        let mut spec = self.clone();
        match &mut spec.shape {
            Shape::Closed { in_flight } => *in_flight = own(*in_flight),
            Shape::Open {
                rate,
                in_flight_max,
                ..
            } => {
                (*rate, *in_flight_max) = (*rate / count as f64, own(*in_flight_max));
            }
        }
        for load in &mut spec.workload.loads {
            // With digits, `clean` finds the keys of all generators.
            load.keys.prefix += &format!("{number:02}");
            load.keys.count = own(load.keys.count as usize) as u64;
            load.leases = own(load.leases as usize) as u64;
            load.seed = load.seed.wrapping_add((number as u64) << 32);
            // Each put keeps its number of events. So a watcher of all keys exists in every generator.
            if load.watched_keys > 0 {
                let watched_keys = own(load.watched_keys as usize) as u64;
                load.watchers = (load.watchers * watched_keys).div_ceil(load.watched_keys);
                load.watched_keys = watched_keys;
            }
        }
        RunSpec {
            place: (number, count),
            connections: own(self.connections),
            operations_max: self.operations_max.map(|all| own(all as usize) as u64),
            compact_every: self.compact_every.filter(|_| number == 0),
            generators: None,
            announces: false,
            progress: false,
            ..spec
        }
    }

    /// Describes the whole load of `count` generators. `merged` has the parameters that only a run knows.
    pub(crate) fn describe_shares(&self, merged: &Workload, count: usize) -> Workload {
        let mut whole = describe(self, self.connections, self.threads);
        let own = std::mem::replace(&mut whole.parameters, merged.parameters.clone());
        let generators = ("generators".to_owned(), count.to_string());
        whole.parameters.extend(own.into_iter().chain([generators]));
        whole
    }
}
