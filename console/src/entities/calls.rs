//! The routes that run code of an entity: calls, repair runs, and subscriptions to exposed logs.

use std::pin::pin;

use axum::Extension;
use axum::extract::{Request, State};
use futures_util::StreamExt;
use ordu::admin::{EntityAdmin, MethodCall};
use ordu::{Name, Position};
use tokio::time::timeout;

use crate::access::{AccessLevel, Granted};
use crate::convert::text::key_text;
use crate::entities::gateway::{SharedGateway, key_of, required};
use crate::entities::lines::{SILENCE_MAX, respond};
use crate::http::{HttpResult, bad_request, body_within, has_empty_parameter, json, parameters};
use crate::model::{ApiError, ErrorCode, Json, Line, PlannedRun, Reply};

/// The largest JSON for the arguments of a call, whose encoding must fit into 3 MiB.
const ARGUMENTS_BYTES_MAX: usize = 4 << 20;

/// An operator's call is audited like any other change. Calls with `AccessLevel::Call` are the
/// ordinary traffic of an application, which would flood the log and the timeline.
pub(super) async fn call(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    let [kind, key, method, idempotency_key, run] =
        parameters(request.uri(), ["kind", "key", "method", "idempotency_key", "run"])?;
    let kind = required(kind, "kind")?;
    let key = &key_of(key)?;
    let method = required(method, "method")?;
    // An unset variable in a script must not turn a safe retry into a second payment.
    if has_empty_parameter(request.uri()) {
        return Err(bad_request("the idempotency key or the run is empty; give one, or omit it"));
    }
    if run.is_some() && idempotency_key.is_some() {
        return Err(bad_request("the name of a run is its idempotency key; give only one of them"));
    }
    let idempotency_key = idempotency_key.map(Name::new).transpose().map_err(bad_request)?;
    let operation = format!("call {method}");
    let work = async |admin: EntityAdmin| {
        let call = read_call(method, request).await?;
        let method = &call.method;
        Ok::<_, ApiError>(match &run {
            Some(run) => (
                format!("made sure that the run {run} has called {method} of"),
                admin.call_in_run(run, key.clone(), &call).await?,
            ),
            None => {
                let reply = admin.call(key.clone(), &call, idempotency_key).await?;
                (format!("called {method} of"), reply)
            }
        })
    };
    let (text, reply) = if holder.access == AccessLevel::Operator {
        gateway
            .change(&holder, Some(kind))?
            .in_run(run.clone())
            .run(&operation, Some(key), work)
            .await?
    } else {
        let _permit = gateway.admit_call()?;
        let (done, reply) = work(gateway.admin_for(&holder, &kind)).await?;
        (format!("{done} {kind} {}", key_text(key.as_bytes())), reply)
    };
    let is_err = Json::from_stored_result(&reply).is_err();
    Ok(json(&Reply { text, reply: Json::from_stored(&reply), is_err }))
}

/// Checks a call and the name of its run, or proposes a name. Nothing runs.
pub(super) async fn plan_run(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    let [kind, method, run] = parameters(request.uri(), ["kind", "method", "run"])?;
    let admin = gateway.admin_for(&holder, &required(kind, "kind")?);
    let call = read_call(required(method, "method")?, request).await?;
    admin.check_call(&call)?;
    let run = run.unwrap_or_else(|| admin.name_run(&call.method));
    admin.check_run(&run)?;
    Ok(json(&PlannedRun { run }))
}

pub(super) async fn subscribe(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    request: Request,
) -> HttpResult {
    let [kind, key, method, after] = parameters(request.uri(), ["kind", "key", "method", "after"])?;
    let admin = gateway.admin_for(&holder, &required(kind, "kind")?);
    let key = key_of(key)?;
    let after = after.map(|text| text.parse::<Position>()).transpose().map_err(bad_request)?;
    let permit = gateway.open_subscription()?;
    let call = read_call(required(method, "method")?, request).await?;
    let entries = admin.subscribe(key, &call, after)?;
    Ok(respond(|writer| async move {
        let (_permit, mut entries) = (permit, pin!(entries));
        loop {
            match timeout(SILENCE_MAX, entries.next()).await {
                Ok(Some(Ok((position, value)))) => {
                    let value = Json::from_stored(&value);
                    writer.write_line(&Line::Item { position: position.to_string(), value }).await?
                }
                Ok(Some(Err(error))) => {
                    let is_final = error.is_permanent();
                    let code = if is_final { ErrorCode::Refused } else { ErrorCode::Unavailable };
                    return Err(ApiError::new(code, error));
                }
                Ok(None) => return Ok(()),
                Err(_) => writer.write(b"\n".into()).await?,
            }
        }
    }))
}

async fn read_call(method: String, request: Request) -> Result<MethodCall, ApiError> {
    let arguments = body_within::<Json>(request, ARGUMENTS_BYTES_MAX).await?.to_stored();
    Ok(MethodCall { method, arguments })
}
