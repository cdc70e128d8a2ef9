//! Choice of keys, and their bytes.

use core::fmt::NumBuffer;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Default size of a key.
pub(crate) const KEY_BYTES: usize = 24;
pub(crate) const PREFIX_DEFAULT: &str = "kontiki-load/";

/// Key space of a run.
#[derive(Clone, Debug, PartialEq, clap::Args, Serialize, Deserialize)]
pub struct KeySpec {
    /// Number of keys.
    #[arg(long = "keys", default_value_t = 100_000)]
    pub count: u64,
    /// Bytes of a key. A large number of keys may need more.
    #[arg(long = "key-size", value_name = "BYTES", default_value_t = KEY_BYTES)]
    pub size_bytes: usize,
    /// Prefix of every key. Unless it contains kontiki-load, kontiki-load/ is appended.
    #[arg(long, default_value = PREFIX_DEFAULT, value_parser = own_prefix)]
    pub prefix: String,
    /// Order of keys: sequential, uniform, zipfian, or zipfian:EXPONENT.
    #[arg(long, value_parser = key_order, default_value = "uniform")]
    pub order: KeyOrder,
}

impl KeySpec {
    /// Creates a key space of `count` keys, used with the same probability.
    pub fn uniform(prefix: &str, count: u64) -> KeySpec {
        KeySpec {
            count,
            size_bytes: KEY_BYTES,
            prefix: prefix.to_owned(),
            order: KeyOrder::Uniform,
        }
    }

    pub(crate) fn key_bytes(&self) -> usize {
        self.prefix.len() + key_digits(self)
    }
}

/// Parses `--prefix`. The name of this program in every key keeps loads and `clean` away from the keys of applications.
pub(crate) fn own_prefix(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("it must not be empty"),
        _ if text.contains("kontiki-load") => Ok(text.to_owned()),
        _ => Ok(format!("{text}{PREFIX_DEFAULT}")),
    }
}

/// Order in which keys are used.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum KeyOrder {
    /// Ascending, again and again.
    Sequential,
    /// All with the same probability.
    Uniform,
    /// The k-th most frequent key with a probability proportional to 1 / k^exponent. Frequent keys are scattered over
    /// the key space.
    Zipfian {
        /// Above zero.
        exponent: f64,
    },
}

impl fmt::Display for KeyOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyOrder::Sequential => f.write_str("sequential"),
            KeyOrder::Uniform => f.write_str("uniform"),
            KeyOrder::Zipfian { exponent } => write!(f, "zipfian:{exponent}"),
        }
    }
}

pub(super) fn key_order(text: &str) -> Result<KeyOrder, String> {
    let exponent = match text {
        "sequential" => return Ok(KeyOrder::Sequential),
        "uniform" => return Ok(KeyOrder::Uniform),
        "zipfian" => "0.99",
        other => other
            .strip_prefix("zipfian:")
            .ok_or("expected sequential, uniform, zipfian or zipfian:EXPONENT")?,
    };
    match exponent.parse() {
        Ok(exponent) if exponent > 0.0 && exponent <= 10.0 => Ok(KeyOrder::Zipfian { exponent }),
        _ => Err(format!(
            "{exponent} is not an exponent above 0 and at most 10"
        )),
    }
}

/// Prime factor that scatters ranks over the key space without collisions.
const SCATTER: u64 = 2_654_435_761;

/// Key chooser of one thread.
#[derive(Clone, Debug)]
pub(crate) struct KeyPicker {
    count: u64,
    pick: Pick,
}

#[derive(Clone, Debug)]
enum Pick {
    Sequential { next: u64, step: u64 },
    Uniform,
    Zipfian(Zipf),
}

impl KeyPicker {
    /// Creates the state of one of `worker_count` threads.
    pub(crate) fn new(spec: &KeySpec, worker: u64, worker_count: u64) -> KeyPicker {
        let pick = match spec.order {
            KeyOrder::Sequential => Pick::Sequential {
                next: worker,
                step: worker_count,
            },
            KeyOrder::Uniform => Pick::Uniform,
            KeyOrder::Zipfian { exponent } => Pick::Zipfian(Zipf::new(spec.count, exponent)),
        };
        KeyPicker {
            count: spec.count,
            pick,
        }
    }

    pub(crate) fn next(&mut self, random: &mut fastrand::Rng) -> u64 {
        match &mut self.pick {
            Pick::Sequential { next, step } => {
                let key = *next % self.count;
                *next = next.wrapping_add(*step);
                key
            }
            Pick::Uniform => random.u64(0..self.count),
            Pick::Zipfian(zipf) => scattered(zipf.rank(random), self.count),
        }
    }
}

/// Returns the key of a rank. No two ranks below `count` have the same key.
pub(super) fn scattered(rank: u64, count: u64) -> u64 {
    (u128::from(rank) * u128::from(SCATTER) % u128::from(count)) as u64
}

/// Zipf distribution by rejection and inversion (Hoermann and Derflinger, 1996), in constant time without a table.
#[derive(Clone, Debug)]
struct Zipf {
    count: f64,
    exponent: f64,
    integral_first: f64,
    integral_last: f64,
    near: f64,
}

