//! Handles to entities.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use ordu_core::{Name, NameError};
use ordu_shards::{Action, EntityError};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::encoding::message::{Message, open_pair};
use crate::entity::api::Entity;
use crate::entity::api::feed::LogMethod;
use crate::entity::api::reply::ReplyTo;
use crate::entity::api::reply_method::ReplyMethod;
use crate::entity::call::entity_call::{EntityCall, Guards};
use crate::entity::call::fence::JobFence;
use crate::entity::call::origin::{self, CallOrigin};
use crate::entity::call::route::Query;
use crate::entity::call::subscriber::LogSubscriber;
use crate::node::Node;
use crate::node::decoder::decoding_node;
use crate::node::operation::Operation;
use crate::process::method::Method;

/// A handle to an entity of type `E`, from [`Node::entity`].
///
/// For a type `Cart`, [`entity`](macro@crate::entity) wraps it in a `CartHandle`, which has the
/// methods of the cart. `cart.as_handle()` returns this type.
///
/// A handle is only a node and a key, so it is cheap and never becomes stale. You can pass it in
/// arguments and replies, or keep it in a state.
///
/// # Example
///
/// ```
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Cart { items: Vec<String> }
/// # #[ordu::entity(kind = "cart")]
/// # impl Cart { fn add(&mut self, item: String) -> usize { self.items.push(item); 1 } }
/// async fn forget(node: &ordu::Node, user: &str) -> Result<(), ordu::EntityError> {
///     let cart = node.entity::<Cart>(user);
///     if cart.as_handle().delete().await? {
///         println!("deleted the cart of {user}");
///     }
///     Ok(())
/// }
/// ```
pub struct EntityHandle<E> {
    node: Node,
    key: Result<Name, NameError>,
    /// Set in the handle that a job has for its entity.
    fence: Option<Arc<JobFence>>,
    origin: CallOrigin,
    kind: PhantomData<fn() -> E>,
}

impl<E> EntityHandle<E> {
    pub(crate) fn new(node: &Node, key: Result<Name, NameError>) -> Self {
        Self {
            node: node.clone(),
            key,
            fence: None,
            origin: CallOrigin::Outside.or_current(),
            kind: PhantomData,
        }
    }

    pub(super) fn fenced(self, fence: Arc<JobFence>) -> Self {
        Self { fence: Some(fence), ..self }
    }

    /// Returns the node from which this handle calls.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the key of the entity.
    ///
    /// # Errors
    ///
    /// Fails if the key passed to [`Node::entity`] was invalid. Every call through the handle then
    /// fails too.
    pub fn key(&self) -> Result<&Name, NameError> {
        self.key.as_ref().map_err(Clone::clone)
    }
}

impl<E: Entity> EntityHandle<E> {
    /// Returns whether the entity has a stored state, without running hooks or writing anything.
    /// Default timeout: 5 s.
    pub fn exists(&self) -> Operation<Result<bool, EntityError>> {
        origin::operation(&self.node, E::KIND, self.key.clone(), Query::Entity(Action::Exists))
    }

    /// Deletes the entity like [`Turn::delete`](crate::Turn::delete), even if its state cannot be
    /// decoded. Returns whether it had a state. Runs no hook. Default timeout: 5 s.
    ///
    /// The messages that other senders have already stored run first, so that they cannot create
    /// the entity again. If one of them fails or is too slow, the deletion is refused with
    /// [`DeletionBlocked`](crate::error::NotRunCause::DeletionBlocked), which names that message.
    /// On a store with several servers, such as Citus, the deletion does not wait for a message
    /// that is still in its sender's outbox.
    ///
    /// A turn cannot await this operation. A job can, but only for its own entity, and needs no
    /// step for it.
    pub fn delete(&self) -> Operation<Result<bool, EntityError>> {
        origin::operation_from(
            &self.origin,
            &self.node,
            E::KIND,
            self.key.clone(),
            Query::new(Action::Delete, self.fence.clone()),
        )
    }

    /// Calls a method that is [written by hand](crate::internal::manual).
    #[doc(hidden)]
    pub fn call<M: Method<E>>(&self, arguments: M) -> EntityCall<E, M::Reply> {
        let message = Message::Moved(const { &(E::KIND, M::NAME) }, Box::new(arguments));
        let guards = Guards { origin: &self.origin, only_reads: M::ONLY_READS, fence: &self.fence };
        EntityCall::new(&self.node, E::KIND, &self.key, message, guards)
    }

    /// Subscribes to the log of a method that is [written by hand](crate::internal::manual).
    #[doc(hidden)]
    pub fn subscribe<M: LogMethod<E>>(&self, arguments: M) -> LogSubscriber<M::Entry> {
        LogSubscriber::new(
            &self.node,
            E::KIND,
            self.key.clone(),
            open_pair((E::KIND, M::NAME), &arguments),
        )
    }

    /// Names a method that receives a reply, and is [written by hand](crate::internal::manual).
    #[doc(hidden)]
    pub fn reply_to<M: ReplyMethod<E>>(&self, arguments: M) -> ReplyTo<E, M::Value> {
        ReplyTo::new(self.key.clone(), (E::KIND, M::NAME), &arguments)
    }
}

impl<E> Clone for EntityHandle<E> {
    fn clone(&self) -> Self {
        Self {
            fence: self.fence.clone(),
            origin: self.origin.or_current(),
            ..Self::new(&self.node, self.key.clone())
        }
    }
}

impl<E: Entity> Serialize for EntityHandle<E> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let key = self.key().map_err(ser::Error::custom)?;
        (E::KIND, key).serialize(serializer)
    }
}

impl<'de, E: Entity> Deserialize<'de> for EntityHandle<E> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let advice = "a handle can only be decoded on a node; outside the cluster, store the entity's key \
             instead";
        let node = decoding_node().ok_or_else(|| de::Error::custom(advice))?;
        let (kind, key) = <(String, Name)>::deserialize(deserializer)?;
        if kind != E::KIND {
            let reason = format!("the handle is of kind {kind:?}, not {:?}", E::KIND);
            return Err(de::Error::custom(reason));
        }
        Ok(Self::new(&node, Ok(key)))
    }
}

impl<E> fmt::Debug for EntityHandle<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Ok(key) => f.debug_tuple("EntityHandle").field(key).finish(),
            Err(error) => f.debug_tuple("EntityHandle").field(error).finish(),
        }
    }
}
