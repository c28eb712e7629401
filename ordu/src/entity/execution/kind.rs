//! The type-erased description of an entity kind.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::Blob;
use ordu_core::internal::hash64_seeded;
use ordu_shards::{Action, KindConfig, Repeat, RollbackCause, Timer};

use crate::encoding::arguments::{self, Source, fingerprint_of_arguments};
use crate::encoding::codec::Codec;
use crate::encoding::message::Message;
use crate::encoding::parts::{Parts, join_list, name_of, split};
use crate::encoding::{EncodingError, encode};
use crate::entity::api::config::EntityConfig;
use crate::entity::api::{Entity, commit};
use crate::entity::collections::Cursor;
use crate::entity::collections::listing::Listing;
use crate::entity::collections::turn_rows::{Purpose, TurnRows};
use crate::entity::execution::job::{self, JobFn};
use crate::entity::execution::read_checks::ReadChecks;
use crate::entity::execution::turn::{self, TurnFn};
use crate::entity::redaction::arguments::ArgumentMarks;
use crate::entity::redaction::fields::FieldMarks;
use crate::entity::telemetry::kind_meter::KindMeter;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::process::kind_of;
use crate::process::method::Handler;
use crate::util::panics::catch;

type ListFn = fn(&[u8], &TurnRows) -> Result<Vec<Listing>, RollbackCause>;

type UpgradeFn = fn(&[u8], &TurnRows) -> Result<Vec<u8>, RollbackCause>;

/// A method that [operators](crate::admin::EntityAdmin::call) can call, or an exposed log.
#[derive(Clone, Copy, Debug)]
pub struct PublicMethod {
    name: &'static str,
    parameters: &'static [(&'static str, &'static str)],
    only_reads: bool,
    is_exposed: bool,
    is_log: bool,
    arguments: Codec,
}

impl PublicMethod {
    fn new<E: Entity>(handler: &Handler<E>) -> Option<Self> {
        let Handler { name, only_reads, is_exposed, is_log, arguments, .. } = *handler;
        let parameters = handler.public_parameters?;
        Some(Self { name, parameters, only_reads, is_exposed, is_log, arguments })
    }

    /// Returns its name in messages.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the name and the type of each parameter, as the source spells them.
    pub fn parameters(&self) -> &'static [(&'static str, &'static str)] {
        self.parameters
    }

    /// Returns whether it leaves the state and the timers as they are.
    pub fn only_reads(&self) -> bool {
        self.only_reads
    }

    /// Returns whether it has `#[ordu(expose)]`, so that clients may use it too.
    pub fn is_exposed(&self) -> bool {
        self.is_exposed
    }

    /// Returns whether it returns a log, to which one subscribes.
    pub fn is_log(&self) -> bool {
        self.is_log
    }

    /// Unlike a call, this check also refuses an unknown argument that is blank.
    pub(crate) fn check_arguments(&self, node: &Node, arguments: &[u8]) -> Result<(), String> {
        let Parts::Map(given) = split(arguments) else {
            return Err("give each argument under the name of its parameter".into());
        };
        for name in given.into_iter().map(|(name, _)| name_of(name).unwrap_or_default()) {
            if !self.parameters.iter().any(|(known, _)| [name, ".."].contains(known)) {
                return Err(format!("the method has no parameter `{name}`"));
            }
        }
        let with_cursor;
        let mut arguments = arguments;
        if self.is_log {
            let cursor = encode(&Cursor::Open).expect("a cursor has only plain fields");
            with_cursor = join_list(&[arguments, &cursor]);
            arguments = &with_cursor;
        }
        check_arguments(node, &self.arguments, arguments, Source::Caller)
    }
}

