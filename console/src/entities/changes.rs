//! The routes that change one entity, and those that pause or delete whole kinds.

use axum::Extension;
use axum::extract::{Request, State};
use ordu::Name;
use ordu::admin::{Admin, CallRole, EntityAdmin, EntityAdminError};
use serde::Deserialize;

use crate::access::{Granted, Holder};
use crate::convert::text::parse_key;
use crate::entities::VALUE_BYTES_MAX;
use crate::entities::gateway::{Gateway, SharedGateway, key_of, not_found, required};
use crate::entities::lines::{LineWriter, respond};
use crate::http::{
    HttpResult, bad_request, body, body_within, has_empty_parameter, json, parameters,
};
use crate::live::entities::entity_name;
use crate::model::{ApiError, Json, Line, Outcome, Repair};

pub(super) async fn replace(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    let [kind, key, tag] = parameters(request.uri(), ["kind", "key", "tag"])?;
    let change = gateway.change(&holder, kind)?;
    change.check_in_use()?;
    let key = &key_of(key)?;
    // A proxy can make the header `ETag` weak.
    let tag = u64::from_str_radix(required(tag, "tag")?.trim_matches(['W', '/', '"']), 16);
    let tag = tag.map_err(|_| bad_request("tag must be that of the state as it was shown"))?;
    let state = body_within::<Json>(request, VALUE_BYTES_MAX).await?.to_stored();
    let replace = async |admin: EntityAdmin| {
        admin.replace(key.clone(), tag, &state).await?;
        Ok(("replaced the state of".to_owned(), ()))
    };
    let (text, ()) = change.run("replace", Some(key), replace).await?;
    Ok(json(&Outcome::new(text)))
}

pub(super) async fn repair(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    let [kind, key] = parameters(request.uri(), ["kind", "key"])?;
    let change = gateway.change(&holder, kind)?;
    let key = &key_of(key)?;
    let repair: &Repair = &body(request).await?;
    // A message can wait for a kind that no member has.
    if !matches!(repair, Repair::DiscardCall(_)) {
        change.check_in_use()?;
    }
    let (verb, done, subject) = match repair {
        Repair::RestartCall(id) => {
            ("restart", "restarted", describe(change.admin(), key, id).await)
        }
        Repair::DiscardCall(id) => {
            ("discard", "discarded", describe(change.admin(), key, id).await)
        }
        Repair::Delete => ("delete", "deleted", "state".to_owned()),
    };
    let run = async |admin| match carry_out(&admin, key.clone(), repair).await? {
        true => Ok((format!("{done} the {subject} of"), ())),
        false => Err(not_found(format!("the entity has no {subject} now"))),
    };
    let (text, ()) = change.run(&format!("{verb} {subject}"), Some(key), run).await?;
    Ok(json(&Outcome::new(text)))
}

/// Names a stored call for people. A repair must also work if the store is too slow for that.
async fn describe(admin: &EntityAdmin, key: &Name, id: &str) -> String {
    let calls = admin.read(key.clone()).await.map(|entity| entity.calls).unwrap_or_default();
    let Some(call) = calls.into_iter().find(|call| call.id == id) else {
        return format!("stored call {id}");
    };
    let peer = call.peer.as_ref().map_or("outside".into(), |peer| entity_name(peer).to_string());
    match call.role {
        CallRole::Timer => format!("timer {:?}", call.name),
        CallRole::Job => format!("job {:?}", call.name),
        CallRole::Message => format!("message {:?} from {peer}", call.call.method),
        CallRole::Ask => format!("ask to {peer}"),
    }
}

/// Returns whether the entity has had the subject of the repair.
async fn carry_out(
    admin: &EntityAdmin,
    key: Name,
    repair: &Repair,
) -> Result<bool, EntityAdminError> {
    match repair {
        Repair::RestartCall(id) => admin.restart_call(key, id).await,
        Repair::DiscardCall(id) => admin.discard_call(key, id).await,
        Repair::Delete => admin.delete(key).await,
    }
}

