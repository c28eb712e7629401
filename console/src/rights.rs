//! What a client may do once it has [access](crate::access).

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::MethodRouter;

use crate::http::Answer;
use crate::model::{ApiError, ErrorCode};

#[derive(Clone, Copy)]
pub(crate) enum Right {
    /// Shows members, children, names and metrics. This is the only right of a new console.
    View,
    Actions,
    EntityReads,
    EntityChanges,
}

/// The rights that a program has granted to the clients of one console.
#[derive(Clone, Copy, Default)]
pub(crate) struct Rights {
    pub(crate) actions: bool,
    pub(crate) entity_reads: bool,
    pub(crate) entity_changes: bool,
    /// Opens no route, but widens what an import may contain.
    pub(crate) private_timers: bool,
}

/// A path, the right that its handler needs, and that handler.
pub(crate) type Route<S> = (&'static str, Right, MethodRouter<S>);

impl Rights {
    /// Returns a router that checks the right of each route before its handler sees the request.
    pub(crate) fn router<S: Clone + Send + Sync + 'static>(
        self,
        routes: impl IntoIterator<Item = Route<S>>,
    ) -> Router<S> {
        let mut router = Router::new();
        for (path, right, handler) in routes {
            let check = from_fn_with_state((self, right), require);
            router = router.route(path, handler.route_layer(check));
        }
        router
    }

    fn check(self, right: Right) -> Result<(), ApiError> {
        let (is_granted, what, method) = match right {
            Right::View => return Ok(()),
            Right::Actions => (self.actions, "operate the cluster", "allow_actions"),
            Right::EntityReads => (self.entity_reads, "read entities", "allow_entity_reads"),
            Right::EntityChanges => {
                (self.entity_changes, "change entities", "allow_entity_changes")
            }
        };
        if is_granted {
            return Ok(());
        }
        let message = format!("this console may not {what}; see `Console::{method}`");
        Err(ApiError::new(ErrorCode::Forbidden, message))
    }
}

async fn require(
    State((granted, needed)): State<(Rights, Right)>,
    request: Request,
    next: Next,
) -> Answer {
    granted.check(needed)?;
    Ok(next.run(request).await)
}
