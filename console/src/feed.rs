//! Sends snapshots and updates to all open pages.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use axum::body::Bytes;
use futures_util::stream::{self, Stream};
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::live::Live;
use crate::live::recording::Extent;
use crate::model::{ApiError, ErrorCode, Snapshot, Update};

const STREAMS_MAX: usize = 32;
/// The shortest and the longest interval between two updates.
const INTERVAL: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The latest snapshot, or why there is none; `None` before the first one.
type Latest = Option<Result<Arc<Frame>, ApiError>>;

/// A snapshot, with the server-sent events that all streams share.
struct Frame {
    number: u64,
    snapshot: Snapshot,
    /// The difference from the previous frame.
    update: Option<Bytes>,
    /// The whole snapshot, encoded when the first stream needs it.
    whole: OnceLock<Bytes>,
}

/// Computes each update once for all streams. It has a task only while a stream is open.
///
/// Only the latest frame exists. A stream that has missed a frame sends the whole snapshot, so a
/// slow reader has no queue.
pub(crate) struct Feed {
    live: Arc<Live>,
    is_for_operators: bool,
    /// The channel, which the task owns.
    channel: Mutex<Weak<watch::Sender<Latest>>>,
}

impl Feed {
    pub(crate) fn new(live: Arc<Live>, is_for_operators: bool) -> Self {
        Self { live, is_for_operators, channel: Mutex::default() }
    }

    /// Returns a snapshot that offers only what the client may do, so that the page shows no button
    /// that would be refused.
    pub(crate) async fn snapshot(&self, extent: Extent) -> Result<Snapshot, ApiError> {
        let mut snapshot = self.live.snapshot(extent).await?;
        if !self.is_for_operators {
            snapshot.can.clear();
        }
        Ok(snapshot)
    }

    /// Opens a stream of server-sent events, which starts with a snapshot. An update follows at
    /// least every few seconds, so proxies don't close the connection as idle.
    pub(crate) async fn open(
        self: &Arc<Self>,
    ) -> Result<impl Stream<Item = Result<Bytes, Infallible>> + use<>, ApiError> {
        let mut latest = self.subscribe()?;
        let first = latest.wait_for(Option::is_some).await.ok().and_then(|first| first.clone());
        first.ok_or_else(|| ApiError::new(ErrorCode::Unavailable, "the node cannot be read"))??;
        latest.mark_changed();
        Ok(stream::unfold((latest, None), |(mut latest, sent): (_, Option<u64>)| async move {
            latest.changed().await.ok()?;
            let frame = latest.borrow_and_update().clone()?.ok()?;
            let follows = sent.is_some_and(|sent| sent + 1 == frame.number);
            let bytes = match frame.update.as_ref().filter(|_| follows) {
                Some(update) => update,
                None => frame.whole.get_or_init(|| encode("snapshot", &frame.snapshot)),
            };
            Some((Ok(bytes.clone()), (latest, Some(frame.number))))
        }))
    }

    fn subscribe(self: &Arc<Self>) -> Result<watch::Receiver<Latest>, ApiError> {
        let mut channel = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(sender) = channel.upgrade() else {
            let (sender, receiver) = watch::channel(None);
            let sender = Arc::new(sender);
            *channel = Arc::downgrade(&sender);
            tokio::spawn(Arc::clone(self).run(sender));
            return Ok(receiver);
        };
        if STREAMS_MAX <= sender.receiver_count() {
            let message = format!("{STREAMS_MAX} streams are open, the maximum; close a page");
            return Err(ApiError::new(ErrorCode::TooManyStreams, message));
        }
        Ok(sender.subscribe())
    }

    /// Publishes frames until the last stream has closed, or the node cannot be read.
    async fn run(self: Arc<Self>, sender: Arc<watch::Sender<Latest>>) {
        let mut version = None;
        let mut last = None::<Arc<Frame>>;
        while self.has_streams(&sender) {
            let current = Some(self.live.version());
            let began = Instant::now();
            if version != current {
                version = current;
                let snapshot = match self.snapshot(Extent::WithChildren).await {
                    Ok(snapshot) => snapshot,
                    Err(error) => return drop(sender.send_replace(Some(Err(error)))),
                };
                let update = |last: &Frame| Update::between(&last.snapshot, &snapshot);
                let frame = Arc::new(Frame {
                    number: last.as_ref().map_or(0, |last| last.number + 1),
                    update: last.as_ref().map(|last| encode("update", &update(last))),
                    snapshot,
                    whole: OnceLock::new(),
                });
                last = Some(Arc::clone(&frame));
                sender.send_replace(Some(Ok(frame)));
            }
            // In a large cluster, updates take at most a tenth of the time.
            sleep((began.elapsed() * 9).clamp(INTERVAL, INTERVAL_MAX)).await;
        }
    }

    /// Returns whether a stream is open. If not, the next stream starts a new task.
    fn has_streams(&self, sender: &watch::Sender<Latest>) -> bool {
        let mut channel = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        let has_streams = !sender.is_closed();
        if !has_streams {
            *channel = Weak::new();
        }
        has_streams
    }
}

/// Returns a server-sent event. Compact JSON contains no line breaks.
fn encode(event: &str, data: &impl Serialize) -> Bytes {
    let mut bytes = format!("event: {event}\ndata: ").into_bytes();
    serde_json::to_writer(&mut bytes, data).expect("all keys of the model are strings");
    bytes.extend_from_slice(b"\n\n");
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn task_runs_only_while_a_stream_is_open() {
        let node = ordu::test::node().start().await.unwrap();
        node.wait_ready().await.unwrap();
        let feed = Arc::new(Feed::new(Live::start(node), false));
        let has_task = async || {
            sleep(2 * INTERVAL_MAX).await;
            feed.channel.lock().unwrap().upgrade().is_some()
        };
        for _ in 0..2 {
            assert!(!has_task().await, "no page is open");
            let stream = feed.open().await.unwrap();
            assert!(has_task().await, "a page is open");
            drop(stream);
        }
    }
}
