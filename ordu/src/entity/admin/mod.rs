//! Inspection and repair of entities. Reads go straight to the store, and changes go to the
//! entity's owner.
//!
//! This lets operators inspect an entity even if it is stuck or cannot be decoded. An edit is a
//! turn that works on the encoded state and runs no hooks.

mod calls;
mod cluster;
pub(crate) mod copy;
mod deletion;
mod error;
mod import;
mod list;
mod reads;
mod stored;
mod support;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use ordu_core::{Blob, Name, NameError};
use ordu_shards::{Action, CallRole, CallView, Control, Principal, Repair};

use crate::encoding::{Data, encode};
use crate::entity::admin::cluster::control_shards;
pub use crate::entity::admin::deletion::KindDeletion;
pub use crate::entity::admin::error::EntityAdminError;
pub use crate::entity::admin::import::{EntityImport, EntryKey};
pub use crate::entity::admin::list::{EntityFilter, EntityList};
pub use crate::entity::admin::reads::{Backlog, BacklogQueue, EntrySelection};
pub use crate::entity::admin::stored::{
    MethodCall, StoredCall, StoredEntity, StoredEntry, StoredState, StoredStep, StoredTimer,
};
pub use crate::entity::admin::versions::VersionReport;
use crate::entity::admin::versions::VersionScanner;
use crate::entity::call::origin::{self, CallOrigin, check_write};
use crate::entity::call::route::Query;
use crate::entity::cluster::placement::has_kind;
use crate::entity::cluster::stranded;
use crate::entity::driver::ShardDriver;
use crate::entity::execution::edit::{Edit, Verdict};
use crate::entity::execution::kind::EntityKind;
pub use crate::entity::execution::kind::PublicMethod;
use crate::entity::execution::version_scan::VersionScan;
use crate::entity::history::recorder::record_correction;
use crate::entity::protocol::EntityLocation;
use crate::entity::store::{Key, Shard, Store, StoreError};
use crate::entity::store_calls;
use crate::node::Node;
use crate::node::operation::TIMEOUT;

const NAME_CHARS_MAX: usize = 64;

type Result<T> = std::result::Result<T, EntityAdminError>;

/// Inspects and repairs the entities of one kind without needing their Rust type. Get one from
/// [`Admin::entities`](crate::admin::Admin::entities). The console builds on it.
///
/// All values are [MessagePack](https://msgpack.org), with the names of fields and variants.
///
/// Reads go straight to the store, so this node must have one. They don't wake the entity or wait
/// for its turn, and they work even if no release can decode it. Changes go to the entity's owner
/// and take effect at most once. A change that validates a value also requires this node to have
/// the kind.
///
/// # Example
///
/// ```
/// use ordu::admin::EntityAdminError;
///
/// async fn pause_if_damaged(node: &ordu::Node, key: &str) -> Result<(), EntityAdminError> {
///     let orders = node.admin().entities("order").operator("ann");
///     if let Some(defect) = orders.read(key).await?.defect {
///         println!("order {key} cannot be read: {defect}");
///         orders.pause(key).await?;
///     }
///     Ok(())
/// }
/// ```
///
/// # Cancel safety
///
/// The methods that only read are cancel safe. If you drop the future of a change, that change may
/// still take effect, at most once. A dropped [`rewrite`](Self::rewrite),
/// [`pause_kind`](Self::pause_kind) or [`resume_kind`](Self::resume_kind) may have reached only
/// some of the entities, so run it again.
///
/// # Errors
///
/// Each method fails with an [`EntityAdminError`].
#[derive(Clone, Debug)]
pub struct EntityAdmin {
    node: Node,
    kind: String,
    timeout: Duration,
    by: Principal,
    is_redacting: bool,
}

impl EntityAdmin {
    pub(crate) fn new(node: &Node, kind: &str) -> Self {
        let by = Principal { name: String::new(), is_operator: true };
        Self {
            node: node.clone(),
            kind: kind.to_owned(),
            timeout: TIMEOUT,
            by,
            is_redacting: false,
        }
    }

