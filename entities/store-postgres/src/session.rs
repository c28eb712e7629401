//! What a connection sets up once, if it has a server session to itself.
//!
//! Behind a pooler, each transaction can run in another session, which other clients use too. A
//! setting would leak to them, and a prepared statement would be missing or be theirs. So each
//! connection first finds out whether it is direct. A server announces its process id at the login,
//! for cancel requests. A pooler must route those requests itself, so it announces an id of its
//! own.

use std::collections::HashMap;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{Client, Error, SimpleQueryMessage, Statement};

#[derive(Default)]
pub(crate) enum Session {
    /// No procedure has run on this connection yet.
    #[default]
    Unknown,
    /// Each transaction applies the settings, and each statement is parsed anew.
    Shared,
    /// The session has the settings, and these prepared calls by the names of their procedures.
    Own(HashMap<&'static str, Statement>),
}

impl Session {
    /// Applies the settings if the connection is direct. Takes one round trip.
    pub(crate) async fn set_up(client: &Client, schema: &str) -> Result<Self, Error> {
        let Some(process) = announced_process(client) else { return Ok(Self::Shared) };
        let query =
            format!("SELECT {schema}.ordu_configure(false) WHERE pg_backend_pid() = {process}");
        let messages = client.simple_query(&query).await?;
        let is_direct =
            messages.iter().any(|message| matches!(message, SimpleQueryMessage::Row(_)));
        Ok(if is_direct { Self::Own(HashMap::new()) } else { Self::Shared })
    }
}

/// The client reveals the process id only in a cancel request, so this writes one into memory.
fn announced_process(client: &Client) -> Option<i32> {
    let mut request = Vec::new();
    client.cancel_token().cancel_query_raw(Recorder(&mut request), SkipTls).now_or_never()?.ok()?;
    // The length and the code of the request come first.
    Some(i32::from_be_bytes(*request.get(8..)?.first_chunk()?))
}

/// Plays a server that agrees to TLS, and keeps what the client writes.
struct Recorder<'a>(&'a mut Vec<u8>);

/// Continues without a handshake.
struct SkipTls;

impl<'a> TlsConnect<Recorder<'a>> for SkipTls {
    type Stream = Recorder<'a>;
    type Error = io::Error;
    type Future = Ready<io::Result<Recorder<'a>>>;

    fn connect(self, recorder: Recorder<'a>) -> Self::Future {
        recorder.0.clear();
        ready(Ok(recorder))
    }
}

impl TlsStream for Recorder<'_> {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for Recorder<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        buffer.put_slice(b"S");
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Recorder<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
