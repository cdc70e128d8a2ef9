//! Values of flags that several subcommands share: times, and bounds of numbers.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use kontiki_client::duration::parse_ns;

use crate::output::note;
use crate::shape::RATE_MAX;

/// Reason of a failed subcommand, in one line.
pub type Failure = Box<dyn std::error::Error>;

/// Asks whether to go on with the plan that was printed, unless the user has said `yes` already.
pub(crate) fn confirm(yes: bool) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    note("Continue? [y/N]");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    match line.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed; confirm with y, or give --yes".into()),
    }
}

/// Checks the value of a flag against its bounds.
pub(crate) fn within<T: PartialOrd + Debug>(
    flag: &str,
    value: T,
    bounds: RangeInclusive<T>,
) -> Result<(), String> {
    let (min, max) = (bounds.start(), bounds.end());
    (bounds.contains(&value)).ok_or_else(|| format!("{flag} must be from {min:?} to {max:?}"))
}

/// Checks the value of a flag against its lower bound.
pub(crate) fn at_least<T: PartialOrd + Debug>(flag: &str, value: T, min: T) -> Result<(), String> {
    (value >= min).ok_or_else(|| format!("{flag} must be at least {min:?}"))
}

/// Checks the value of `--rate`.
pub(crate) fn check_rate(rate: f64) -> Result<(), String> {
    (rate > 0.0 && rate <= RATE_MAX)
        .ok_or_else(|| format!("--rate must be above zero, and at most {RATE_MAX:.0}"))
}

pub(crate) fn check_compact_every(interval: Duration) -> Result<(), String> {
    at_least("--compact-every", interval, Duration::from_millis(100))
}

/// Parses a duration in Go's syntax. It may be at most a year, so that points in time cannot overflow.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let nanos = parse_ns(text).map_err(|error| format!("{text:?}: {error}"))?;
    let time = u64::try_from(nanos).ok().map(Duration::from_nanos);
    time.filter(|time| *time <= Duration::from_hours(365 * 24))
        .ok_or_else(|| format!("{text:?} must be from zero to a year"))
}

/// Parses flags that are separated by blanks.
#[cfg(test)]
pub(crate) fn parsed<T: clap::Args>(line: &str) -> Result<T, clap::Error> {
    let command = T::augment_args(clap::Command::new("test").no_binary_name(true));
    T::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: times are read as people write them, and what is none is refused.
    #[test]
    fn durations() {
        let check = |text: &str, expected: Option<u64>| {
            let read = duration(text).ok().map(|time| time.as_micros() as u64);
            assert_eq!(read, expected, "{text}");
        };
        check("250us", Some(250));
        check("1.5s", Some(1_500_000));
        check("2m", Some(120_000_000));
        check("1h", Some(3_600_000_000));
        check("1m30s", Some(90_000_000));
        check("0", Some(0));
        for wrong in ["", "5", "s", "-1s", "nans", "5d", "1e9h", "8761h"] {
            check(wrong, None);
        }
    }
}