    /// Names the operator, for the [history](Self::history) of each entity that this changes. Only
    /// the first 64 characters are kept. By default, the name is empty.
    #[must_use]
    pub fn operator(self, name: &str) -> Self {
        Self {
            by: Principal { name: name.chars().take(NAME_CHARS_MAX).collect(), ..self.by },
            ..self
        }
    }

    /// Acts for the client `name` of your application, such as a web tier. [`call`](Self::call)
    /// then knows only the methods with `#[ordu(expose)]`, and the history records an ordinary
    /// caller. The other operations are not restricted, so don't offer them.
    #[must_use]
    pub fn client(mut self, name: &str) -> Self {
        self.by.is_operator = false;
        self.operator(name)
    }

    /// Sets how long each request to the store or to an entity may take. Default: 5 s.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the name of the kind.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// Returns whether a member has the kind. One that is down counts too.
    #[doc(hidden)]
    pub fn is_in_use(&self) -> bool {
        has_kind(&self.node, &self.kind)
    }

    /// Counts how many stored entities have each version, while the cluster keeps serving. Use it
    /// to find out whether you can drop support for an old version.
    ///
    /// The operation visits 32 entities at a time. Each runs a turn on its node, and one more for
    /// each further 1,000 entries or 256 KiB in its maps and logs. Calls run between these turns.
    /// A sleeping entity wakes, runs its hooks, and sleeps again.
    ///
    /// The operation follows moves and failovers. It ignores the timeout, and ends when its future
    /// is dropped. It can miss an entity or an entry that is created while it runs. It does not
    /// read the arguments stored in timers.
    ///
    /// # Errors
    ///
    /// Fails if this node has stopped, if no node runs the kind, or if the store has been
    /// unavailable for three minutes. The report names each other failure with its entity.
    pub async fn count_versions(&self) -> Result<VersionReport> {
        Ok(VersionScanner::new(&self.node, &self.kind, VersionScan { rewrites: false, from: None })
            .run()
            .await?)
    }

    /// Like [`count_versions`](Self::count_versions), but each entity first commits its state and
    /// its entries in the versions of its node's release, and without their removed fields. So run
    /// this when all nodes have that release.
    ///
    /// An entity that is already up to date writes nothing, so it is safe to run this again. A
    /// [`Versioned`](macro@crate::Versioned) value stays in the previous version while its
    /// `downgrade` loses nothing.
    ///
    /// # Errors
    ///
    /// Fails like `count_versions`. The entities that it has reached stay rewritten.
    pub async fn rewrite(&self) -> Result<VersionReport> {
        Ok(VersionScanner::new(&self.node, &self.kind, VersionScan { rewrites: true, from: None })
            .run()
            .await?)
    }

    /// Asks the owner what the entity does now. It works on any node, and waits for no turn.
    #[doc(hidden)]
    pub async fn locate(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
    ) -> Result<EntityLocation> {
        self.ask(Name::new(key)?, Query::Locate).await
    }

    /// Replaces the state that has this [`tag`](StoredState::tag) by `value`, of the same version.
    ///
    /// The edit is a turn, so it waits for the earlier calls. The entity goes to sleep without its
    /// stop hook. The value must decode on the owner, add no unknown field, and have the maps and
    /// logs of the old state.
    #[doc(hidden)]
    pub async fn replace(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
        tag: u64,
        value: &[u8],
    ) -> Result<()> {
        let edit = Edit::Replace { tag, state: value.into() };
        self.edit(Name::new(key)?, &edit).await.map(drop)
    }

    /// Deletes the state, the rows and the timers, as
    /// [`EntityHandle::delete`](crate::EntityHandle::delete) does. Returns whether they existed.
    ///
    /// Messages that were already sent to the entity run first, and the deletion is refused if one
    /// of them keeps failing. Jobs keep running, so discard them first.
    pub async fn delete(&self, key: impl TryInto<Name, Error: Into<NameError>>) -> Result<bool> {
        self.ask(Name::new(key)?, Query::Entity(Action::Delete)).await
    }

