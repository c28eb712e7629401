//! The route that lists the entities of a kind, and the filter that exports share with it.

use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use ordu::WallTime;
use ordu::admin::{EntityFilter, StoredEntity};

use crate::access::Granted;
use crate::convert::text::{key_text, parse_key};
use crate::entities::gateway::SharedGateway;
use crate::entities::reads::{PAGE_DEFAULT, PAGE_MAX};
use crate::http::{HttpResult, bad_request, json, limit_of, parameters, repeated_parameter};
use crate::model::{ApiError, Json, List, ListedEntity};

pub(super) async fn list(
    State(gateway): SharedGateway,
    Extension(holder): Granted,
    uri: Uri,
) -> HttpResult {
    let [kind, after, limit, _, since, before] =
        parameters(&uri, ["kind", "after", "limit", "where", "changed_since", "changed_before"])?;
    let filter = filter_of(&uri, since, before)?;
    let limit = limit_of(limit, PAGE_DEFAULT, PAGE_MAX)?;
    let after = after.as_deref().map(parse_key).transpose()?;
    let admin = gateway.reader(&holder, kind).await?;
    let _turn = gateway.wait_to_scan().await;
    let page = admin.list(&filter, after.as_ref(), limit).await?;
    Ok(json(&List {
        entities: page.entities.into_iter().map(listed).collect(),
        next: page.next.map(|key| key_text(key.as_bytes())),
        scanned: page.scanned,
        absent_paths: page.absent_paths,
        absent_values: page.absent_values.iter().map(|(at, own)| format!("{at}={own}")).collect(),
    }))
}

/// Reads the parameters `where`, and the values of `changed_since` and `changed_before`.
pub(super) fn filter_of(
    uri: &Uri,
    since: Option<String>,
    before: Option<String>,
) -> Result<EntityFilter, ApiError> {
    let mut filter = EntityFilter::new();
    for condition in repeated_parameter(uri, "where") {
        let invalid = || bad_request(format!("write {condition:?} as FIELD=VALUE or FIELD!=VALUE"));
        let (path, value) = condition.split_once('=').ok_or_else(invalid)?;
        filter = match path.strip_suffix('!') {
            Some(path) => filter.not_equal(path, value),
            None => filter.equal(path, value),
        };
    }
    let time = |text: String| {
        let millis = text.parse().map_err(|_| bad_request("a time is in milliseconds since 1970"));
        millis.map(WallTime::from_millis)
    };
    if let Some(since) = since {
        filter = filter.changed_since(time(since)?);
    }
    if let Some(before) = before {
        filter = filter.changed_before(time(before)?);
    }
    Ok(filter)
}

fn listed(entity: StoredEntity) -> ListedEntity {
    let state = entity.state.map(|state| Json::from_stored(state.value()));
    ListedEntity {
        key: key_text(entity.key.as_bytes()),
        changed_ms: entity.changed_at.map(WallTime::as_millis),
        fields: state.as_ref().map(Json::cells).unwrap_or_default(),
        problem: entity.defect,
    }
}
