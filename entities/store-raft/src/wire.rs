//! Requests and responses of any size, over the sessions of the node.
//!
//! A message that does not fit into one frame is **parked**: the sender keeps it in memory, and the
//! receiver fetches it in chunks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::config::Runtime;
use ordu::internal::store::{PEER_BYTES_MAX, Peers};
use ordu::{NodeId, Time};
use serde::Serialize;

use crate::locks::lock;
use crate::protocol::{Request, Response, decode, encode, encode_onto};
use crate::runtime::random;

/// The wire format version, which is the first byte of each frame. A request with another version
/// is rejected, with a response in this version.
const FORMAT: u8 = 1;

/// The second byte is the frame type: a whole message, the id and length of a parked message, or
/// the id and offset of a chunk to fetch.
const WHOLE: &[u8] = &[FORMAT, 0];
const PARKED: &[u8] = &[FORMAT, 1];
const FETCH: &[u8] = &[FORMAT, 2];

const SMALL_FRAME_BYTES: usize = 128;

/// How long a parked message waits for its receiver.
const PARKING_TIME: Duration = Duration::from_secs(10);
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const PARKED_BYTES_MAX: usize = 256 << 20;

pub(crate) struct Wire {
    peers: Arc<dyn Peers>,
    runtime: Arc<dyn Runtime>,
    /// The parked messages, keyed by a random id that is sent to the receiver.
    parked: Mutex<BTreeMap<u64, Parked>>,
}

/// A message that waits for its receiver.
struct Parked {
    bytes: Vec<u8>,
    expires_at: Time,
}

impl Wire {
    pub(crate) fn new(peers: Arc<dyn Peers>, runtime: Arc<dyn Runtime>) -> Self {
        Self { peers, runtime, parked: Mutex::default() }
    }

    pub(crate) fn members(&self) -> Option<Vec<NodeId>> {
        self.peers.members()
    }

    pub(crate) async fn call(&self, to: &NodeId, request: &Request, timeout: Duration) -> Response {
        let call = async {
            let frame = self.pack(request, request.weight());
            let frame = self.peers.call(to, &frame, timeout).await?;
            self.unpack(to, &frame).await
        };
        call.await.unwrap_or(Response::Unavailable)
    }

    pub(crate) async fn answer<F: Future<Output = Response>>(
        &self,
        from: &NodeId,
        frame: &[u8],
        handle: impl FnOnce(Request) -> F,
    ) -> Vec<u8> {
        if let Some(format) = frame.first().filter(|format| **format != FORMAT) {
            let reason = format!("a replica cannot read messages of format {format}; upgrade it");
            return self.pack(&Response::Refused(reason), 0);
        }
        if let Some(location) = frame.strip_prefix(FETCH) {
            return decode(location)
                .and_then(|(number, at)| self.part(number, at))
                .unwrap_or_default();
        }
        let Some(request) = self.unpack(from, frame).await else { return Vec::new() };
        self.pack(&handle(request).await, 0)
    }

    /// Drops the messages that their receiver has not fetched in time.
    pub(crate) fn expire(&self) {
        let now = self.runtime.now();
        lock(&self.parked).retain(|_, message| now < message.expires_at);
    }

    /// Returns an empty frame, which counts as a failure, if too much is parked. `weight` estimates
    /// the size of the message.
    fn pack(&self, message: &impl Serialize, weight: usize) -> Vec<u8> {
        let mut frame = Vec::with_capacity(SMALL_FRAME_BYTES + weight);
        frame.extend_from_slice(WHOLE);
        encode_onto(message, &mut frame);
        if frame.len() <= PEER_BYTES_MAX {
            return frame;
        }
        let message = frame.split_off(WHOLE.len());
        let number = random(&*self.runtime);
        let length = message.len();
        let mut parked = lock(&self.parked);
        if PARKED_BYTES_MAX < parked.values().map(|message| message.bytes.len()).sum() {
            return Vec::new();
        }
        parked.insert(
            number,
            Parked { bytes: message, expires_at: self.runtime.now() + PARKING_TIME },
        );
        [PARKED, &*encode(&(number, length))].concat()
    }

    async fn unpack<T: serde::de::DeserializeOwned>(
        &self,
        from: &NodeId,
        frame: &[u8],
    ) -> Option<T> {
        if let Some(message) = frame.strip_prefix(WHOLE) {
            return decode(message);
        }
        let location = decode::<(u64, usize)>(frame.strip_prefix(PARKED)?);
        let (number, length) = location.filter(|(_, length)| *length <= MESSAGE_BYTES_MAX)?;
        let mut message = Vec::new();
        while message.len() < length {
            let fetch = [FETCH, &*encode(&(number, message.len()))].concat();
            let part = self.peers.call(from, &fetch, PARKING_TIME).await;
            message.extend_from_slice(&part.filter(|part| !part.is_empty())?);
        }
        decode(&message)
    }

    fn part(&self, number: u64, offset: usize) -> Option<Vec<u8>> {
        let mut parked = lock(&self.parked);
        let rest = parked.get(&number)?.bytes.get(offset..)?;
        let part = rest[..rest.len().min(PEER_BYTES_MAX)].to_vec();
        if part.len() == rest.len() {
            parked.remove(&number);
        }
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use ordu::Blob;
    use ordu::internal::store::Payload;
    use ordu_transport_tcp::TokioNet;

    use super::*;

    /// A node that has parked the text "abc" under the number 7.
    struct Sender;

    #[async_trait]
    impl Peers for Sender {
        fn members(&self) -> Option<Vec<NodeId>> {
            None
        }

        async fn call(&self, _: &NodeId, request: &[u8], _: Duration) -> Option<Payload> {
            match request {
                b"\x01\x02\x92\x07\x00" => Some(Blob::from(Vec::from(b"\xa3a")).into()),
                b"\x01\x02\x92\x07\x02" => Some(Blob::from(Vec::from(b"bc")).into()),
                _ => None,
            }
        }
    }

    #[tokio::test]
    async fn large_message_moves_in_golden_frames() {
        let wire = Wire::new(Arc::new(Sender), Arc::new(TokioNet::current()));
        assert_eq!(wire.pack(&"abc", 0), b"\x01\x00\xa3abc");
        let sender = NodeId::new("a").unwrap();
        let text = wire.unpack::<String>(&sender, b"\x01\x01\x92\x07\x04").await;
        assert_eq!(text.as_deref(), Some("abc"));
    }
}
