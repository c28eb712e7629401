//! Implements [`Store`] in terms of protocol operations, for both a cluster and a backup.

use std::sync::Arc;

use async_trait::async_trait;
use ordu::Blob;
use ordu::internal::store::{
    self, Commit, DueQuery, DueRow, Embedded, HeartbeatUpdate, Key, Manifest, Page,
    ROW_KEY_BYTES_MAX, Row, RowId, Shard,
};
use ordu::store::{Store, StoreError};

use crate::Raft;
use crate::backup::Backup;
use crate::protocol::Operation::{Read, Write};
use crate::protocol::{Command, Query, Response, wrong_response};

/// The maximum combined length of an entity's kind and key.
const ENTITY_ID_BYTES_MAX: usize = 4_096;

/// A key that the tree refuses must never enter the log, because each replica would stop at it.
fn check_keys(commits: &[Commit]) -> Result<(), StoreError> {
    let is_too_long = |RowId { kind, key, row }: &RowId| {
        ROW_KEY_BYTES_MAX < row.len() || ENTITY_ID_BYTES_MAX < kind.len() + key.bytes().len()
    };
    if commits.iter().flat_map(|commit| &commit.writes).any(|(id, _)| is_too_long(id)) {
        let limits =
            format!("{ROW_KEY_BYTES_MAX} bytes for a row, {ENTITY_ID_BYTES_MAX} for an entity");
        return Err(StoreError::new(format!("a key is too long; use at most {limits}")));
    }
    Ok(())
}

macro_rules! ask {
    ($store:expr, $operation:expr, $answer:ident) => {
        if let Response::$answer(value) = $store.call($operation).await? {
            Ok(value)
        } else {
            Err(wrong_response())
        }
    };
}

macro_rules! impl_store {
    ($type:ty, $embedded:expr) => {
        #[async_trait]
        impl Store for $type {
            async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
                ask!(self, Write(Command::Prepare(proposed.clone())), Manifest)
            }

            async fn open(&self, shards: &[Shard], step: u64) -> Result<Vec<u64>, StoreError> {
                ask!(self, Write(Command::Open(shards.to_vec(), step)), Epochs)
            }

            async fn read(&self, reads: &[store::Read]) -> Result<Vec<Page>, StoreError> {
                let mut pages = Vec::new();
                while pages.len() < reads.len() {
                    let rest = reads[pages.len()..].to_vec();
                    pages.extend(ask!(self, Read(Query::Pages(rest)), Pages)?);
                }
                Ok(pages)
            }

            async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
                check_keys(commits)?;
                if commits.iter().all(|commit| commit.writes.is_empty()) {
                    return ask!(self, Read(Query::Check(commits.to_vec())), Accepted);
                }
                ask!(self, Write(Command::Commit(commits.into())), Accepted)
            }

            async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError> {
                let mut pages = Vec::new();
                while pages.len() < queries.len() {
                    let rest = queries[pages.len()..].to_vec();
                    pages.extend(ask!(self, Read(Query::Due(rest)), Due)?);
                }
                Ok(pages)
            }

            async fn scan(
                &self,
                kind: &str,
                after: Option<&Key>,
                limit: usize,
            ) -> Result<Vec<Key>, StoreError> {
                let kind = kind.to_owned();
                let after = after.cloned();
                ask!(self, Read(Query::Scan { kind, after, limit }), Keys)
            }

            async fn kinds(&self) -> Result<Vec<String>, StoreError> {
                ask!(self, Read(Query::Kinds), Kinds)
            }

            async fn export(
                &self,
                after: Option<&RowId>,
                limit: usize,
            ) -> Result<Vec<(RowId, Row)>, StoreError> {
                ask!(self, Read(Query::Export { after: after.cloned(), limit }), Rows)
            }

            /// Only a majority has a leader, so no heartbeat records are needed.
            async fn heartbeat(&self, _: &HeartbeatUpdate) -> Result<Vec<(u64, Blob)>, StoreError> {
                self.commit(&[]).await.map(|_| Vec::new())
            }

            fn embedded(&self) -> Option<Arc<dyn Embedded>> {
                ($embedded)(self)
            }
        }
    };
}

impl_store!(Raft, |raft: &Raft| Some(Arc::new(raft.clone()) as _));
impl_store!(Backup, |_| None);
