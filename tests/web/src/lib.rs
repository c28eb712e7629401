//! What the service and its clients say to each other, as JSON in WebSocket messages.

use serde::{Deserialize, Serialize};

/// Each request gets one [`Response`], other than `GoAway`.
#[derive(Debug, Deserialize, Serialize)]
pub enum Request {
    /// Creates a room.
    Open(u32),
    /// Sends this room a one-way message.
    Post(u32),
    /// Asks what this room has seen.
    Report(u32),
}

/// A message of the service.
#[derive(Debug, Deserialize, Serialize)]
pub enum Response {
    /// The request has succeeded.
    Done,
    /// The answer to [`Request::Report`].
    Report(Report),
    /// The request has failed with this error.
    Failed(String),
    /// The node is about to leave. The client should await its open request, and then close.
    GoAway,
}

/// What a room has seen since it was created.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Report {
    /// The number of one-way messages.
    pub posts: u64,
    /// How often its timer has fired.
    pub rings: u64,
    /// How often it has moved.
    pub moves: u64,
    /// The messages and timers that came twice or out of order.
    pub mistakes: Vec<String>,
}
