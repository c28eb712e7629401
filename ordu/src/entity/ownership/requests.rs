//! Turns the requests to a local shard into inputs of the machine.

use std::sync::Arc;

use ordu_core::{Blob, Name, Time};
use ordu_shards::{
    Action, Control, EncodedCall, EntityCallId, IncomingRequest, Input, KEPT_MESSAGE_BYTES_MAX,
    Request, Response, ShardId,
};
use tokio::sync::Semaphore;

use crate::entity::call::deadlock::VISITS_MAX;
use crate::entity::driver::ShardDriver;
use crate::entity::execution::kind::EntityKind;
use crate::entity::execution::turn::encode_reply;
use crate::entity::node_state::shard_table::LocalShard;
use crate::entity::protocol::{
    EntityLocation, KeysPage, KeysQuery, SeenCommit, ShardCaller, ShardRequest,
};
use crate::entity::store::{Key, Shard};
use crate::entity::store_calls;
use crate::instance::Instance;
use crate::instance::current::{Waiting, entity_entry};
use crate::node::local::LocalProcess;

/// The most keys in one page.
const KEYS_MAX: usize = 1_000;

pub(super) struct RequestHandler {
    pub(super) id: ShardId,
    pub(super) local: LocalProcess,
    pub(super) kind: Arc<EntityKind>,
    pub(super) driver: Arc<ShardDriver>,
    pub(super) shard: Shard,
    /// The store for which the shard was created.
    pub(super) store_id: u64,
    /// Limits the concurrent reads of the keys of the kind.
    pub(super) scans: Arc<Semaphore>,
    pub(super) seen: SeenCommit,
}

impl LocalShard for RequestHandler {
    fn instance(&self) -> &Instance {
        self.local.instance()
    }

    fn receive(&self, now: Time, request: ShardRequest, waiting: Waiting, caller: ShardCaller) {
        let deadline = waiting.until;
        match request {
            ShardRequest::Entity(request) => self.pass_to_entity(now, request, waiting, caller),
            ShardRequest::Keys { store_id, query } => self.list(store_id, query, deadline, caller),
            ShardRequest::Hint(keys) => {
                self.driver.handle_request(Input::Hint(self.id, keys));
                caller.respond(Response::Reply(Blob::default()));
            }
            ShardRequest::AwaitedReads(key) => {
                let reader = entity_entry(self.kind.name(), &key);
                let awaited =
                    self.local.node().entity_store().awaited_reads().of(reader, VISITS_MAX);
                caller.respond(
                    encode_reply(&awaited).map_or_else(Response::RolledBack, Response::Reply),
                );
            }
            ShardRequest::Seen { store_id, commit } => {
                if store_id == self.store_id {
                    self.driver.handle_request(Input::Seen(self.id, commit));
                }
                caller.respond(Response::Reply(Blob::default()));
            }
            ShardRequest::Locate(key) => caller.respond(self.locate(&key)),
            ShardRequest::Control(Control::AcceptLoss) => self.accept_losses(deadline, caller),
            ShardRequest::Control(control) => self.driver.handle_request(Input::Control {
                id: self.id,
                control,
                caller,
                deadline,
            }),
        }
    }
}

impl RequestHandler {
    fn pass_to_entity(&self, at: Time, request: Request, context: Waiting, caller: ShardCaller) {
        let node = self.local.node();
        let seen = (request.store_id == Some(self.store_id)).then(|| self.seen.clone());
        let method = self.kind.method_of(&request.action);
        // A subscriber waits on purpose.
        let is_metered = method.is_some() && request.id != EntityCallId::SUBSCRIBER;
        let metered = is_metered.then(|| self.kind.meter().begin_call(node.runtime(), at));
        let keyed = keyed_message(&request.action);
        // The row of a send doesn't know the entity's generation, so an earlier deletion can erase
        // its message.
        let is_send = matches!(request.action, Action::Send { .. });
        let hashed = keyed.filter(|message| is_send || KEPT_MESSAGE_BYTES_MAX < message.len());
        let keyed = keyed.map(|message| (self.kind.name(), message.clone()));
        let arrival = IncomingRequest {
            method: method.unwrap_or(u16::MAX),
            fingerprint: hashed.and_then(|message| self.kind.fingerprint_of(node, message)),
            request,
            at,
            deadline: context.until,
            caller: caller.for_entity(seen, metered, keyed),
            context,
        };
        self.driver.handle_request(Input::Request(self.id, arrival));
    }

    /// Resumes the messages that leave the partition of this shard, and then the shard itself.
    fn accept_losses(&self, deadline: Time, caller: ShardCaller) {
        let node = self.local.node().clone();
        let driver = Arc::clone(&self.driver);
        let id = self.id;
        let partition = self.shard.number();
        self.local.node().runtime().spawn(Box::pin(async move {
            if let Some(store) = driver.store().partitioned()
                && let Err(failure) =
                    store_calls::limited(&node, deadline, store.accept_losses(partition)).await
            {
                return caller.respond(Response::StoreUnavailable(failure.to_string()));
            }
            driver.handle_request(Input::Control {
                id,
                control: Control::AcceptLoss,
                caller,
                deadline,
            });
        }));
    }

    fn locate(&self, name: &Name) -> Response {
        let key = Key::new(name.as_bytes());
        if !self.shard.hashes().contains(&key.hash()) {
            return Response::WrongShard(self.shard.count());
        }
        let Some(presence) = self.driver.presence(self.id, &key) else { return Response::NotOwner };
        let node = self.local.node().id().clone();
        let place = EntityLocation { node, shard: self.shard.number(), presence };
        encode_reply(&place).map_or_else(Response::RolledBack, Response::Reply)
    }

    /// Reads keys of all shards of the kind. That needs no epoch.
    fn list(&self, store_id: Option<u64>, query: KeysQuery, deadline: Time, caller: ShardCaller) {
        if store_id != Some(self.store_id) {
            return caller.respond(Response::WrongStore(self.store_id));
        }
        let Ok(permit) = Arc::clone(&self.scans).try_acquire_owned() else {
            return caller.respond(Response::MailboxFull);
        };
        let node = self.local.node().clone();
        let store = Arc::clone(self.driver.store());
        let kind = self.kind.name();
        self.local.node().runtime().spawn(Box::pin(async move {
            let after = query.after.map(|after| Key::new(after.as_bytes()));
            let scan = store.scan(kind, after.as_ref(), query.limit.min(KEYS_MAX));
            let response = match store_calls::limited(&node, deadline, scan).await {
                Ok(keys) => {
                    let names: KeysPage =
                        keys.iter().flat_map(|key| Name::new(key.bytes().clone())).collect();
                    encode_reply(&names).map_or_else(Response::RolledBack, Response::Reply)
                }
                Err(failure) => Response::StoreUnavailable(failure.to_string()),
            };
            drop(permit);
            caller.respond(response);
        }));
    }
}

/// Returns the method and the arguments of a request with an idempotency key.
fn keyed_message(action: &Action) -> Option<&Blob> {
    let (Action::Call { message, idempotency_key: Some(_) }
    | Action::Send { call: EncodedCall { message, .. }, idempotency_key: Some(_) }) = action
    else {
        return None;
    };
    Some(message)
}