pub(crate) struct EntityKind {
    name: &'static str,
    version: u32,
    public_methods: Vec<PublicMethod>,
    /// The decoder for the arguments of each method, also of a private one.
    argument_decoders: Vec<Codec>,
    job_decoders: Vec<(&'static str, Codec)>,
    field_marks: FieldMarks,
    /// The marks of each method and each job, by whether it is a job and by its name.
    argument_marks: Vec<((bool, &'static str), ArgumentMarks)>,
    meter: Arc<KindMeter>,
    read_checks: ReadChecks,
    /// The methods and the environment.
    methods: Arc<Kind>,
    config: EntityConfig,
    run: TurnFn,
    has_start_hook: bool,
    run_job: JobFn,
    list_collections: ListFn,
    upgrade: UpgradeFn,
    /// The encoding of the default value.
    default: Vec<u8>,
    machine_config: fn(&Self, &Node) -> KindConfig,
}

impl EntityKind {
    pub(crate) fn new<E: Entity>(env: E::Env, config: EntityConfig) -> Result<Self, EncodingError> {
        let advice = || EncodingError::of::<E>("an entity needs a state; set `Actor::STATE`");
        let state = E::STATE.ok_or_else(advice)?;
        let value = E::default();
        let default = state.encode(&value)?;
        let field_marks = FieldMarks::new(E::REDACTED, (state.written_names)(&value), &default)
            .map_err(EncodingError::of::<E>)?;
        let marks = |marked, codec: Codec| ArgumentMarks { marked, known: codec.field_names() };
        let of_methods =
            E::METHODS.iter().map(|own| ((false, own.name), marks(own.redacted, own.arguments)));
        let of_jobs =
            E::JOBS.iter().map(|own| ((true, own.name), marks(own.redacted, own.arguments)));
        Ok(Self {
            name: E::KIND,
            version: E::VERSION,
            public_methods: E::METHODS.iter().filter_map(PublicMethod::new).collect(),
            argument_decoders: E::METHODS.iter().map(|method| method.arguments).collect(),
            job_decoders: E::JOBS.iter().map(|job| (job.name, job.arguments)).collect(),
            field_marks,
            argument_marks: of_methods.chain(of_jobs).collect(),
            meter: Arc::default(),
            read_checks: ReadChecks::new(E::METHODS.len()),
            methods: kind_of::<E>(env).with_turn_timeout(config.turn_timeout),
            config,
            run: turn::run::<E>,
            has_start_hook: E::HAS_START_HOOK,
            run_job: job::run::<E>,
            list_collections: |state, rows| {
                let value = commit::read::<E>(state, rows)?;
                rows.list(|| commit::visit(&value))
            },
            upgrade: |state, rows| {
                let value = commit::read::<E>(state, rows)?;
                rows.with(Purpose::State, || commit::encode_current(&value))
            },
            default,
            machine_config: Self::machine_config_of::<E>,
        })
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    pub(crate) fn public_methods(&self) -> &[PublicMethod] {
        &self.public_methods
    }

    /// Fails unless this release can run the timer.
    pub(crate) fn check_timer(&self, node: &Node, timer: &Timer) -> Result<(), String> {
        if let Repeat::Schedule(rule) = timer.repeat.clone() {
            turn::follow_schedule(rule, timer.due, timer.due)?;
        }
        self.check_message(node, &timer.call.message)
    }

    /// Fails unless this release can run the job `name` with these arguments.
    pub(crate) fn check_job(
        &self,
        node: &Node,
        name: &str,
        arguments: &[u8],
    ) -> Result<(), String> {
        let job = self.job_decoders.iter().find(|(own, _)| *own == name);
        let (_, codec) = job.ok_or_else(|| format!("this release has no job {name:?}"))?;
        check_arguments(node, codec, arguments, Source::Store)
    }

    /// Fails unless this release can run the method in `message`.
    pub(crate) fn check_message(&self, node: &Node, message: &Blob) -> Result<(), String> {
        let method = self.methods.accept(&Message::Encoded(message.clone().into()));
        let (index, offset) = method.map_err(|failure| format!("the kind {failure}"))?;
        check_arguments(node, &self.argument_decoders[index], &message[offset..], Source::Store)
    }

    pub(crate) fn read_checks(&self) -> &ReadChecks {
        &self.read_checks
    }

    pub(crate) fn meter(&self) -> &Arc<KindMeter> {
        &self.meter
    }

    pub(crate) fn methods(&self) -> &Arc<Kind> {
        &self.methods
    }

    pub(crate) fn run(&self) -> TurnFn {
        self.run
    }

    pub(crate) fn run_job(&self) -> JobFn {
        self.run_job
    }

    /// Decodes a stored `state`, and returns its maps and logs.
    pub(crate) fn list_collections(
        &self,
        state: &[u8],
        rows: &TurnRows,
    ) -> Result<Vec<Listing>, RollbackCause> {
        (self.list_collections)(state, rows)
    }

    /// Decodes a stored `state`, and returns its value as this release would write it.
    pub(crate) fn upgrade(&self, state: &[u8], rows: &TurnRows) -> Result<Vec<u8>, RollbackCause> {
        (self.upgrade)(state, rows)
    }

    pub(crate) fn field_marks(&self) -> &FieldMarks {
        &self.field_marks
    }

    /// Returns the marks of the job or the method with this `name`.
    pub(crate) fn argument_marks(&self, is_job: bool, name: &str) -> ArgumentMarks {
        let found = self.argument_marks.iter().find(|(own, _)| *own == (is_job, name));
        found.map_or(ArgumentMarks::UNKNOWN, |(_, marks)| *marks)
    }

    pub(crate) fn turn_timeout(&self) -> Duration {
        self.config.turn_timeout
    }

    pub(crate) fn idempotency_retention(&self) -> Duration {
        self.config.idempotency_retention
    }

    /// Returns the number of the method that `action` calls; `None` if the kind has no such method.
    pub(crate) fn method_of(&self, action: &Action) -> Option<u16> {
        let Action::Call { message, .. } = action else { return None };
        let (index, _) = self.methods.accept(&Message::Encoded(message.clone().into())).ok()?;
        index.try_into().ok()
    }

    /// Returns a hash of the method and the argument values in `message`.
    pub(crate) fn fingerprint_of(&self, node: &Node, message: &Blob) -> Option<u64> {
        let (index, offset) =
            self.methods.accept(&Message::Encoded(message.clone().into())).ok()?;
        let (names, arguments) = message.split_at(offset);
        let codec = self.argument_decoders[index];
        let fingerprint = catch(|| on_node(node, || fingerprint_of_arguments(codec, arguments)));
        Some(hash64_seeded(names, fingerprint.ok()??))
    }

    pub(crate) fn has_start_hook(&self) -> bool {
        self.has_start_hook
    }

    pub(crate) fn machine_config(&self, node: &Node) -> KindConfig {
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
        config.history_entries = E::HISTORY;
        config.redacts = !E::REDACTED.is_empty();
        config
    }
}

/// The error can quote a redacted argument, so it is only for whoever has supplied the arguments.
fn check_arguments(node: &Node, codec: &Codec, bytes: &[u8], source: Source) -> Result<(), String> {
    catch(|| on_node(node, || arguments::check(codec, bytes, source)))?
        .map_err(|error| error.to_string())
}
