//! Clients that read the begin of a response, and the rest only when the test lets them.

use std::net::SocketAddr;

use kontiki_harness::client::{CallError, CallStream, Client};
use prost::Message;
use tokio::io::{AsyncReadExt, BufReader, DuplexStream, copy, copy_buf, duplex, split};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;

use super::group::Group;

/// Bytes that a client reads before it stalls, and the size of its buffers.
const BUFFER_BYTES: usize = 64 << 10;

/// Lets a stalled connection continue. Dropping it closes that connection.
pub(super) struct Resume(oneshot::Sender<()>);

impl Resume {
    pub(super) fn resume(self) {
        // The member may have closed the connection.
        let _ = self.0.send(());
    }
}

/// Opens a connection that stops reading its socket after the first bytes.
pub(super) async fn connect(address: SocketAddr) -> (DuplexStream, Resume) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .set_recv_buffer_size(BUFFER_BYTES as u32)
        .expect("a size");
    let socket = socket.connect(address).await.expect("a connection");
    socket.set_nodelay(true).expect("an option");
    let ((near, far), (resume, resumed)) = (duplex(BUFFER_BYTES), oneshot::channel());
    tokio::task::spawn_local(async move {
        let (from_member, mut to_member) = socket.into_split();
        let (mut from_client, mut to_client) = split(far);
        let mut from_member = BufReader::with_capacity(BUFFER_BYTES, from_member);
        let download = async {
            let mut first = (&mut from_member).take(BUFFER_BYTES as u64);
            copy_buf(&mut first, &mut to_client).await?;
            if first.limit() == 0 && resumed.await.is_ok() {
                copy_buf(&mut from_member, &mut to_client).await?;
            }
            std::io::Result::Ok(())
        };
        // The client sees any error as the end of its connection.
        tokio::select! {
            _ = download => {}
            _ = copy(&mut from_client, &mut to_member) => {}
        }
    });
    (near, Resume(resume))
}

/// Call over gRPC whose client has stalled.
pub(super) struct StalledCall {
    stream: Result<CallStream, CallError>,
    resume: Resume,
}

impl StalledCall {
    /// Calls the first member on a new connection. Returns when the response has begun, or the call has failed.
    pub(super) async fn begin(
        group: &Group,
        path: &'static str,
        request: &impl Message,
    ) -> StalledCall {
        let address = group.options[0].client_address();
        let (connection, resume) = connect(address).await;
        let client = Client::over(connection, address, "http").await;
        let stream = client
            .expect("a connection")
            .open(path, request, true)
            .await;
        StalledCall { stream, resume }
    }

    pub(super) fn resume(self) -> Result<CallStream, CallError> {
        self.resume.resume();
        self.stream
    }

    /// Reads the rest of the response.
    pub(super) async fn finish<A: Message + Default>(self) -> Result<Vec<A>, CallError> {
        read_to_end(self.resume()?).await
    }
}

/// Returns all messages of a response.
pub(super) async fn read_to_end<A: Message + Default>(
    stream: CallStream,
) -> Result<Vec<A>, CallError> {
    let mut messages = Vec::new();
    read_each(stream, |message| messages.push(message)).await?;
    Ok(messages)
}

/// Passes on each message of a response, and returns its status.
pub(super) async fn read_each<A: Message + Default>(
    mut stream: CallStream,
    mut take: impl FnMut(A),
) -> Result<(), CallError> {
    while let Some(message) = stream.next().await {
        take(message);
    }
    assert_eq!(stream.skip_to_end().await?, 0, "a message is invalid");
    Ok(())
}

pub(super) fn says(error: &CallError, text: &str) -> bool {
    error.to_string().contains(text)
}

/// Returns whether a call has waited too long for its turn, so that its client may repeat it.
pub(super) fn is_overload(error: &CallError) -> bool {
    says(error, "too many requests") || says(error, "request timed out")
}

/// Returns whether a member may end a call in this way while stalled clients hold its memory.
pub(super) fn may_end_stalled(error: &CallError) -> bool {
    matches!(error, CallError::Broken(_)) || is_overload(error)
}
