//! The samples that only entities have: their calls, jobs and replies.

use std::path::PathBuf;
use std::sync::Arc;

use ordu_core::Blob;
use ordu_core::internal::Map;
use ordu_shards::{EntityGeneration, RollbackCause};

use crate::builder::sandbox_rows::SandboxRows;
use crate::encoding::codec::Codec;
use crate::encoding::loss::Difference;
use crate::encoding::message::NO_ARGUMENTS;
use crate::encoding::scope::Form;
use crate::encoding::{Data, encode};
use crate::entity::api::job_call::JobCall;
use crate::entity::api::reply::ReplyTo;
use crate::entity::api::{Entity, commit};
use crate::entity::call::entity_call::EntityCall;
use crate::entity::collections::stored::{StoredCollection, collections_in};
use crate::entity::collections::turn_rows::{Purpose, TurnRows};
use crate::entity::testing::rows::row_source;
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::process::state::fields_of;
use crate::samples::{Flavor, SampleLine, Samples, StateSample, pack, unpack};
use crate::telemetry::observer::TurnSeed;

impl<P: Entity> Samples<P> {
    /// Checks an entity against the file at `path`. In a test, a relative path begins in the folder
    /// of its package.
    ///
    /// The file also records the names of all methods and jobs, because a stored call can name any
    /// of them. The check demands a state, an entry in each of its maps and logs, and a sample of
    /// each job and each writing method that has parameters.
    pub fn of_entity(path: impl Into<PathBuf>) -> Self {
        let jobs = P::JOBS.iter().map(|job| (job.name, job.arguments)).collect();
        let flavor =
            Flavor { stores_calls: true, jobs, write_state, read_state: read_state::<P>, missing };
        let mut samples = Self::with_flavor(path.into(), flavor);
        for method in P::METHODS {
            samples = samples.add("call", method.name, Ok(Vec::new()));
        }
        for job in P::JOBS {
            samples = samples.add("job", job.name, Ok(Vec::new()));
        }
        samples
    }

    /// Adds a call to an entity, and its reply. Old nodes send both, and timers keep calls.
    pub fn entity_call<R: Data>(
        self,
        call: impl FnOnce(&P::Handle) -> EntityCall<P, R>,
        reply: &R,
    ) -> Self {
        let handle = self.node.entity::<P>("sample");
        self.add_call(&call(&handle).into_message(), reply)
    }

    /// Adds the arguments of a job, which the store keeps until the job has an outcome.
    pub fn job<O>(self, job: impl FnOnce(&P::Handle) -> JobCall<P, O>) -> Self {
        let handle = self.node.entity::<P>("sample");
        self.add_arguments("job", &job(&handle).into_message())
    }

    /// Adds a method with `#[ordu(reply)]`, and the reply or the outcome that it gets. Both wait in
    /// the store.
    pub fn reply_to<V: Data>(
        self,
        method: impl FnOnce(&P::Handle) -> ReplyTo<P, V>,
        value: &V,
    ) -> Self {
        let method = method(&self.node.entity::<P>("sample"));
        let encoded = encode(value).map_err(|error| error.to_string());
        match encoded
            .and_then(|value| method.into_message(&value).map_err(|error| error.to_string()))
        {
            Ok(message) => self.add_arguments("call", &message),
            Err(reason) => self.add("call", "", Err(reason)),
        }
    }
}

fn write_state<E: Entity>(node: &Node, state: &E) -> Result<StateSample, String> {
    let rows = turn(node, None);
    let pack = || pack(node, state).map_err(|reason| RollbackCause::Unencodable { reason });
    let finished =
        rows.enter(|| rows.finish(|| commit::visit(state), pack)).and_then(|result| result);
    let (packed, changes) = finished.map_err(|cause| cause.to_string())?;
    Ok((
        packed,
        changes.writes.into_iter().filter_map(|(row, value)| Some((row, value?))).collect(),
    ))
}

fn read_state<E: Entity>(
    node: &Node,
    (packed, entries): &StateSample,
) -> Result<Vec<Difference>, String> {
    let rows = turn(node, Some(packed.clone()));
    let listings = rows.enter(|| {
        let (state, differences) = rows.with(Purpose::State, || unpack::<E>(node, packed))?;
        let listings = rows.list(|| commit::visit(&state)).map_err(|cause| cause.to_string());
        listings.map(|listings| (listings, differences))
    });
    let (listings, mut differences) = listings.map_err(|cause| cause.to_string())??;
    for collection in collections_of(packed) {
        let own = EntityGeneration::default().collection(collection.id());
        // An upgrade or a `removed` can drop a whole collection.
        let Some(listing) = listings.iter().find(|listing| listing.rows.overlaps(&own.rows()))
        else {
            continue;
        };
        let failed = |error: String| format!("an entry of `{}`: {error}", collection.path());
        for (row, value) in entries.iter().filter(|(row, _)| listing.rows.contains(row)) {
            if let Some(keys) = &listing.codec.keys {
                keys.to_value(own.key(row)).map_err(failed)?;
            }
            let values = listing.codec.values;
            let compared = on_node(node, || values.check_read(value).and(values.compare(value)));
            let name = collection.path().trim_start_matches('/').replace('/', ".");
            let found = compared.map_err(|error| failed(error.to_string()))?;
            differences.extend(found.into_iter().map(|found| found.within(&name)));
        }
    }
    Ok(differences)
}

fn missing<E: Entity>(samples: &Samples<E>, present: &[&SampleLine]) -> Vec<String> {
    let mut missing = Vec::new();
    let states = Vec::from_iter(present.iter().filter_map(|sample| sample.state().ok()));
    if states.is_empty() {
        missing.push("a `state`".into());
    }
    let mut entries = Map::<String, u64>::new();
    for collection in states.iter().flat_map(|(packed, _)| collections_of(packed)) {
        *entries.get_or_default(collection.path().into()) += collection.entries();
    }
    for (path, _) in entries.into_iter().filter(|(_, count)| *count == 0) {
        missing.push(format!("a `state` with an entry in `{path}`"));
    }
    let lacks = |sort: &str, name: &str, arguments: Codec| {
        let recoded = on_node(&samples.node, || arguments.recode(Form::Current, &[NO_ARGUMENTS]));
        let is_sampled = |sample: &&SampleLine| {
            sample.sort == sort && sample.name == name && !sample.bytes.is_empty()
        };
        recoded != Ok(vec![NO_ARGUMENTS]) && !present.iter().any(is_sampled)
    };
    for method in E::METHODS {
        if !method.only_reads && lacks("call", method.name, method.arguments) {
            missing.push(format!("`entity_call` or `reply_to` for `{}`", method.name));
        }
    }
    for job in E::JOBS.iter().filter(|job| lacks("job", job.name, job.arguments)) {
        missing.push(format!("`job` for `{}`", job.name));
    }
    missing
}

fn collections_of(packed: &[u8]) -> Vec<StoredCollection> {
    collections_in(&fields_of(packed).unwrap_or_default())
}

/// Returns the context in which maps and logs are encoded. Its fixed seed gives them fixed ids.
fn turn(node: &Node, stored: Option<Blob>) -> Arc<TurnRows> {
    TurnRows::new(
        row_source(node, &SandboxRows::default()),
        EntityGeneration::default(),
        TurnSeed::default(),
        stored,
    )
}
