//! Latencies as HdrHistograms: writable ones, and packed ones for each second.
//!
//! Owns range and precision, which are the same everywhere, so that any two histograms can be added. Packed histograms
//! use HdrHistogram's V2 encoding, which libraries in other languages read. Packed bytes of a file are checked first,
//! so that decoding needs a bounded amount of memory.

use std::borrow::Borrow;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer as HistogramReader, Serializer as _, V2Serializer};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Ten minutes. Longer latencies are recorded as this.
pub const LATENCY_NS_MAX: u64 = 600_000_000_000;

/// Significant decimal digits.
const DIGITS: u8 = 3;

/// HdrHistogram's V2 header: cookie, payload length, offset, digits (4 bytes each), low, high, ratio (8 each).
const HEADER_BYTES: usize = 40;

/// Cookie of an uncompressed V2 encoding.
const V2_COOKIE: u32 = 0x1c84_9303 | 0x10;

/// Histogram in nanoseconds. Needs about 240 KiB, and a few nanoseconds for each record.
#[derive(Clone, PartialEq)]
pub struct Latency(Histogram<u64>);

/// The two parts of a latency that counts from a planned start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyParts {
    /// From the planned start to the sending: the generator woke late, or had too many requests in flight.
    pub lateness: Latency,
    /// From the sending to the response.
    pub service: Latency,
}

impl LatencyParts {
    pub fn add(&mut self, other: &LatencyParts) {
        self.lateness.add(&other.lateness);
        self.service.add(&other.service);
    }
}

/// Read-only histogram of some hundred bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Packed {
    /// Kept beside the encoding, so that few histograms must be unpacked.
    summary: Summary,
    /// Uncompressed V2 encoding.
    encoded: Box<[u8]>,
}

/// Usual figures of a histogram; all zero if it is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    pub count: u64,
    pub mean_ns: u64,
    pub p50_ns: u64,
    pub p90_ns: u64,
    pub p99_ns: u64,
    pub p999_ns: u64,
    pub max_ns: u64,
}

impl Latency {
    /// Creates an empty histogram.
    pub fn new() -> Latency {
        let histogram = Histogram::new_with_bounds(1, LATENCY_NS_MAX, DIGITS);
        Latency(histogram.expect("bounds and digits that a histogram can have"))
    }

    /// Records one latency, at most [`LATENCY_NS_MAX`].
    pub fn record_ns(&mut self, latency_ns: u64) {
        self.0.saturating_record(latency_ns);
    }

    /// Records `count` latencies of one length.
    pub fn record_many_ns(&mut self, latency_ns: u64, count: u64) {
        self.0.saturating_record_n(latency_ns, count);
    }

    /// Removes all values, and keeps the memory.
    pub fn clear(&mut self) {
        self.0.reset();
    }

    /// Adds the values of another histogram.
    pub fn add(&mut self, other: &Latency) {
        self.0
            .add(&other.0)
            .expect("all latencies have the same range");
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the latency that the share `quantile` (0 to 1) did not exceed; zero if empty.
    pub fn quantile_ns(&self, quantile: f64) -> u64 {
        self.0.value_at_quantile(quantile)
    }

    /// Returns many quantiles in one pass; `quantiles` must ascend.
    pub fn quantiles_ns(&self, quantiles: &[f64]) -> Vec<u64> {
        if self.0.is_empty() {
            return vec![0; quantiles.len()];
        }
        self.0
            .value_at_quantiles(quantiles.iter().copied())
            .collect()
    }

    /// Returns the highest latency; zero if empty.
    pub fn max_ns(&self) -> u64 {
        self.0.max()
    }

    pub fn summary(&self) -> Summary {
        let quantiles = self.quantiles_ns(&[0.5, 0.9, 0.99, 0.999]);
        Summary {
            count: self.count(),
            mean_ns: self.0.mean() as u64,
            p50_ns: quantiles[0],
            p90_ns: quantiles[1],
            p99_ns: quantiles[2],
            p999_ns: quantiles[3],
            max_ns: self.max_ns(),
        }
    }

    /// Returns the histogram itself.
    pub fn histogram(&self) -> &Histogram<u64> {
        &self.0
    }

    pub fn pack(&self) -> Packed {
        let mut encoded = Vec::new();
        V2Serializer::new()
            .serialize(&self.0, &mut encoded)
            .expect("memory takes all bytes, and our counts fit");
        Packed {
            summary: self.summary(),
            encoded: encoded.into(),
        }
    }
}

impl<L: Borrow<Latency>> std::iter::Sum<L> for Latency {
    fn sum<I: Iterator<Item = L>>(parts: I) -> Latency {
        let mut sum = Latency::new();
        parts.for_each(|part| sum.add(part.borrow()));
        sum
    }
}

impl Default for Latency {
    fn default() -> Latency {
        Latency::new()
    }
}

impl fmt::Debug for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Latency({:?})", self.summary())
    }
}

