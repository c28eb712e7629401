//! Leaves when the program is told to stop.

use std::error::Error;
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::OptionFuture;
use ordu_core::transport::BoxFuture;
use ordu_core::{ExitReason, LeaveError};
use tokio::select;

use crate::node::Node;
use crate::util::signals::stop_signal;

/// How long a server may take to write its last responses after its node has stopped.
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(1);

/// Why [`Node::serve_until_signal`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The signal handlers cannot be installed. The server has not run, and the node still does.
    #[error("cannot listen for signals")]
    Signals(#[source] io::Error),
    /// The server has failed. The node has left.
    #[error("the server has failed")]
    Server(#[source] Box<dyn Error + Send + Sync>),
    /// The leave has lost something, or the node has stopped for another reason.
    #[error(transparent)]
    Leave(#[from] LeaveError),
}

impl Node {
    /// Returns a future that waits for SIGTERM or SIGINT, and then [leaves](Node::leave). On
    /// Windows, the future waits for Ctrl-C. It also completes if the node stops earlier. It
    /// returns `Ok` only if the node has left or was evicted, and has lost no state.
    ///
    /// From this call on, the signals no longer end the program. As PID 1 of a container, they
    /// never would, so there a node notes them from its [start](crate::NodeBuilder::start) on. It
    /// leaves at once if it has not joined yet, and otherwise when you await this future.
    ///
    /// Await the future at the end of `main`, or use
    /// [`serve_until_signal`](Self::serve_until_signal) if the program has a server:
    ///
    /// ```no_run
    /// # async fn example(node: ordu::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.leave_on_signal()?.await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// If you drop the future before it has seen a signal, the node keeps running, and a signal
    /// neither makes it leave nor ends the program. So in a `select!` loop, create the future once,
    /// outside the loop. A leave that has begun continues without the future.
    ///
    /// # Errors
    ///
    /// Fails if the signal handlers cannot be installed.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime with I/O enabled.
    pub fn leave_on_signal(
        &self,
    ) -> io::Result<impl Future<Output = Result<(), LeaveError>> + Send + use<>> {
        // A simulated machine gets no signals, and Ctrl-C must still end its test.
        let signal = self.observer().is_none().then(stop_signal).transpose()?;
        let node = self.clone();
        Ok(Box::pin(async move {
            select! {
                biased;
                _ = node.lifecycle().stopped() => (),
                _ = node.lifecycle().early_signal().wait() => node.leave().await?,
                Some(()) = OptionFuture::from(signal) => node.leave().await?,
            }
            match node.lifecycle().stopped().await {
                Some(ExitReason::Left | ExitReason::Evicted) => node.lifecycle().check_leave(),
                reason => Err(LeaveError::Stopped { reason }),
            }
        }) as BoxFuture<_>)
    }

    /// Runs `server` until SIGTERM or SIGINT, and then shuts it and the node down in the right
    /// order. Let the server close when [`leaving`](Node::leaving) completes:
    ///
    /// ```no_run
    /// # mod axum {
    /// #     pub struct Serve;
    /// #     pub fn serve(_: (), _: ()) -> Serve { Serve }
    /// #     impl Serve {
    /// #         pub async fn with_graceful_shutdown(self, _: impl Future) -> std::io::Result<()> {
    /// #             Ok(())
    /// #         }
    /// #     }
    /// # }
    /// # use ordu::error::ServeError;
    /// # async fn run(node: ordu::Node, listener: (), app: ()) -> Result<(), ServeError> {
    /// let server = axum::serve(listener, app).with_graceful_shutdown(node.leaving());
    /// node.serve_until_signal(server).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The node works as usual until the server has finished its open requests, for at most 5 s,
    /// and then [leaves](Node::leave). A server that takes longer keeps running meanwhile, and is
    /// dropped a second after the node has stopped. If the server ends without a signal, the node
    /// leaves too.
    ///
    /// Signals are handled as by [`leave_on_signal`](Node::leave_on_signal), from this call on.
    ///
    /// # Errors
    ///
    /// Fails if the server fails, and otherwise as `leave_on_signal` does.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime with I/O enabled.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the server. A leave that has begun continues.
    pub fn serve_until_signal<S, E>(
        &self,
        server: S,
    ) -> impl Future<Output = Result<(), ServeError>> + use<S, E>
    where
        S: IntoFuture<Output = Result<(), E>>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        let node = self.clone();
        let (leave, leaving) = (self.leave_on_signal(), self.leaving());
        let server = server.into_future();
        async move {
            let mut leave = pin!(leave.map_err(ServeError::Signals)?);
            let mut server = pin!(async move {
                let _leaving = leaving;
                server.await.map_err(|error| ServeError::Server(error.into()))
            });
            let (served, left) = select! {
                biased;
                left = &mut leave => {
                    let deadline = node.runtime().now() + LAST_RESPONSES_TIMEOUT;
                    (node.scheduler().until(deadline, server).await.unwrap_or(Ok(())), left)
                }
                served = &mut server => match node.lifecycle().notices().is_given() {
                    true => (served, leave.await),
                    false => (served, node.leave().await),
                },
            };
            served.and(left.map_err(ServeError::Leave))
        }
    }
}
