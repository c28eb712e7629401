//! Responses with one JSON value on each line, which a task writes as fast as the client reads.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use tokio::sync::mpsc;

use crate::http::JSON_LINES;
use crate::model::{ApiError, ErrorCode, Line};

const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// Proxies close silent connections, so a stream sends an empty line after this time.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(super) struct LineWriter(mpsc::Sender<Vec<u8>>);

impl LineWriter {
    /// Fails once the client has gone, or has stopped reading.
    pub(super) async fn write(&self, lines: Vec<u8>) -> Result<(), ApiError> {
        let gone = |_| ApiError::new(ErrorCode::Unavailable, "the client has gone");
        self.0.send_timeout(lines, WRITE_TIMEOUT).await.map_err(gone)
    }

    pub(super) async fn write_line(&self, line: &Line) -> Result<(), ApiError> {
        self.write(encode(line)).await
    }
}

pub(super) fn encode(line: &Line) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(line).expect("all keys of the model are strings");
    bytes.push(b'\n');
    bytes
}

/// An error of `write` becomes the last line.
pub(super) fn respond<F: Future<Output = Result<(), ApiError>> + Send + 'static>(
    write: impl FnOnce(LineWriter) -> F,
) -> Response {
    let (sender, mut receiver) = mpsc::channel(1);
    let writer = LineWriter(sender);
    let write = write(writer.clone());
    tokio::spawn(async move {
        tokio::select! {
            () = writer.0.closed() => (),
            result = write => if let Err(error) = result {
                drop(writer.write_line(&Line::Error(error)).await);
            },
        }
    });
    let chunks = stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|chunk| chunk.map(Ok::<_, Infallible>))
    });
    let headers = [("content-type", JSON_LINES), ("x-accel-buffering", "no")];
    (headers, Body::from_stream(chunks)).into_response()
}
