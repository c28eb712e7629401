//! The HTTP routes.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{OriginalUri, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Uri};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{any, get, post};

use crate::access::Access;
use crate::convert::{child_id, node_id};
use crate::feed::Feed;
use crate::hex::from_hex;
use crate::http::{Answer, bad_request, body, json, limit_of, parameters};
use crate::model::{ApiError, ErrorCode, NameQuery};
use crate::page::{FILES, HTML, INDEX};
use crate::rights::{Right, Rights};
use crate::source::Source;

/// The default and the maximum number of names on a page.
const NAMES_DEFAULT: usize = 1_000;
const NAMES_MAX: usize = 10_000;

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

type Shared = State<Arc<dyn Source>>;

/// Returns all routes. There is no fallback, because it would conflict with that of a host program.
pub(crate) fn router(
    source: Arc<dyn Source>,
    access: Access,
    rights: Rights,
    entity_routes: Router<Arc<dyn Source>>,
) -> Router {
    let feed = Arc::new(Feed::new(Arc::clone(&source), rights));
    let routes = [
        ("/metrics", Right::View, get(metrics)),
        ("/api/snapshot", Right::View, get(snapshot).with_state(Arc::clone(&feed))),
        ("/api/overview", Right::View, get(overview).with_state(Arc::clone(&feed))),
        ("/api/stream", Right::View, get(stream).with_state(feed)),
        ("/api/health", Right::View, get(health)),
        ("/api/child", Right::View, get(child)),
        ("/api/names", Right::View, get(names)),
        ("/api/plan", Right::View, get(plan)),
        ("/api/action", Right::Actions, post(action)),
        ("/api/control", Right::Actions, post(control)),
    ];
    let guarded = rights
        .router(routes)
        .merge(entity_routes)
        .route("/api", any(unknown_route))
        .route("/api/", any(unknown_route))
        .route("/api/{*unknown}", any(unknown_route))
        .route_layer(from_fn_with_state(Arc::new(access), guard));
    let mut open = Router::new()
        .route("/", get(index))
        .route("/healthz", get(liveness))
        .route("/readyz", get(readiness));
    for &(path, content_type, content) in FILES {
        open = open.route(path, get(([(CONTENT_TYPE, content_type)], content)));
    }
    let routes = open.merge(guarded).method_not_allowed_fallback(wrong_method);
    routes.route_layer(map_response(add_headers)).with_state(source)
}

async fn guard(State(access): State<Arc<Access>>, request: Request, next: Next) -> Answer {
    let (parts, body) = request.into_parts();
    access.check(&parts)?;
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

async fn liveness(State(source): Shared) -> Result<&'static str, ApiError> {
    source.liveness().await.map(|()| "ok\n")
}

async fn readiness(State(source): Shared) -> Result<&'static str, ApiError> {
    source.readiness().await.map(|()| "ready\n")
}

async fn metrics(State(source): Shared) -> Answer {
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    Ok(([(CONTENT_TYPE, content_type)], source.metrics().await?).into_response())
}

async fn snapshot(State(feed): State<Arc<Feed>>) -> Answer {
    Ok(json(&feed.snapshot().await?))
}

async fn overview(State(feed): State<Arc<Feed>>) -> Answer {
    let mut snapshot = feed.snapshot().await?;
    snapshot.children = Arc::default();
    Ok(json(&snapshot))
}

async fn stream(State(feed): State<Arc<Feed>>) -> Answer {
    // The second header tells nginx to forward each event at once.
    let headers = [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(feed.open().await?)).into_response())
}

async fn health(State(source): Shared) -> Answer {
    Ok(json(&source.health().await?))
}

async fn child(State(source): Shared, uri: Uri) -> Answer {
    let [id] = parameters(&uri, ["id"])?;
    Ok(json(&source.child(child_id(&id.unwrap_or_default())?).await?))
}

async fn names(State(source): Shared, uri: Uri) -> Answer {
    let [registry, prefix, after, limit] =
        parameters(&uri, ["registry", "prefix", "after", "limit"])?;
    let after = from_hex(&after.unwrap_or_default());
    let after =
        after.ok_or_else(|| bad_request("after must be the `next` of the previous page"))?;
    let limit = limit_of(limit, NAMES_DEFAULT, NAMES_MAX)?;
    let registry = registry.unwrap_or_else(|| "default".to_owned());
    let query = NameQuery { registry, prefix: prefix.unwrap_or_default(), after, limit };
    Ok(json(&source.names(query).await?))
}

async fn plan(State(source): Shared, uri: Uri) -> Answer {
    let [supervisor, without] = parameters(&uri, ["supervisor", "without"])?;
    let without = without.as_deref().map(node_id).transpose()?;
    Ok(json(&source.plan(supervisor, without).await?))
}

async fn action(State(source): Shared, request: Request) -> Answer {
    let action = body(request).await?;
    tracing::info!(?action, "the console has received an action");
    Ok(json(&source.act(action).await?))
}

async fn control(State(source): Shared, request: Request) -> Answer {
    let control = body(request).await?;
    Ok(json(&source.control(control).await?))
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
