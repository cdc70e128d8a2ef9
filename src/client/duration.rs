//! Durations in Go's syntax, such as `1h30m`, for the flags of all programs.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("not a duration (examples: 300ms, 5s, 1h30m)")]
    Malformed,
    #[error("value out of range")]
    OutOfRange,
}

/// Parses `0`, or a sign and one or more pairs of decimal number and unit. Returns nanoseconds.
pub fn parse_ns(text: &str) -> Result<i64, DurationError> {
    let negative = text.starts_with('-');
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(DurationError::Malformed);
    }
    let mut nanos: i128 = 0;
    while !rest.is_empty() {
        let (whole, after_whole) = split_digits(rest);
        let (fraction, after_number) = match after_whole.strip_prefix('.') {
            Some(after_dot) => split_digits(after_dot),
            None => ("", after_whole),
        };
        if whole.is_empty() && fraction.is_empty() {
            return Err(DurationError::Malformed);
        }
        let unit_end = after_number
            .find(|c: char| c == '.' || c.is_ascii_digit())
            .unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_end);
        let unit_nanos: i128 = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return Err(DurationError::Malformed),
        };
        nanos += scaled(whole, unit_nanos)?;
        // Digits below a nanosecond of the largest unit cannot change the result.
        let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
        if !fraction.is_empty() {
            let divisor = 10_i128.pow(fraction.len() as u32);
            nanos += scaled(fraction, unit_nanos)? / divisor;
        }
        if nanos > i128::from(i64::MAX) {
            return Err(DurationError::OutOfRange);
        }
        rest = after_unit;
    }
    i64::try_from(if negative { -nanos } else { nanos }).map_err(|_| DurationError::OutOfRange)
}

/// Parsed digits of a fraction. An hour has 3.6e12 nanoseconds, so later digits do not matter.
const FRACTION_DIGITS_MAX: usize = 15;

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(
        text.find(|c: char| !c.is_ascii_digit())
            .unwrap_or(text.len()),
    )
}

/// Returns `digits` times `unit_nanos`. No digits are zero.
fn scaled(digits: &str, unit_nanos: i128) -> Result<i128, DurationError> {
    if digits.is_empty() {
        return Ok(0);
    }
    let number: u64 = digits.parse().map_err(|_| DurationError::OutOfRange)?;
    Ok(i128::from(number) * unit_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: durations are Go's, fractions and several units included.
    #[test]
    fn durations() {
        let check = |text: &str, expected| assert_eq!(parse_ns(text), expected, "{text}");
        let second = 1_000_000_000;
        check("0", Ok(0));
        check("5s", Ok(5 * second));
        check("1h30m", Ok(5400 * second));
        check("1.5s", Ok(3 * second / 2));
        check(".5s", Ok(second / 2));
        check("100us", Ok(100_000));
        check("100µs", Ok(100_000));
        check("-2ms", Ok(-2_000_000));
        check("5", Err(DurationError::Malformed));
        check("", Err(DurationError::Malformed));
        check("-", Err(DurationError::Malformed));
        check(".s", Err(DurationError::Malformed));
        check("5 s", Err(DurationError::Malformed));
        check("9999999999h", Err(DurationError::OutOfRange));
        check("99999999999999999999s", Err(DurationError::OutOfRange));
        let long = format!("0.{}s", "9".repeat(400));
        check(&long, Ok(second - 1));
    }
}
