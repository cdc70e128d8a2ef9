//! Values of options: booleans, numbers, sizes and durations in the syntax of Go's flags and of etcd's configuration file.
//!
//! Pure; every text from outside gives a value or a reason, never a panic.

use kontiki_client::duration::{self, DurationError};
use kontiki_client::size::{self, SizeError};

/// Kind of value that a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// `true`, `false` and their short forms. The flag alone means `true`.
    Bool,
    /// A signed 64-bit number.
    Int,
    /// An unsigned 64-bit number.
    Uint,
    /// An unsigned 32-bit number.
    Uint32,
    /// Bytes: a [`Kind::Uint`], or a number with a unit such as `400MB`.
    Size,
    /// Bytes: a [`Kind::Int`], or a number with a unit.
    SignedSize,
    /// A span such as `1h30m` or `100ms`. In a configuration file also a number of nanoseconds.
    Duration,
}

/// Value of an option, parsed by its [`Kind`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Value of [`Kind::Text`].
    Text(String),
    /// Value of [`Kind::Bool`].
    Bool(bool),
    /// Value of [`Kind::Int`] and [`Kind::SignedSize`].
    Int(i64),
    /// Value of [`Kind::Uint`], [`Kind::Uint32`] and [`Kind::Size`].
    Uint(u64),
    /// Value of [`Kind::Duration`] in nanoseconds, signed as in Go.
    Duration(i64),
}

/// Reason why a text is not a value of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    #[error("not true or false")]
    NotBool,
    /// Not a number, or one with a sign it may not have.
    #[error("not a whole number")]
    NotNumber,
    #[error("value out of range")]
    OutOfRange,
    #[error(transparent)]
    Duration(#[from] DurationError),
    #[error(transparent)]
    Size(#[from] SizeError),
    /// In a configuration file: a mapping or a list of mappings where one value belongs.
    #[error("not a single value")]
    NotScalar,
    /// In a configuration file: a value where a section belongs.
    #[error("not a section: its options go on lines of their own below it, indented")]
    NotSection,
}

impl Value {
    /// Reads `text` as a value of `kind`.
    pub fn parse(kind: Kind, text: &str) -> Result<Value, ValueError> {
        match kind {
            Kind::Text => Ok(Value::Text(text.to_owned())),
            Kind::Bool => parse_bool(text).map(Value::Bool),
            Kind::Int => parse_int(text).map(Value::Int),
            Kind::Uint => parse_uint(text).map(Value::Uint),
            Kind::Uint32 => {
                let number = parse_uint(text)?;
                u32::try_from(number).map_err(|_| ValueError::OutOfRange)?;
                Ok(Value::Uint(number))
            }
            Kind::Size | Kind::SignedSize => parse_size(kind, text, Value::parse),
            Kind::Duration => Ok(Value::Duration(duration::parse_ns(text)?)),
        }
    }

    /// Reads a scalar of a configuration file as etcd does: like a flag, and in YAML 1.1's spellings of numbers and
    /// booleans. A duration may be a number of nanoseconds.
    pub fn parse_yaml(kind: Kind, text: &str) -> Result<Value, ValueError> {
        match kind {
            Kind::Text => Value::parse(kind, text),
            Kind::Bool => match text {
                "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Ok(Value::Bool(true)),
                "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Ok(Value::Bool(false)),
                _ => Value::parse(kind, text),
            },
            Kind::Int | Kind::Uint | Kind::Uint32 => parse_yaml_number(kind, text),
            Kind::Size | Kind::SignedSize => parse_size(kind, text, parse_yaml_number),
            Kind::Duration => match parse_yaml_number(Kind::Int, text) {
                Ok(Value::Int(nanos)) => Ok(Value::Duration(nanos)),
                _ => Value::parse(kind, text),
            },
        }
    }
}

/// Parses a size with a unit, unless `number` takes the text for a plain number.
fn parse_size(
    kind: Kind,
    text: &str,
    number: fn(Kind, &str) -> Result<Value, ValueError>,
) -> Result<Value, ValueError> {
    let kind = if kind == Kind::Size {
        Kind::Uint
    } else {
        Kind::Int
    };
    match number(kind, text) {
        Err(ValueError::NotNumber) if text.ends_with(char::is_alphabetic) => {
            number(kind, &size::parse_bytes(text)?.to_string())
        }
        parsed => parsed,
    }
}

/// Parses a number as Go's flags do, but with `_` anywhere; or a decimal with a whole value, such as `1e2`.
fn parse_yaml_number(kind: Kind, text: &str) -> Result<Value, ValueError> {
    let plain = text.replace('_', "");
    let plain = plain.strip_prefix('+').unwrap_or(&plain);
    let parsed = Value::parse(kind, plain);
    if parsed != Err(ValueError::NotNumber) {
        return parsed;
    }
    let decimal = |byte: u8| byte.is_ascii_digit() || b".eE+-".contains(&byte);
    let number = plain
        .parse::<f64>()
        .ok()
        .filter(|_| plain.bytes().all(decimal));
    let number = number.ok_or(ValueError::NotNumber)?;
    if number.fract() != 0.0 {
        return Err(ValueError::NotNumber);
    }
    // In full, without an exponent.
    Value::parse(kind, &format!("{number:.0}"))
}

/// Parses Go's twelve spellings of a boolean.
fn parse_bool(text: &str) -> Result<bool, ValueError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(ValueError::NotBool),
    }
}

