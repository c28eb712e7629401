//! Runs the code of an entity outside a cluster, one turn at a time.

use std::sync::Arc;

use ordu_core::{Blob, Name, ProcessId};
use ordu_shards::{EntityGeneration, RollbackCause};

use crate::builder::sandbox::{
    NO_VALUE, Sandbox, begin_method, encode_reply, finish, not_started, undecodable,
};
use crate::builder::sandbox_rows::SandboxRows;
use crate::encoding::message::Message;
use crate::encoding::preserved::Preserved;
use crate::entity::api::Entity;
use crate::entity::api::turn::{Turn, TurnEnd};
use crate::entity::collections::turn_rows::{Purpose, TurnRows};
use crate::entity::testing::rows::row_source;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::process::kind_of;
use crate::process::state::StateOwner;
use crate::telemetry::observer::TurnSeed;

/// Returns a sandbox for the entity `key`, without a value. `node` comes from
/// [`idle_node`](crate::builder::sandbox::idle_node).
pub fn entity_sandbox<E: Entity>(node: &Node, key: Name, env: E::Env) -> Box<dyn Sandbox> {
    let kind = kind_of::<E>(env);
    let cx = Turn::new(node.clone(), Arc::clone(&kind), key.clone());
    let store = SandboxRows::default();
    let rows = TurnRows::new(
        row_source(node, &store),
        EntityGeneration::default(),
        TurnSeed::default(),
        None,
    );
    Box::new(EntitySandbox::<E> {
        kind,
        key,
        value: None,
        cx,
        store,
        seed: TurnSeed::default(),
        state: None,
        rows,
    })
}

struct EntitySandbox<E: Entity> {
    kind: Arc<Kind>,
    key: Name,
    value: Option<E>,
    cx: Turn<E>,
    store: SandboxRows,
    seed: TurnSeed,
    /// The last state that the sandbox has loaded or returned.
    state: Option<Blob>,
    rows: Arc<TurnRows>,
}

impl<E: Entity> EntitySandbox<E> {
    /// Lets the next turn begin from `state`.
    fn set_state(&mut self, state: Option<Blob>) {
        let source = row_source(self.cx.as_ref(), &self.store);
        self.rows = TurnRows::new(source, EntityGeneration::default(), self.seed, state.clone());
        self.state = state;
    }

    /// Applies what the code has asked of its context.
    fn finish_turn(&mut self) -> Result<(), String> {
        match self.cx.take_end() {
            Some(TurnEnd::Fail(reason)) => return Err(format!("it fails: {reason}")),
            Some(TurnEnd::Delete) => self.value = None,
            Some(TurnEnd::Sleep) | None => (),
        }
        Ok(())
    }
}

impl<E: Entity> Sandbox for EntitySandbox<E> {
    fn relocate(&mut self, node: &Node, _process: &ProcessId) {
        self.cx.relocate(node.clone());
    }

    fn begin_turn(&mut self, rows: &SandboxRows, seed: TurnSeed) {
        self.store = rows.clone();
        self.seed = seed;
        self.set_state(self.state.clone());
    }

    fn load(&mut self, state: Option<&[u8]>, _args: &[u8]) -> Result<(), String> {
        self.set_state(state.map(Blob::from));
        let value = within(&self.rows, Purpose::State, || match state {
            Some(state) => self.cx.unpack(state).map_err(undecodable),
            None => {
                *self.cx.preserved() = Preserved::default();
                Ok(E::default())
            }
        });
        self.value = Some(value?);
        Ok(())
    }

    fn start(&mut self) -> Result<(), String> {
        let value = self.value.as_mut().ok_or(NO_VALUE)?;
        let start = || finish(E::KIND, &self.key, value.start(&mut self.cx));
        within(&self.rows, Purpose::Code, start)?.map_err(not_started)?;
        self.finish_turn()
    }

    fn stop(&mut self) -> Result<(), String> {
        let value = self.value.as_mut().ok_or(NO_VALUE)?;
        within(&self.rows, Purpose::Code, || finish(E::KIND, &self.key, value.stop(&mut self.cx)))?;
        self.finish_turn()
    }

    fn run(&mut self, message: &Blob, missed_periods: u64) -> Result<Option<Blob>, String> {
        self.cx.begin(missed_periods);
        let method = begin_method(&self.kind, message, self.value.as_mut(), &mut self.cx)?;
        let reply = within(&self.rows, Purpose::Code, || finish(E::KIND, &self.key, method))?;
        let (index, _) =
            self.kind.accept(&Message::Encoded(message.clone().into())).expect("it has run");
        let handler = &E::METHODS[index];
        let is_err = reply.as_ready().is_some_and(|reply| (handler.error_of)(&**reply).is_some());
        self.finish_turn()?;
        if is_err && !handler.only_reads && !self.cx.commits_on_error() {
            self.load(self.state.clone().as_deref(), &[])?;
        }
        encode_reply(reply)
    }

    fn state(&mut self) -> Result<Option<Blob>, String> {
        let Some(value) = &self.value else { return Ok(None) };
        let unencodable = |reason| RollbackCause::Unencodable { reason };
        let codec = E::STATE.expect("an entity has a state");
        let visit = || {
            codec.encode_current(value).map(drop).map_err(|error| unencodable(error.to_string()))
        };
        let pack = || {
            let state =
                self.cx.pack(value, false).map_err(|error| unencodable(error.to_string()))?;
            Ok(state.expect("an entity has a state"))
        };
        let finished = self.rows.enter(|| self.rows.finish(visit, pack)).and_then(|result| result);
        let (state, changes) = finished.map_err(|cause| format!("it fails: {cause}"))?;
        self.store.commit(changes.writes);
        self.set_state(Some(state.clone()));
        Ok(Some(state))
    }
}

/// Runs `work` as a part of the turn with `rows`.
fn within<T>(
    rows: &Arc<TurnRows>,
    purpose: Purpose,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    rows.enter(|| rows.with(purpose, work)).map_err(|cause| format!("it fails: {cause}"))?
}
