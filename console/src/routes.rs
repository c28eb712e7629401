//! The HTTP routes.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{OriginalUri, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Uri};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{any, get, post};
use axum::{Extension, Router};

use crate::access::{AccessLevel, Granted, restricted};
use crate::convert::text::{parse_key, variant};
use crate::convert::{child_id, node_id};
use crate::feed::Feed;
use crate::guard::Guard;
use crate::hex::from_hex;
use crate::http::{HttpResult, bad_request, body, json, limit_of, parameters};
use crate::live::Live;
use crate::live::recording::Extent;
use crate::model::{Access, ApiError, ErrorCode, NameQuery};
use crate::page::{FILES, HTML, INDEX};
use crate::timeline::EventQuery;

/// The default and the maximum number of names, groups or events on a page.
const PAGE_DEFAULT: usize = 1_000;
const PAGE_MAX: usize = 10_000;

const DEFAULT_SCOPE: &str = "default";

/// The headers of all responses. The page can load only its own files, and no frame can show it.
const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

type Shared = State<Arc<Live>>;

/// Only the snapshots for operators offer actions, so they have a feed of their own.
#[derive(Clone)]
struct Feeds {
    operators: Arc<Feed>,
    others: Arc<Feed>,
}

impl Feeds {
    fn select(&self, access: AccessLevel) -> &Arc<Feed> {
        if access == AccessLevel::Operator { &self.operators } else { &self.others }
    }
}

/// Returns all routes. There is no fallback, because it would conflict with that of a host program.
pub(crate) fn router(live: Arc<Live>, guard: Guard, entity_routes: Router<Arc<Live>>) -> Router {
    let feeds = Feeds {
        operators: Arc::new(Feed::new(Arc::clone(&live), true)),
        others: Arc::new(Feed::new(Arc::clone(&live), false)),
    };
    let routes = [
        ("/metrics", AccessLevel::Monitor, get(metrics)),
        ("/api/snapshot", AccessLevel::Monitor, get(snapshot).with_state(feeds.clone())),
        ("/api/overview", AccessLevel::Monitor, get(overview).with_state(feeds.clone())),
        ("/api/stream", AccessLevel::Monitor, get(stream).with_state(feeds)),
        ("/api/health", AccessLevel::Monitor, get(health)),
        ("/api/child", AccessLevel::Monitor, get(child)),
        ("/api/names", AccessLevel::Monitor, get(names)),
        ("/api/groups", AccessLevel::Monitor, get(groups)),
        ("/api/group", AccessLevel::Monitor, get(group)),
        ("/api/events", AccessLevel::Monitor, get(events)),
        ("/api/plan", AccessLevel::Monitor, get(plan)),
        ("/api/action", AccessLevel::Operator, post(action)),
    ];
    let guarded = restricted(routes)
        .merge(entity_routes)
        .route("/api/access", get(access))
        .route("/api", any(unknown_route))
        .route("/api/", any(unknown_route))
        .route("/api/{*unknown}", any(unknown_route))
        .route_layer(from_fn_with_state(Arc::new(guard), authenticate));
    let mut open = Router::new()
        .route("/", get(index))
        .route("/healthz", get(liveness))
        .route("/readyz", get(readiness));
    for &(path, content_type, content) in FILES {
        open = open.route(path, get(([(CONTENT_TYPE, content_type)], content)));
    }
    let routes = open.merge(guarded).method_not_allowed_fallback(wrong_method);
    routes.route_layer(map_response(add_headers)).with_state(live)
}

async fn authenticate(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> HttpResult {
    let (mut parts, body) = request.into_parts();
    let holder = guard.check(&parts)?;
    parts.extensions.insert(holder);
    Ok(next.run(Request::from_parts(parts, body)).await)
}

async fn add_headers(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Serves the page. Its relative URLs need a path that ends with the prefix and a slash.
async fn index(OriginalUri(uri): OriginalUri) -> Response {
    match uri.path().rsplit('/').next() {
        Some("") | None => ([(CONTENT_TYPE, HTML)], INDEX).into_response(),
        // `Router::nest` has no route for the prefix with only a slash after it.
        Some(prefix) => Redirect::temporary(&format!("./{prefix}/index.html")).into_response(),
    }
}

async fn liveness(State(live): Shared) -> Result<&'static str, ApiError> {
    live.liveness().await.map(|()| "ok\n")
}

async fn readiness(State(live): Shared) -> Result<&'static str, ApiError> {
    live.readiness().await.map(|()| "ready\n")
}

