//! Values of flags that several subcommands share: times, and bounds of numbers.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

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
    match bounds.contains(&value) {
        true => Ok(()),
        false => Err(format!(
            "{flag} must be from {:?} to {:?}",
            bounds.start(),
            bounds.end()
        )),
    }
}

/// Checks the value of a flag against its lower bound.
pub(crate) fn at_least<T: PartialOrd + Debug>(flag: &str, value: T, min: T) -> Result<(), String> {
    match value >= min {
        true => Ok(()),
        false => Err(format!("{flag} must be at least {min:?}")),
    }
}

/// Checks the value of `--rate`.
pub(crate) fn check_rate(rate: f64) -> Result<(), String> {
    match rate > 0.0 && rate <= RATE_MAX {
        true => Ok(()),
        false => Err(format!(
            "--rate must be above zero, and at most {RATE_MAX:.0}"
        )),
    }
}

/// Parses `1.5s`, `20ms`, `250us`, `2m` or `1h`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let form = || format!("{text:?} is not a duration such as 30s, 20ms, 250us, 2m or 1h");
    let unit_at = text
        .find(|letter: char| letter.is_ascii_alphabetic())
        .ok_or_else(form)?;
    let (number, unit) = text.split_at(unit_at);
    let seconds = match unit {
        "us" => 1e-6,
        "ms" => 1e-3,
        "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        _ => return Err(form()),
    };
    let number: f64 = number.parse().map_err(|_| form())?;
    // At most a year, so that points in time cannot overflow.
    let within = |seconds: &f64| (0.0..=365.0 * 86_400.0).contains(seconds);
    let seconds = Some(number * seconds).filter(within).ok_or_else(form)?;
    Ok(Duration::from_secs_f64(seconds))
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
        for wrong in ["", "5", "s", "-1s", "nans", "5d", "1e9h"] {
            check(wrong, None);
        }
    }
}
