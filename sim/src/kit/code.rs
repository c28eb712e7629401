//! A closure of a user, which a run can call any number of times.

use std::error::Error;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;

pub(super) type ClientCode<C> =
    Arc<dyn Fn(C) -> LocalBoxFuture<'static, Result<(), Box<dyn Error>>> + Send + Sync>;

pub(super) fn boxed<C: 'static>(
    code: impl AsyncFn(C) -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
) -> ClientCode<C> {
    let code = Arc::new(code);
    Arc::new(move |argument| {
        let code = Arc::clone(&code);
        Box::pin(async move { code(argument).await })
    })
}