pub(super) async fn correct_call(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    let [kind, key, id] = parameters(request.uri(), ["kind", "key", "id"])?;
    let change = gateway.change(&holder, kind)?;
    change.check_in_use()?;
    let key = &key_of(key)?;
    let id = &required(id, "id")?;
    let arguments = body_within::<Json>(request, VALUE_BYTES_MAX).await?.to_stored();
    let subject = describe(change.admin(), key, id).await;
    let run =
        async |admin: EntityAdmin| match admin.correct_call(key.clone(), id, arguments).await? {
            true => Ok((format!("corrected the {subject} of"), ())),
            false => Err(not_found(format!("the entity has no {subject} now"))),
        };
    let (text, ()) = change.run(&format!("correct {subject}"), Some(key), run).await?;
    Ok(json(&Outcome::new(text)))
}

pub(super) async fn pause_calls(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    set_paused(&gateway, &holder, request, true).await
}

pub(super) async fn resume_calls(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    set_paused(&gateway, &holder, request, false).await
}

/// The body `{}`. It refuses a misplaced kind, which would widen the request to all kinds.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoFields {}

/// Pauses or resumes one entity, one kind or all kinds. A retry succeeds, and says so.
async fn set_paused(
    gateway: &Gateway,
    holder: &Holder,
    request: Request,
    pauses: bool,
) -> HttpResult {
    let [kind, key] = parameters(request.uri(), ["kind", "key"])?;
    // An unset variable in a script must not widen the request either.
    if has_empty_parameter(request.uri()) {
        return Err(bad_request("the kind or the key is empty; omit it to include all"));
    }
    body::<NoFields>(request).await?;
    let (operation, done, needless) = match pauses {
        true => ("pause stored calls", "paused the stored calls of", "kept the existing pause of"),
        false => ("resume stored calls", "resumed the stored calls of", "found no pause of"),
    };
    let outcome = |has_changed| Ok((if has_changed { done } else { needless }.to_owned(), ()));
    let (text, ()) = if kind.is_none() && key.is_none() {
        let run = async |admin: Admin| {
            let shards = if pauses { admin.pause_calls() } else { admin.resume_calls() };
            outcome(!shards.await.map_err(EntityAdminError::Call)?.is_empty())
        };
        gateway.change_all_kinds(holder)?.run(operation, None, run).await?
    } else {
        let change = gateway.change(holder, kind)?;
        change.check_in_use()?;
        let key = key.as_deref().map(parse_key).transpose()?;
        let run = async |admin: EntityAdmin| {
            outcome(match (key.clone(), pauses) {
                (Some(key), true) => admin.pause(key).await?,
                (Some(key), false) => admin.resume(key).await?,
                (None, true) => admin.pause_kind().await?,
                (None, false) => admin.resume_kind().await?,
            })
        };
        change.run(operation, key.as_ref(), run).await?
    };
    Ok(json(&Outcome::new(text)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Confirmation {
    confirm: String,
}

pub(super) async fn delete_kind(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    let [kind] = parameters(request.uri(), ["kind"])?;
    let change = gateway.change(&holder, kind)?;
    if body::<Confirmation>(request).await?.confirm != change.kind() {
        return Err(bad_request("`confirm` must repeat the name of the kind"));
    }
    if change.check_in_use().is_ok() {
        return Err(EntityAdminError::KindInUse(change.kind().to_owned()).into());
    }
    Ok(respond(|writer| async move {
        let (_, entities) = change.run("delete", None, |admin| delete_all(admin, &writer)).await?;
        writer.write_line(&Line::End { entities, failed: 0 }).await
    }))
}

async fn delete_all(admin: EntityAdmin, writer: &LineWriter) -> Result<(String, u64), ApiError> {
    let mut deletion = admin.delete_kind()?;
    loop {
        deletion = deletion.step().await?;
        let entities = deletion.deleted_entities();
        if deletion.is_done() {
            return Ok((format!("deleted {entities} entities of"), entities));
        }
        writer.write_line(&Line::Progress { entities, rows: deletion.read_rows() }).await?;
    }
}
