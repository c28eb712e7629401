//! What a node knows about a kind of entity, without its type.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::entity::{Action, KindConfig};
use ordu_core::{Blob, DiscardCause};

use crate::collections::listing::Listing;
use crate::collections::turn_rows::TurnRows;
use crate::encoding::EncodingError;
use crate::encoding::message::Message;
use crate::entity::job::{self, JobFn};
use crate::entity::turn::{self, TurnFn};
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::process::entity::config::EntityConfig;
use crate::process::entity::{Entity, commit};
use crate::process::kind_of;

type ListFn = fn(&[u8], &TurnRows) -> Result<Vec<Listing>, DiscardCause>;

pub(super) struct EntityKind {
    name: &'static str,
    /// The methods and the environment.
    methods: Arc<Kind>,
    config: EntityConfig,
    run: TurnFn,
    run_job: JobFn,
    list_collections: ListFn,
    /// The encoding of the default value.
    default: Vec<u8>,
    machine_config: fn(&Self, &Node) -> KindConfig,
}

impl EntityKind {
    pub(super) fn new<E: Entity>(env: E::Env, config: EntityConfig) -> Result<Self, EncodingError> {
        let advice = || EncodingError::of::<E>("an entity needs a state; set `Actor::STATE`");
        Ok(Self {
            name: E::KIND,
            methods: kind_of::<E>(env),
            config,
            run: turn::run::<E>,
            run_job: job::run::<E>,
            list_collections: |state, rows| {
                let value = commit::read::<E>(state, rows)?;
                rows.list(|| commit::visit(&value))
            },
            default: E::STATE.ok_or_else(advice)?.encode(&E::default())?,
            machine_config: Self::machine_config_of::<E>,
        })
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    pub(super) fn methods(&self) -> &Arc<Kind> {
        &self.methods
    }

    pub(super) fn run(&self) -> TurnFn {
        self.run
    }

    pub(super) fn run_job(&self) -> JobFn {
        self.run_job
    }

    /// Decodes a stored `state`, and returns its maps and logs.
    pub(super) fn list_collections(
        &self,
        state: &[u8],
        rows: &TurnRows,
    ) -> Result<Vec<Listing>, DiscardCause> {
        (self.list_collections)(state, rows)
    }

    pub(super) fn turn_timeout(&self) -> Duration {
        self.config.turn_timeout
    }

    /// Returns the number of the method that `action` calls; `None` if the kind has no such method.
    pub(super) fn method_of(&self, action: &Action) -> Option<u16> {
        let Action::Call { message, .. } = action else { return None };
        let (index, _) = self.methods.accept(&Message::Encoded(message.clone().into())).ok()?;
        index.try_into().ok()
    }

    pub(super) fn machine_config(&self, node: &Node) -> KindConfig {
        (self.machine_config)(self, node)
    }

    fn machine_config_of<E: Entity>(&self, node: &Node) -> KindConfig {
        let codec = E::STATE.expect("an entity has a state");
        let initial_state: Blob = codec.pack(node, &E::default(), self.default.clone());
        let mut config = KindConfig::new(E::KIND, initial_state);
        config.methods = E::METHODS.iter().map(|method| method.name.into()).collect();
        config.has_stop_hook = E::HAS_STOP_HOOK;
        config.sleep_after = self.config.sleep_after;
        config.turn_timeout = self.config.turn_timeout;
        config.max_concurrent_timers = self.config.max_concurrent_timers;
        config.max_concurrent_jobs = self.config.max_concurrent_jobs;
        config.idempotency_retention = self.config.idempotency_retention;
        config
    }
}