    /// Runs the [stored call](StoredCall::id) `id` again now: it ends a backoff or a pause, and
    /// drops the running attempt of a job. The attempts count from zero again. A job keeps its id,
    /// and a timer never fires before its due time. Returns whether there is such a call.
    ///
    /// If a job has ended with the final error of a step, that step runs again under the same key,
    /// and no other does. The restart is refused if steps began after that error, because they may
    /// have compensated for it, and also if the job's entity was deleted.
    ///
    /// A repair of a timer or a message waits while a turn runs for that very call.
    pub async fn restart_call(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
        id: &str,
    ) -> Result<bool> {
        self.repair(Name::new(key)?, id, Repair::Restart).await
    }

    /// Like [`restart_call`](Self::restart_call), but first replaces the call's
    /// [arguments](MethodCall::arguments), which this node must be able to decode. For an `ask`
    /// whose message was discarded, they supply the reply. You cannot supply the result of a job.
    pub async fn correct_call(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
        id: &str,
        arguments: Blob,
    ) -> Result<bool> {
        let key = Name::new(key)?;
        let kind = self.code()?;
        let Some(old) = self.stored_call(&key, id).await? else { return Ok(false) };
        let call = MethodCall { arguments, ..old.call };
        let message = call.encode(&self.kind);
        let checked = match old.role {
            CallRole::Job => kind.check_job(&self.node, &call.method, &call.arguments),
            CallRole::Message | CallRole::Timer | CallRole::Ask => {
                kind.check_message(&self.node, &message)
            }
        };
        checked.map_err(|reason| EntityAdminError::invalid("arguments", reason))?;
        let marks = kind.argument_marks(old.role == CallRole::Job, &call.method);
        let record = record_correction(&call.arguments, marks);
        self.repair(key, id, Repair::Correct { message, record }).await
    }

    /// Removes the stored call `id`, so that **it never takes effect**. Returns whether it was
    /// there, but after a failover the result can be `false` although this operation has removed
    /// it.
    ///
    /// * A job is cancelled, as by [`Turn::cancel_job`](crate::Turn::cancel_job). Discarding it
    ///   again ends its wait for [writes](crate::EntityCall::step) that have no reply yet.
    /// * After a message, the later ones of its sender run. If it was an `ask`, that `ask` is
    ///   paused on the waiting entity, and health reports it until it is corrected or discarded
    ///   too.
    /// * An `ask` that still waits is refused, because its reply would run anyway.
    ///
    /// If no member has the kind, this needs a node with the store.
    pub async fn discard_call(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
        id: &str,
    ) -> Result<bool> {
        let key = Name::new(key)?;
        if self.is_in_use() || !self.node.is_ready() {
            return self.repair(key, id, Repair::Discard).await;
        }
        if self.stored_call(&key, id).await?.is_none() {
            return Ok(false);
        }
        let shard = self.shard_of(&Key::new(key.as_bytes()));
        let deadline = self.node.runtime().now() + self.timeout;
        Ok(stranded::discard(
            &self.node,
            &*self.store()?,
            shard,
            key,
            CallView::parse_id(id),
            deadline,
        )
        .await?)
    }

    /// Pauses the timers, messages and jobs of one entity, as
    /// [`Admin::pause_calls`](crate::admin::Admin::pause_calls) does for all. Returns whether they
    /// were not paused yet. Up to 256 entities of each shard can be paused one by one.
    pub async fn pause(&self, key: impl TryInto<Name, Error: Into<NameError>>) -> Result<bool> {
        self.ask(Name::new(key)?, Query::Entity(Action::SetPaused(true))).await
    }

