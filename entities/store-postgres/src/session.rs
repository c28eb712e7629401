//! Sets up session state once per connection, unless the connection goes through a pooler.
//!
//! Behind a connection pooler, each transaction can run in a different session, shared with other
//! clients. Settings would leak to those clients, and a prepared statement could be missing or
//! belong to one of them.
//!
//! So each connection first checks whether it is direct. At login, a server announces its process
//! id for use in cancel requests. A pooler has to route those requests itself, so it announces an
//! id of its own. The connection is direct if the announced id equals `pg_backend_pid()`.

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
    /// The settings are applied to the session. Holds the prepared calls, keyed by procedure name.
    Own(HashMap<&'static str, Statement>),
}

impl Session {
    /// Applies the settings if the connection is direct. Takes one round trip.
    pub(crate) async fn set_up(client: &Client, schema: &str) -> Result<Self, Error> {
        let Some(process) = announced_process(client) else { return Ok(Self::Shared) };
        // A transaction cannot change its isolation once it runs a routine, so only a session can
        // choose it.
        let query = format!(
            "SELECT {schema}.ordu_configure(false),
                set_config('default_transaction_isolation', 'read committed', false)
             WHERE pg_backend_pid() = {process}"
        );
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

/// A fake server that agrees to TLS, and records what the client writes.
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
