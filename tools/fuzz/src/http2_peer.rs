//! HTTP/2 beside the `h2` crate: each side understands the other, whatever the sizes, windows and cuts.
//!
//! The input is a row of numbers of two bytes: the role and the header table, both windows, the size of the pipe, and the
//! size of each call.

#[path = "../../../src/http2/tests/other_side/exchange.rs"]
mod exchange;

use exchange::{Exchange, call_h2, run, serve_h2};

/// Sizes of the header table of `h2`.
const TABLE_BYTES: [u32; 4] = [0, 100, 4_096, 65_536];
const CALLS_MAX: usize = 12;
/// Smaller windows and pipes only take longer.
const WINDOW_BYTES_MIN: u32 = 1_000;
const PIPE_BYTES_MIN: usize = 50;

pub(crate) fn check(data: &[u8]) {
    let numbers = data.as_chunks().0.iter();
    let numbers: Vec<u16> = numbers.map(|number| u16::from_le_bytes(*number)).collect();
    let [choice, window, peer_window, pipe_bytes, bodies @ ..] = &numbers[..] else {
        return;
    };
    let exchange = Exchange {
        bodies: bodies
            .iter()
            .take(CALLS_MAX)
            .map(|size| usize::from(*size))
            .collect(),
        window: WINDOW_BYTES_MIN + u32::from(*window),
        peer_window: WINDOW_BYTES_MIN + u32::from(*peer_window),
        table_bytes: TABLE_BYTES[usize::from(choice / 2 % 4)],
        pipe_bytes: PIPE_BYTES_MIN + usize::from(*pipe_bytes),
    };
    if choice % 2 == 0 {
        run(serve_h2(exchange));
    } else {
        run(call_h2(exchange));
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let rows: [&[u16]; 6] = [
        &[4, 65_435, 65_435, 65_535, 0, 5, 300],
        &[5, 65_435, 65_435, 65_535, 0, 5, 300],
        &[0, 900, 900, 10, 1, 2_000],
        &[1, 900, 900, 10, 1, 2_000],
        &[6, 10_000, 60_000, 9_000, 65_535, 20_000, 65_535],
        &[7, 60_000, 10_000, 9_000, 65_535, 20_000, 65_535],
    ];
    let bytes = |row: &[u16]| row.iter().flat_map(|number| number.to_le_bytes()).collect();
    rows.map(bytes).into()
}
