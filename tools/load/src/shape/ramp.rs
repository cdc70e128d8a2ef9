//! Search for the highest rate at which the 99th percentile stays under a bound.
//!
//! The rate grows by a factor until it does not hold. Then the gap between the highest rate that held and the lowest
//! that did not is halved until it is narrow.

use std::time::Duration;

/// Limit of steps.
const STEPS_MAX: usize = 40;
/// Part of a rate that must be acknowledged.
const REACHED: f64 = 0.98;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RampSpec {
    /// First rate, in operations per second.
    pub start_rate: f64,
    /// Rate at which the search ends if it holds.
    pub rate_max: f64,
    /// Factor from one rate to the next while they hold.
    pub growth: f64,
    /// Width of the last gap, relative to the rate.
    pub precision: f64,
    /// Bound of the 99th percentile.
    pub p99_max: Duration,
}

/// State of a search.
#[derive(Clone, Debug)]
pub struct Ramp {
    spec: RampSpec,
    held: Option<f64>,
    missed: Option<f64>,
    steps: usize,
}

impl Ramp {
    pub fn new(spec: RampSpec) -> Ramp {
        Ramp {
            spec,
            held: None,
            missed: None,
            steps: 0,
        }
    }

    /// Returns the next rate; `None` at the end.
    pub fn next_rate(&self) -> Option<f64> {
        if self.steps >= STEPS_MAX {
            return None;
        }
        match (self.held, self.missed) {
            (None, None) => Some(self.spec.start_rate),
            // No higher rate is allowed.
            (Some(held), None) if held >= self.spec.rate_max => None,
            (Some(held), None) => Some((held * self.spec.growth).min(self.spec.rate_max)),
            // Even the first rate did not hold: go down.
            (None, Some(missed)) if missed < 1.0 => None,
            (None, Some(missed)) => Some(missed / self.spec.growth),
            (Some(held), Some(missed)) if missed - held <= held * self.spec.precision => None,
            (Some(held), Some(missed)) => Some(f64::midpoint(held, missed)),
        }
    }

    /// Returns whether a rate holds with these figures.
    pub fn holds(&self, offered: f64, achieved: f64, p99: Duration, errors: u64) -> bool {
        p99 <= self.spec.p99_max && achieved >= offered * REACHED && errors == 0
    }

    /// Takes the final result of a rate.
    pub fn tried(&mut self, offered: f64, held: bool) {
        self.steps += 1;
        if held {
            self.held = Some(self.held.map_or(offered, |best| best.max(offered)));
        } else {
            self.missed = Some(self.missed.map_or(offered, |worst| worst.min(offered)));
        }
    }

    /// Estimates the number of further rates; `None` at the end, and until one rate has held and another has not.
    pub fn steps_left(&self) -> Option<u32> {
        self.next_rate()?;
        let (held, missed) = self.held.zip(self.missed)?;
        let halvings = ((missed - held) / (held * self.spec.precision)).log2();
        Some((halvings.ceil() as u32).min((STEPS_MAX - self.steps) as u32))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shape::RATE_MAX;

    fn search(capacity: f64, start_rate: f64) -> (Option<f64>, usize) {
        let mut ramp = Ramp::new(RampSpec {
            start_rate,
            rate_max: RATE_MAX,
            growth: 1.5,
            precision: 0.05,
            p99_max: Duration::from_millis(5),
        });
        let (mut steps, mut ends) = (0, Vec::new());
        while let Some(rate) = ramp.next_rate() {
            ends.extend(ramp.steps_left().map(|left| steps + left as usize));
            let p99 = Duration::from_millis(if rate <= capacity { 2 } else { 50 });
            ramp.tried(rate, ramp.holds(rate, rate.min(capacity), p99, 0));
            steps += 1;
        }
        assert!(ends.iter().all(|end| end.abs_diff(steps) <= 1), "{ends:?}");
        (ramp.held, steps)
    }

    /// Goal: the knee is found from below and from above, and a server that never holds ends the search.
    #[test]
    fn finds_the_knee() {
        for start_rate in [1000.0, 40_000.0, 200_000.0] {
            let (knee, steps) = search(42_000.0, start_rate);
            let knee = knee.expect("a knee");
            assert!(
                (39_900.0..=42_000.0).contains(&knee),
                "{knee} from {start_rate}"
            );
            assert!(steps < 20, "{steps}");
        }
        assert_eq!(search(0.0, 1000.0).0, None);
        assert_eq!(search(f64::MAX, 1000.0).0, Some(RATE_MAX));
    }
}