    /// Resumes one entity's stored calls, and returns whether they were paused. Fails while its
    /// whole kind is paused.
    pub async fn resume(&self, key: impl TryInto<Name, Error: Into<NameError>>) -> Result<bool> {
        self.ask(Name::new(key)?, Query::Entity(Action::SetPaused(false))).await
    }

    /// Like [`pause`](Self::pause), for all entities of the kind.
    pub async fn pause_kind(&self) -> Result<bool> {
        self.set_kind_paused(true).await
    }

    /// Resumes the kind's stored calls, and returns whether they were paused.
    pub async fn resume_kind(&self) -> Result<bool> {
        self.set_kind_paused(false).await
    }

    /// Prepares the creation of an entity with this state and these timers. Without a `version`,
    /// the state has that of this node. A timer can name a private method. Nothing is written yet.
    #[doc(hidden)]
    pub fn import(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
        version: Option<u32>,
        state: Blob,
        timers: Vec<StoredTimer>,
    ) -> Result<EntityImport> {
        EntityImport::new(self, Name::new(key)?, version, state, timers)
    }

    /// Prepares the deletion of all entities of a kind that no member has. Nothing is written yet.
    #[doc(hidden)]
    pub fn delete_kind(&self) -> Result<KindDeletion> {
        KindDeletion::new(self)
    }

    async fn set_kind_paused(&self, is_paused: bool) -> Result<bool> {
        let changed =
            control_shards(&self.node, Some(self.kind.clone()), Control::SetPaused(is_paused));
        Ok(!changed.timeout(self.timeout).await?.is_empty())
    }

    async fn repair(&self, key: Name, id: &str, repair: Repair) -> Result<bool> {
        self.ask(key, self.query(Action::Repair(CallView::parse_id(id), repair))).await
    }

    /// Turns a refusal into an error.
    async fn edit(&self, key: Name, edit: &Edit) -> Result<Verdict> {
        check_write(&CallOrigin::Outside, &self.kind, "edit", false)?;
        let edit = encode(edit).expect("an edit has only plain fields");
        match self.ask(key, self.query(Action::Edit(edit.into()))).await? {
            Verdict::Stale => Err(EntityAdminError::Stale),
            Verdict::Invalid(reason) => Err(EntityAdminError::invalid("state", reason)),
            verdict @ (Verdict::Done | Verdict::Needless | Verdict::Cleared) => Ok(verdict),
        }
    }

    fn query(&self, action: Action) -> Query {
        Query::OnBehalf(action, self.by.clone())
    }

    async fn ask<T: Data>(&self, key: Name, query: Query) -> Result<T> {
        Ok(origin::operation(&self.node, &self.kind, Ok(key), query).timeout(self.timeout).await?)
    }

    fn code(&self) -> Result<Arc<EntityKind>> {
        let kind = ShardDriver::of(&self.node).and_then(|driver| driver.kind(&self.kind).cloned());
        kind.ok_or_else(|| EntityAdminError::UnknownKind(self.kind.clone()))
    }

    fn store(&self) -> Result<Arc<dyn Store>> {
        let store = self.node.entity_store();
        store
            .store()
            .filter(|_| !store.service_status().has_wrong_store())
            .ok_or(EntityAdminError::NoStore)
    }

    fn shard_of(&self, key: &Key) -> Shard {
        let count = self.node.entity_store().shards();
        Shard::new(&self.kind, key.shard(count), count)
    }

    fn shards(&self) -> Vec<Shard> {
        let count = self.node.entity_store().shards();
        (0..count).map(|number| Shard::new(&self.kind, number, count)).collect()
    }

    async fn limited<T>(
        &self,
        operation: impl Future<Output = std::result::Result<T, StoreError>>,
    ) -> Result<T> {
        let deadline = self.node.runtime().now() + self.timeout;
        let result = store_calls::limited(&self.node, deadline, operation).await;
        result.map_err(|failure| EntityAdminError::Store(failure.to_string()))
    }
}
