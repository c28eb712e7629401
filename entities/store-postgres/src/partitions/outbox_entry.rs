//! The format of the writes that wait in an outbox.

use std::collections::BTreeMap;

use ordu::Blob;
use ordu::internal::store::{Commit, Row, RowId};

use crate::procedures::OutboxEntry;

/// The format version, which is the first byte of an entry.
const FORMAT: u8 = 1;

pub(crate) type Writes = Vec<(RowId, Option<Row>)>;

impl OutboxEntry {
    pub(crate) fn all_of(commit: &Commit) -> Vec<Self> {
        let mut by_receiver = BTreeMap::<u32, Vec<_>>::new();
        for write @ (id, _) in &commit.writes {
            by_receiver.entry(id.key.shard(commit.shard.count())).or_default().push(write);
        }
        by_receiver.remove(&commit.shard.number());
        let stamp = Blob::from([commit.epoch, commit.sequence].map(u64::to_be_bytes).concat());
        let pack = |(receiver, writes): (u32, Vec<_>)| {
            let mut bytes = vec![FORMAT];
            rmp_serde::encode::write(&mut bytes, &writes)
                .expect("encoding into memory does not fail");
            Self { receiver, stamp: stamp.clone(), bytes }
        };
        by_receiver.into_iter().map(pack).collect()
    }

    pub(crate) fn unpack(bytes: &[u8]) -> Option<Writes> {
        rmp_serde::from_slice(bytes.strip_prefix(&[FORMAT])?).ok()
    }
}
