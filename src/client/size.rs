//! Sizes such as `400MB` and `8GiB`, for the flags and files of all programs.

/// Units and their bytes. Their case does not matter.
const UNITS: [(&str, u64); 13] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    // As Kubernetes writes them.
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    #[error(
        "not a size: use bytes, or a unit such as kB, MB, GB, KiB, MiB or GiB (examples: 400MB, 8GiB)"
    )]
    Malformed,
    #[error("value out of range")]
    OutOfRange,
}

/// Parses a whole number of bytes, or a decimal number with a unit. The result is at most `i64::MAX`.
pub fn parse_bytes(text: &str) -> Result<u64, SizeError> {
    let text = text.trim();
    let number = text.trim_end_matches(char::is_alphabetic);
    let (unit, number) = (&text[number.len()..], number.trim_end());
    let found = UNITS
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(unit));
    let factor = match found {
        Some(&(_, factor)) => factor,
        None if unit.is_empty() => 1,
        None => return Err(SizeError::Malformed),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    if digits.is_empty()
        || !digits.bytes().all(|byte| byte.is_ascii_digit())
        || factor == 1 && !fraction.is_empty()
    {
        return Err(SizeError::Malformed);
    }
    let bytes = || {
        let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let scaled = digits.parse::<u128>().ok()?.checked_mul(factor.into())?;
        i64::try_from(scaled.checked_add(scale / 2)? / scale).ok()
    };
    bytes().map(i64::cast_unsigned).ok_or(SizeError::OutOfRange)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes() {
        for (text, bytes) in [
            ("0", 0),
            ("9223372036854775807", i64::MAX as u64),
            ("400MB", 400_000_000),
            (" 1.5 kb ", 1_500),
            ("0.1KiB", 102),
            ("8GiB", 8 << 30),
            ("1Mi", 1 << 20),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in [
            "", "MB", "-1", "1.5", "1,5MB", "8G", "1e3", "1.2.3kB", "5 M B",
        ] {
            assert_eq!(parse_bytes(text), Err(SizeError::Malformed), "{text}");
        }
        assert_eq!(parse_bytes("9999999TiB"), Err(SizeError::OutOfRange));
    }
}
