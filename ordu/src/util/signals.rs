//! The signals that tell a program to stop.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

/// Returns a future that waits for SIGTERM or SIGINT, or for Ctrl-C on Windows. From this call on,
/// these no longer end the program.
pub(crate) fn stop_signal() -> io::Result<impl Future<Output = ()> + Send> {
    #[cfg(unix)]
    let mut signals = {
        use tokio::signal::unix::{SignalKind, signal};
        [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]
    };
    #[cfg(windows)]
    let mut signals = [tokio::signal::windows::ctrl_c()?];
    Ok(poll_fn(move |context| {
        let is_raised = signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
        if is_raised { Poll::Ready(()) } else { Poll::Pending }
    }))
}