fn parse_int(text: &str) -> Result<i64, ValueError> {
    let magnitude = i128::from(parse_uint(text.strip_prefix(['-', '+']).unwrap_or(text))?);
    let number = if text.starts_with('-') {
        -magnitude
    } else {
        magnitude
    };
    i64::try_from(number).map_err(|_| ValueError::OutOfRange)
}

/// Parses a decimal number, or one with a prefix: `0x` hexadecimal, `0o` or `0` octal, `0b` binary.
/// `_` may separate digits.
fn parse_uint(text: &str) -> Result<u64, ValueError> {
    let lower = text.to_ascii_lowercase();
    let (radix, digits) = if let Some(rest) = lower.strip_prefix("0x") {
        (16, rest)
    } else if let Some(rest) = lower.strip_prefix("0o") {
        (8, rest)
    } else if let Some(rest) = lower.strip_prefix("0b") {
        (2, rest)
    } else if lower.len() > 1 && lower.starts_with('0') {
        (8, &lower[1..])
    } else {
        (10, lower.as_str())
    };
    if radix == 10 && digits.split('_').any(str::is_empty) {
        return Err(ValueError::NotNumber);
    }
    let digits = digits.replace('_', "");
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(radix)) {
        return Err(ValueError::NotNumber);
    }
    u64::from_str_radix(&digits, radix).map_err(|_| ValueError::OutOfRange)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(kind: Kind, text: &str, expected: Result<Value, ValueError>) {
        assert_eq!(Value::parse(kind, text), expected, "{text}");
    }

    /// Goal: numbers have Go's prefixes, and no other text passes.
    #[test]
    fn numbers() {
        check(Kind::Uint, "0", Ok(Value::Uint(0)));
        check(Kind::Uint, "1572864", Ok(Value::Uint(1_572_864)));
        check(Kind::Uint, "0x10", Ok(Value::Uint(16)));
        check(Kind::Uint, "010", Ok(Value::Uint(8)));
        check(Kind::Uint, "0b11", Ok(Value::Uint(3)));
        check(Kind::Uint, "0x1_0", Ok(Value::Uint(16)));
        check(Kind::Uint, "1_0", Ok(Value::Uint(10)));
        check(Kind::Uint, "10_", Err(ValueError::NotNumber));
        check(Kind::Uint, "+1", Err(ValueError::NotNumber));
        check(Kind::Uint, "-1", Err(ValueError::NotNumber));
        check(Kind::Uint, "", Err(ValueError::NotNumber));
        check(
            Kind::Uint,
            "18446744073709551616",
            Err(ValueError::OutOfRange),
        );
        check(Kind::Uint32, "4294967295", Ok(Value::Uint(4_294_967_295)));
        check(Kind::Uint32, "4294967296", Err(ValueError::OutOfRange));
        check(Kind::Int, "-1", Ok(Value::Int(-1)));
        check(Kind::Int, "-9223372036854775808", Ok(Value::Int(i64::MIN)));
        check(
            Kind::Int,
            "9223372036854775808",
            Err(ValueError::OutOfRange),
        );
        check(Kind::Int, "--1", Err(ValueError::NotNumber));
        check(Kind::Size, "0x1B", Ok(Value::Uint(27)));
        check(Kind::Size, "400MB", Ok(Value::Uint(400_000_000)));
        check(Kind::Size, "8G", Err(SizeError::Malformed.into()));
        check(Kind::SignedSize, "8GiB", Ok(Value::Int(8 << 30)));
        check(Kind::SignedSize, "-1", Ok(Value::Int(-1)));
    }

    /// Goal: a file's numbers were read otherwise than by etcd: `0100` as 100, and `1e2` not at all.
    #[test]
    fn numbers_of_a_file_are_those_of_etcd() {
        #[track_caller]
        fn check(kind: Kind, text: &str, expected: Result<Value, ValueError>) {
            assert_eq!(Value::parse_yaml(kind, text), expected, "{text}");
        }
        for (text, number) in [
            ("1e2", 100),
            ("0100", 64),
            ("08", 8),
            ("0x10", 16),
            ("1_000", 1_000),
            ("+5", 5),
            ("100.0", 100),
            (".5e1", 5),
            ("1e19", 10_000_000_000_000_000_000),
            ("0_", 0),
        ] {
            check(Kind::Uint, text, Ok(Value::Uint(number)));
        }
        check(Kind::Int, "-0100", Ok(Value::Int(-64)));
        check(Kind::Int, "8e9", Ok(Value::Int(8_000_000_000)));
        check(Kind::SignedSize, "8e9", Ok(Value::Int(8_000_000_000)));
        check(Kind::Size, "1.5 GB", Ok(Value::Uint(1_500_000_000)));
        check(Kind::Duration, "5e9", Ok(Value::Duration(5_000_000_000)));
        check(Kind::Duration, "5s", Ok(Value::Duration(5_000_000_000)));
        check(Kind::Bool, "off", Ok(Value::Bool(false)));
        check(Kind::Uint, "1e21", Err(ValueError::OutOfRange));
        for text in [
            "1.5", "1:30", "1,000", "-1", "inf", "nan", "", "100ms", "e", "--1",
        ] {
            check(Kind::Uint, text, Err(ValueError::NotNumber));
        }
    }

    /// Goal: exactly Go's spellings of a boolean.
    #[test]
    fn booleans() {
        check(Kind::Bool, "T", Ok(Value::Bool(true)));
        check(Kind::Bool, "False", Ok(Value::Bool(false)));
        check(Kind::Bool, "yes", Err(ValueError::NotBool));
        check(Kind::Bool, "", Err(ValueError::NotBool));
    }
}
