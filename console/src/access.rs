//! What a client may do once the [guard](crate::guard) has let it in.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::MethodRouter;
use axum::{Extension, Router};

use crate::http::HttpResult;
use crate::model::{ApiError, ErrorCode};

/// What the holder of a [token](crate::Console::token) may do. Everything else is refused with 403.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum AccessLevel {
    /// See metrics, health, members and children, including the states of children that allow
    /// inspection. The data of entities stays hidden, although health and the timeline can name a
    /// key or quote an error. This suits Prometheus and dashboards.
    Monitor,
    /// Like `Monitor`, and also list, read and export entities and their histories, which often
    /// hold personal data. Values that are marked with `redact` or as `Redacted` stay
    /// hidden. This suits support.
    Read,
    /// Call the methods and subscribe to the logs that have `#[ordu(expose)]`, for any key, but
    /// nothing else. This suits a web tier or a script.
    Call,
    /// Everything: read, repair, edit, delete and import entities, call their `pub` and `pub(..)`
    /// methods, and operate the cluster. Each change to an entity is logged with the target
    /// `ordu::audit` and the name of the token, without values.
    Operator,
}

impl AccessLevel {
    pub(crate) fn includes(self, needed: Self) -> bool {
        match self {
            Self::Operator => true,
            Self::Read => matches!(needed, Self::Read | Self::Monitor),
            Self::Monitor | Self::Call => self == needed,
        }
    }
}

/// A path, the access that its handler needs, and that handler.
pub(crate) type Route<S> = (&'static str, AccessLevel, MethodRouter<S>);

/// The holder of a token.
#[derive(Clone)]
pub(crate) struct Holder {
    pub(crate) name: Arc<str>,
    pub(crate) access: AccessLevel,
}

/// The sender of the current request, whom the guard has determined.
pub(crate) type Granted = Extension<Holder>;

/// Returns a router that checks the access of each request before its handler sees it.
pub(crate) fn restricted<S: Clone + Send + Sync + 'static>(
    routes: impl IntoIterator<Item = Route<S>>,
) -> Router<S> {
    let mut router = Router::new();
    for (path, needed, handler) in routes {
        router = router.route(path, handler.route_layer(from_fn_with_state(needed, require)));
    }
    router
}

async fn require(
    State(needed): State<AccessLevel>,
    Extension(Holder { access: granted, .. }): Granted,
    request: Request,
    next: Next,
) -> HttpResult {
    if !granted.includes(needed) {
        let message = format!(
            "this needs a token with `AccessLevel::{needed:?}`, but you have `{granted:?}`"
        );
        return Err(ApiError::new(ErrorCode::Forbidden, message));
    }
    Ok(next.run(request).await)
}
