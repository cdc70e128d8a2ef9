//! Both sides against the `h2` crate: each understands the other, whatever the sizes, windows and cuts.

mod exchange;

use kontiki_http2::{Connection, Event, Settings};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use exchange::{Exchange, NOW, Text, call_h2, run, serve_h2};

fn exchanges() -> impl Strategy<Value = Exchange> {
    let bodies = prop::collection::vec(0..200_000_usize, 1..12);
    let window = 1_000..200_000_u32;
    let table_bytes = prop::sample::select(vec![0, 100, 4_096, 65_536]);
    (bodies, window.clone(), window, table_bytes, 1..70_000_usize).prop_map(
        |(bodies, window, peer_window, table_bytes, pipe_bytes)| Exchange {
            bodies,
            window,
            peer_window,
            table_bytes,
            pipe_bytes,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    /// Goal: a client of h2 gets back what it has sent.
    #[test]
    fn server(exchange in exchanges()) {
        run(serve_h2(exchange));
    }

    /// Goal: a server of h2 understands this crate's client.
    #[test]
    fn client(exchange in exchanges()) {
        run(call_h2(exchange));
    }

    /// Goal: no bytes cause a panic, in either role and however they are cut.
    #[test]
    fn random_bytes(frames in prop::collection::vec((0..11_u8, any::<u8>(), 0..8_u32, prop::collection::vec(any::<u8>(), 0..40)), 0..60), is_server: bool) {
        let settings = Settings::default();
        let mut connection = if is_server {
            Connection::<Text>::server(settings, NOW)
        } else {
            Connection::<Text>::client(settings, NOW)
        };
        let mut bytes = if is_server { kontiki_http2::PREFACE.to_vec() } else { Vec::new() };
        bytes.extend([0, 0, 0, 4, 0, 0, 0, 0, 0]);
        for (kind, flags, stream, payload) in frames {
            bytes.extend([0, 0, payload.len() as u8, kind, flags]);
            bytes.extend(stream.to_be_bytes());
            bytes.extend(payload);
        }
        let mut input = &bytes[..];
        while let Ok(Some(event)) = connection.poll(&mut input, NOW) {
            if let Event::Head { stream, .. } = event {
                connection.send_data(stream, &[1; 100], true);
            }
        }
    }
}