async fn metrics(State(live): Shared) -> HttpResult {
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    Ok(([(CONTENT_TYPE, content_type)], live.metrics().await?).into_response())
}

async fn snapshot(State(feeds): State<Feeds>, Extension(holder): Granted) -> HttpResult {
    Ok(json(&feeds.select(holder.access).snapshot(Extent::WithChildren).await?))
}

async fn overview(State(feeds): State<Feeds>, Extension(holder): Granted) -> HttpResult {
    Ok(json(&feeds.select(holder.access).snapshot(Extent::Overview).await?))
}

async fn stream(State(feeds): State<Feeds>, Extension(holder): Granted) -> HttpResult {
    // The second header tells nginx to forward each event at once.
    let headers = [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(feeds.select(holder.access).open().await?)).into_response())
}

async fn health(State(live): Shared) -> HttpResult {
    Ok(json(&live.health().await?))
}

async fn child(State(live): Shared, uri: Uri) -> HttpResult {
    let [id] = parameters(&uri, ["id"])?;
    Ok(json(&live.child(child_id(&id.unwrap_or_default())?).await?))
}

async fn access(Extension(holder): Granted) -> Response {
    json(&Access { name: holder.name.to_string(), level: variant(&holder.access) })
}

async fn events(State(live): Shared, uri: Uri) -> HttpResult {
    let [conditions @ .., limit] =
        parameters(&uri, ["only", "child", "name", "member", "entry", "after", "limit"])?;
    let query = EventQuery::parse(conditions, limit_of(limit, PAGE_DEFAULT, PAGE_MAX)?)?;
    Ok(json(&live.events(&query).await))
}

async fn names(State(live): Shared, uri: Uri) -> HttpResult {
    Ok(json(&live.names(name_query(&uri, "registry")?).await?))
}

async fn groups(State(live): Shared, uri: Uri) -> HttpResult {
    Ok(json(&live.groups(&name_query(&uri, "namespace")?)?))
}

/// `scope` is the parameter that names the registry or the namespace.
fn name_query(uri: &Uri, scope: &str) -> Result<NameQuery, ApiError> {
    let [scope, prefix, after, limit] = parameters(uri, [scope, "prefix", "after", "limit"])?;
    let after = from_hex(&after.unwrap_or_default());
    Ok(NameQuery {
        scope: scope.unwrap_or_else(|| DEFAULT_SCOPE.to_owned()),
        prefix: prefix.unwrap_or_default(),
        after: after.ok_or_else(|| bad_request("after must be the `next` of the previous page"))?,
        limit: limit_of(limit, PAGE_DEFAULT, PAGE_MAX)?,
    })
}

async fn group(State(live): Shared, uri: Uri) -> HttpResult {
    let [namespace, name, after, limit] =
        parameters(&uri, ["namespace", "name", "after", "limit"])?;
    let name = parse_key(&name.ok_or_else(|| bad_request("the parameter name is missing"))?)?;
    let group = (namespace.as_deref().unwrap_or(DEFAULT_SCOPE), &name);
    let limit = limit_of(limit, PAGE_DEFAULT, PAGE_MAX)?;
    Ok(json(&live.group_members(group, &after.unwrap_or_default(), limit).await?))
}

async fn plan(State(live): Shared, uri: Uri) -> HttpResult {
    let [supervisor, without] = parameters(&uri, ["supervisor", "without"])?;
    let without = without.as_deref().map(node_id).transpose()?;
    Ok(json(&live.plan(supervisor, without).await?))
}

async fn action(State(live): Shared, Extension(holder): Granted, request: Request) -> HttpResult {
    let action = body(request).await?;
    tracing::info!(?action, by = &*holder.name, "the console has received an action");
    Ok(json(&live.act(action, &holder.name).await?))
}

async fn unknown_route() -> ApiError {
    let advice = if cfg!(feature = "entities") {
        "the guide lists all routes"
    } else {
        "the routes of entities need the feature `entities` of ordu-console"
    };
    ApiError::new(ErrorCode::NotFound, format!("unknown route; {advice}"))
}

async fn wrong_method() -> ApiError {
    ApiError::new(ErrorCode::MethodNotAllowed, "wrong method; see the header `Allow`")
}