impl Default for Packed {
    fn default() -> Packed {
        Latency::new().pack()
    }
}

impl Packed {
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    pub fn unpack(&self) -> Latency {
        decode(&self.encoded).expect("packed here, or checked when it was read")
    }

    pub fn sum<'a>(parts: impl IntoIterator<Item = &'a Packed>) -> Packed {
        // Empty histograms need not be unpacked.
        let filled = parts.into_iter().filter(|part| part.summary.count > 0);
        filled.map(Packed::unpack).sum::<Latency>().pack()
    }

    /// Encodes as text, for result files.
    pub fn to_base64(&self) -> String {
        BASE64.encode(&self.encoded)
    }

    /// Decodes text from a file.
    pub fn from_base64(text: &str) -> Result<Packed, String> {
        let encoded = BASE64
            .decode(text)
            .map_err(|error| format!("not base64: {error}"))?;
        Ok(decode(&encoded)?.pack())
    }
}

impl fmt::Debug for Packed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Packed({:?})", self.summary)
    }
}

/// Checks the header before decoding, because the decoder allocates as much as the header says.
fn decode(encoded: &[u8]) -> Result<Latency, &'static str> {
    const WRONG_LENGTH: &str = "cut short or too long";
    let (header, payload) = encoded.split_at_checked(HEADER_BYTES).ok_or(WRONG_LENGTH)?;
    let u32_at = |at: usize| u32::from_be_bytes(header.as_chunks().0[at / 4]);
    let u64_at = |at: usize| u64::from(u32_at(at)) << 32 | u64::from(u32_at(at + 4));
    let ours = [u64::from(DIGITS), 1, LATENCY_NS_MAX];
    if u32_at(0) != V2_COOKIE || [u64::from(u32_at(12)), u64_at(16), u64_at(24)] != ours {
        return Err("not a histogram of 1 ns to 10 min with 3 digits");
    }
    if usize::try_from(u32_at(4)) != Ok(payload.len()) {
        return Err(WRONG_LENGTH);
    }
    let mut rest = encoded;
    let histogram = HistogramReader::new()
        .deserialize(&mut rest)
        .map_err(|_| "damaged counts")?;
    Ok(Latency(histogram))
}

/// Histogram in a file: figures for people, and the encoding, from which it is read back.
#[derive(Serialize, Deserialize)]
struct Written {
    #[serde(flatten, skip_deserializing)]
    summary: Summary,
    hdr: String,
}

impl Serialize for Packed {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (summary, hdr) = (self.summary, self.to_base64());
        Written { summary, hdr }.serialize(to)
    }
}

impl<'a> Deserialize<'a> for Packed {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Packed, D::Error> {
        Packed::from_base64(&Written::deserialize(from)?.hdr).map_err(D::Error::custom)
    }
}

impl Serialize for Latency {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.pack().serialize(to)
    }
}

impl<'a> Deserialize<'a> for Latency {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Latency, D::Error> {
        Ok(Packed::deserialize(from)?.unpack())
    }
}
