//! Removes the rows of a kind that no node runs any more. Its shards have no owner, so the deletion
//! opens them itself.

use ordu_core::RequestError;
use ordu_core::internal::Map;

use crate::entity::admin::error::EntityAdminError;
use crate::entity::admin::{EntityAdmin, Result};
use crate::entity::store::{Commit, RowId};

const PAGE: usize = 1_000;

/// The deletion of a kind, from [`EntityAdmin::delete_kind`].
///
/// This removes the kind's states, collection entries, timers, jobs and pending messages. Stores
/// cannot export a single kind, so it has to read the rows of all kinds. If a deletion is
/// interrupted, run it again before you deploy a kind with that name, or old entries of maps and
/// logs can remain in the store.
#[derive(Debug)]
#[must_use = "nothing is deleted before `step`"]
pub struct KindDeletion {
    admin: EntityAdmin,
    after: Option<RowId>,
    /// The next commit of each shard, without writes. Empty until a row of the kind is found.
    commits: Vec<Commit>,
    read_rows: u64,
    deleted_entities: u64,
    is_done: bool,
}

impl KindDeletion {
    pub(super) fn new(admin: &EntityAdmin) -> Result<Self> {
        let deletion = Self {
            admin: admin.clone(),
            after: None,
            commits: Vec::new(),
            read_rows: 0,
            deleted_entities: 0,
            is_done: false,
        };
        deletion.check_unused().map(|()| deletion)
    }

    /// Returns whether it has reached the end of the store.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns how many rows of all kinds it has read.
    pub fn read_rows(&self) -> u64 {
        self.read_rows
    }

    /// Returns how many entities with a state it has deleted.
    pub fn deleted_entities(&self) -> u64 {
        self.deleted_entities
    }

    /// Reads the next 1,000 rows of the store, and removes those of the kind.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future interrupts the deletion, and the rows that it has removed stay removed.
    /// Begin again with [`EntityAdmin::delete_kind`].
    ///
    /// # Errors
    ///
    /// Fails if a member has started running the kind, or if the store fails. Either ends the
    /// deletion.
    pub async fn step(mut self) -> Result<Self> {
        let store = self.admin.store()?;
        if let Some(partitioned) = store.partitioned().filter(|_| self.after.is_none()) {
            self.admin.limited(partitioned.flush()).await?;
        }
        let mut page = self.admin.limited(store.export(self.after.as_ref(), PAGE)).await?;
        let Some((last, _)) = page.last() else { return Ok(Self { is_done: true, ..self }) };
        self.after = Some(last.clone());
        self.read_rows += page.len() as u64;
        // The records of the shards keep the order of messages, in case the kind returns.
        page.retain(|(id, _)| *id.kind == self.admin.kind && !id.key.bytes().is_empty());
        if !page.is_empty() {
            self.deleted_entities += page.iter().filter(|(_, row)| row.is_listed).count() as u64;
            self.remove(page.into_iter().map(|(id, _)| id).collect()).await?;
        }
        Ok(self)
    }

    async fn remove(&mut self, rows: Vec<RowId>) -> Result<()> {
        self.check_unused()?;
        let store = self.admin.store()?;
        if self.commits.is_empty() {
            let shards = self.admin.shards();
            let epochs = self.admin.limited(store.open(&shards, 1)).await?;
            let first = |(shard, epoch)| Commit::new(shard, epoch, 1, Vec::new());
            self.commits = shards.into_iter().zip(epochs).map(first).collect();
        }
        let mut writes = Map::<u32, Vec<_>>::new();
        for id in rows {
            writes.get_or_default(self.admin.shard_of(&id.key).number()).push((id, None));
        }
        let mut batch = Vec::new();
        for (number, writes) in writes {
            let next = &mut self.commits[number as usize];
            batch.push(Commit { writes, ..next.clone() });
            next.sequence += 1;
        }
        if self.admin.limited(store.commit(&batch)).await?.contains(&false) {
            return Err(EntityAdminError::KindInUse(self.admin.kind.clone()));
        }
        Ok(())
    }

    /// A node that has not joined, or that shares its store with strangers, can miss a kind.
    fn check_unused(&self) -> Result<()> {
        let node = &self.admin.node;
        if self.admin.is_in_use() {
            return Err(EntityAdminError::KindInUse(self.admin.kind.clone()));
        }
        if !node.is_in_service() || node.entity_store().service_status().has_partitioned_peers() {
            return Err(EntityAdminError::Call(RequestError::NotReady.into()));
        }
        Ok(())
    }
}
