//! The client side of Kontiki's programs. Internal to Kontiki, without a stable interface.
//!
//! Commands, the relay, the gateway and the load tool share it. A [`Client`] has the endpoints and the login. Its
//! [`Channel`] speaks the same HTTP/2 as the server side, without a runtime. Calls, lookups and reads of files block their
//! thread, so no core may make them.

pub mod addresses;
pub mod advice;
pub mod duration;
pub mod flags;
pub mod metrics;
pub mod shell;
pub mod size;
pub mod ssh;

mod calls;
mod channel;
mod cluster;
mod dialer;
mod error;
mod fragments;
pub mod identity;
mod line;
mod migration;
mod page;
mod response;
mod retry;

use std::io;

pub use kontiki_engine::base::url::Url;
use kontiki_engine::raft::ReadMode;
use kontiki_etcd::api::admin;
use kontiki_etcd::api::pb::kontiki as pb;
pub use kontiki_etcd::api::status::Code;

pub use self::calls::{Request, Response};
pub use self::channel::{Channel, ChannelSettings, KeepAlive};
pub use self::cluster::{Client, Fallback, Settings, at_all, in_parallel};
pub use self::error::{CallError, ClientError};
pub use self::line::time_left;
pub use self::migration::Unstarted;
pub use self::response::ResponseFields;
pub use self::retry::{NEVER, Retry, TICK, now, wait};
pub use kontiki_host::clock::pause;
use kontiki_host::permission;
use kontiki_host::tls::TlsError;

/// Longest reason of a refusal that is printed, in characters.
const CLIENT_REASON_CHARS_MAX: usize = 512;

/// Returns a member's current mode of linearizable reads.
pub fn read_mode(client: &mut Client) -> Result<ReadMode, ClientError> {
    mode(client.call(&pb::ReadModeRequest {})?)
}

/// Changes that mode for the whole cluster. A retry is safe.
pub fn set_read_mode(client: &mut Client, wanted: ReadMode) -> Result<ReadMode, ClientError> {
    let request = pb::SetReadModeRequest {
        mode: admin::number(wanted),
    };
    mode(client.call(&request)?)
}

fn mode(answer: pb::ReadModeResponse) -> Result<ReadMode, ClientError> {
    admin::mode(answer.mode).ok_or(ClientError::Nonsense)
}

/// Returns the text of an error. If a key or certificate is not readable, adds its owner and the remedy.
pub fn tls_error_text(error: &TlsError) -> String {
    if let TlsError::File { path, .. } = error
        && let Err(denied) = std::fs::File::open(path)
        && denied.kind() == io::ErrorKind::PermissionDenied
    {
        return format!("{}: {}", path.display(), permission::explain(path, denied));
    }
    error.to_string()
}

/// Makes a text of the peer fit for a terminal: of limited length, and without control characters.
pub fn shown(text: &str) -> String {
    let visible = |letter: char| match letter {
        // What turns the direction of the text around it.
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            char::REPLACEMENT_CHARACTER
        }
        letter if letter.is_control() => char::REPLACEMENT_CHARACTER,
        letter => letter,
    };
    text.chars()
        .take(CLIENT_REASON_CHARS_MAX)
        .map(visible)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
    use kontiki_host::tls::access::ClientAccess;

    /// No connection on loopback takes so long.
    const PATIENCE: Duration = Duration::from_secs(3);

    /// Goal: what is shown of a text has an end and moves no cursor.
    #[test]
    fn shown_texts() {
        assert_eq!(shown("no \u{e9} is left"), "no \u{e9} is left");
        assert_eq!(shown("\u{1b}[2J\n"), "\u{fffd}[2J\u{fffd}");
        assert_eq!(shown("\u{202e}a\u{2069}"), "\u{fffd}a\u{fffd}");
        let long = "\u{e9}".repeat(CLIENT_REASON_CHARS_MAX + 1);
        assert_eq!(shown(&long).chars().count(), CLIENT_REASON_CHARS_MAX);
    }

    /// Goal: peers that are silent, or say nothing without end, are left.
    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a peer on a thread of its own, which blocks, and whose port is any"
    )]
    fn endless_peers() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let member = Url::parse(&format!("http://{address}")).expect("a URL");
        let ask = |call_time| {
            let access = ClientAccess {
                call_time,
                ..ClientAccess::default()
            };
            read_mode(&mut Client::without_retries(&member, &access)?)
        };
        let talk = |noise: Vec<u8>| {
            let listener = listener.try_clone().expect("another handle");
            std::thread::spawn(move || {
                let (mut peer, _) = listener.accept().expect("it connects");
                let _ = peer.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]);
                while !noise.is_empty() && peer.write_all(&noise).is_ok() {}
                // Until the client leaves.
                let _ = peer.read_to_end(&mut Vec::new());
            })
        };
        let call = |noise| {
            let talking = talk(noise);
            let answer = ask(PATIENCE / 10);
            talking.join().expect("its peer has gone");
            answer
        };
        let answer = call(Vec::new());
        assert!(matches!(answer, Err(ClientError::Late)), "{answer:?}");
        let unknown_frames = [0, 0, 0, 0xfa, 0, 0, 0, 0, 0].repeat(8 << 10);
        let answer = call(unknown_frames);
        assert!(matches!(answer, Err(ClientError::Http2(_))), "{answer:?}");
        let answer = ask(Duration::ZERO);
        assert!(matches!(answer, Err(ClientError::Late)), "{answer:?}");
    }
}