impl Zipf {
    fn new(count: u64, exponent: f64) -> Zipf {
        let count = count as f64;
        let mut zipf = Zipf {
            count,
            exponent,
            integral_first: 0.0,
            integral_last: 0.0,
            near: 0.0,
        };
        zipf.integral_first = zipf.integral(1.5) - 1.0;
        zipf.integral_last = zipf.integral(count + 0.5);
        zipf.near = 2.0 - zipf.inverse(zipf.integral(2.5) - zipf.height(2.0));
        zipf
    }

    /// Returns a rank, counted from zero.
    fn rank(&self, random: &mut fastrand::Rng) -> u64 {
        loop {
            let u = self.integral_last + random.f64() * (self.integral_first - self.integral_last);
            let x = self.inverse(u);
            let rank = x.round().clamp(1.0, self.count);
            if rank - x <= self.near || u >= self.integral(rank + 0.5) - self.height(rank) {
                return rank as u64 - 1;
            }
        }
    }

    fn height(&self, x: f64) -> f64 {
        x.powf(-self.exponent)
    }

    /// Returns the integral of the height; the logarithm for an exponent of one.
    fn integral(&self, x: f64) -> f64 {
        let power = 1.0 - self.exponent;
        if power.abs() < 1e-9 {
            x.ln()
        } else {
            (x.powf(power) - 1.0) / power
        }
    }

    fn inverse(&self, y: f64) -> f64 {
        let power = 1.0 - self.exponent;
        if power.abs() < 1e-9 {
            y.exp()
        } else {
            (1.0 + y * power).max(0.0).powf(1.0 / power)
        }
    }
}

/// Writes a key: the prefix, and the number with leading zeros.
pub(crate) fn write_key(out: &mut Vec<u8>, spec: &KeySpec, key: u64) {
    out.clear();
    out.extend_from_slice(spec.prefix.as_bytes());
    let mut buffer = NumBuffer::new();
    let digits = key.format_into(&mut buffer);
    out.resize(
        out.len() + key_digits(spec).saturating_sub(digits.len()),
        b'0',
    );
    out.extend_from_slice(digits.as_bytes());
}

/// Returns the digits of each key's number. All keys have the same length, so that they sort like the numbers.
fn key_digits(spec: &KeySpec) -> usize {
    let needed = spec
        .count
        .saturating_sub(1)
        .checked_ilog10()
        .map_or(1, |digits| digits as usize + 1);
    spec.size_bytes
        .saturating_sub(spec.prefix.len())
        .max(needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(count: u64, size_bytes: usize, order: KeyOrder) -> KeySpec {
        KeySpec {
            count,
            size_bytes,
            prefix: "load/".into(),
            order,
        }
    }

    /// Goal: keys have the size asked for, or what their number needs, and sort as their numbers do.
    #[test]
    fn key_bytes() {
        let check = |count, size_bytes, key, expected: &str| {
            let mut out = Vec::new();
            write_key(&mut out, &spec(count, size_bytes, KeyOrder::Uniform), key);
            assert_eq!(String::from_utf8(out).expect("text"), expected);
        };
        check(1000, 16, 42, "load/00000000042");
        check(1000, 16, 0, "load/00000000000");
        check(1000, 1, 42, "load/042");
        check(1, 1, 0, "load/0");
        check(u64::MAX, 1, u64::MAX - 1, "load/18446744073709551614");
    }

    fn frequencies(order: KeyOrder, picks: usize) -> Vec<u32> {
        let mut random = fastrand::Rng::with_seed(5);
        let mut picker = KeyPicker::new(&spec(1000, 1, order), 0, 1);
        let mut seen = vec![0; 1000];
        for _ in 0..picks {
            seen[picker.next(&mut random) as usize] += 1;
        }
        seen.sort_unstable_by(|a, b| b.cmp(a));
        seen
    }

    /// Goal: orders are read as the help says, and nothing else.
    #[test]
    fn names_of_orders() {
        assert_eq!(
            key_order("zipfian:1.2"),
            Ok(KeyOrder::Zipfian { exponent: 1.2 })
        );
        assert!(key_order("zipfian:0").is_err() && key_order("random").is_err());
    }

    /// Goal: each order has the shape that it says.
    #[test]
    fn orders() {
        assert!(
            frequencies(KeyOrder::Sequential, 3000)
                .iter()
                .all(|count| *count == 3)
        );
        let uniform = frequencies(KeyOrder::Uniform, 100_000);
        assert!(uniform[0] < 150 && uniform[999] > 55, "{uniform:?}");
        for exponent in [0.8, 1.0, 1.2] {
            let zipf = frequencies(KeyOrder::Zipfian { exponent }, 1_000_000);
            for rank in [2, 4, 10_usize] {
                let ratio = f64::from(zipf[0]) / f64::from(zipf[rank - 1]);
                let expected = (rank as f64).powf(exponent);
                assert!(
                    (ratio / expected - 1.0).abs() < 0.1,
                    "{exponent} {rank}: {ratio} is not {expected}"
                );
            }
        }
    }

    /// Goal: two threads go through all keys in turn, without meeting.
    #[test]
    fn lanes_share_the_sequence() {
        let spec = spec(10, 1, KeyOrder::Sequential);
        let mut random = fastrand::Rng::with_seed(1);
        let mut worker_count = [KeyPicker::new(&spec, 0, 2), KeyPicker::new(&spec, 1, 2)];
        let picks: Vec<u64> = (0..10)
            .map(|turn| worker_count[turn % 2].next(&mut random))
            .collect();
        assert_eq!(picks, (0..10).collect::<Vec<_>>());
    }
}
