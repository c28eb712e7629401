//! Runs a handshake over a stream.

use std::io;

use ordu_core::internal::connection::{
    ConnectError, Handshake, MESSAGE_BYTES_MAX, Peer, Statement, Step, Verdict,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Runs the dialer's side of a handshake until it knows the peer.
pub(crate) async fn introduce<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    handshake: &mut Handshake,
) -> Result<Peer, ConnectError> {
    let Step::State(peer) = advance(stream, handshake, |_| Ok(())).await? else {
        unreachable!("a dialer's first step is to state its sessions");
    };
    Ok(peer)
}

/// Completes the dialer's side of a handshake.
pub(crate) async fn state<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    handshake: &mut Handshake,
    statement: &Statement,
) -> Result<Verdict, ConnectError> {
    handshake.state(statement);
    let Step::Answered(verdict) = advance(stream, handshake, |_| Ok(())).await? else {
        unreachable!("a dialer's second step is the answer");
    };
    Ok(verdict)
}

/// Exchanges messages of `handshake` over `stream` until the caller must perform a step.
///
/// Sends all output of the handshake before it returns, even on an error. The caller must send the
/// output of [`Handshake::decide`] itself. `check` runs before and after each input. Its error
/// ends the handshake without further output.
pub(crate) async fn advance<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    handshake: &mut Handshake,
    mut check: impl FnMut(&Handshake) -> Result<(), ConnectError>,
) -> Result<Step, ConnectError> {
    let mut bytes = [0; MESSAGE_BYTES_MAX];
    let mut read = 0;
    loop {
        check(handshake)?;
        let step = handshake.handle(&bytes[..read]);
        let output = handshake.take_output();
        check(handshake)?;
        if !output.is_empty() {
            let sent = send(stream, &output).await;
            // If the handshake failed, return its error instead of a failure to send the alert.
            if step.is_ok() {
                sent?;
            }
        }
        match step? {
            Step::Read => (),
            step @ (Step::State(_) | Step::Decide(..) | Step::Answered(_)) => return Ok(step),
        }
        read = stream.read(&mut bytes).await?;
        if read == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
}

pub(crate) async fn send<S: AsyncWrite + Unpin>(stream: &mut S, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}
