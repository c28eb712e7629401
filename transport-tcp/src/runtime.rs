//! The runtime on tokio. No other file of this crate reads a clock, spawns a task or opens a
//! socket.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock, mpsc};
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{io, ptr, thread};

use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{Time, WallTime};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::hosts;
use crate::net::Net;

/// The runtime and the sockets of tokio. Clones share the runtime and the clock.
#[derive(Clone, Debug)]
pub struct TokioNet {
    handle: Handle,
    origin: Duration,
    /// The timer thread for callers on other runtimes, started on first use. `None` if the system
    /// could not start the thread.
    foreign_timers: Arc<OnceLock<Option<TimerThread>>>,
}

/// The runtime of a thread, and the value that ends the thread when it is dropped.
type TimerThread = (Handle, oneshot::Sender<()>);

impl TokioNet {
    /// The maximum duration of one sleep. Tokio's timers stop while the machine is suspended. Short
    /// sleeps ensure that an expired timer fires soon after the machine resumes.
    const SLEEP_MAX: Duration = Duration::from_secs(5);

    /// The maximum number of connections that wait to be accepted.
    const BACKLOG: u32 = 1_024;

    /// Creates a runtime on `handle`, with a clock that starts now.
    ///
    /// The tokio runtime must have I/O and time enabled.
    pub fn new(handle: Handle) -> Self {
        Self { handle, origin: elapsed(), foreign_timers: Arc::default() }
    }

    /// Creates a runtime on the current tokio runtime.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn current() -> Self {
        Self::new(Handle::current())
    }

    /// Starts a thread called `name`, and returns a runtime that shares this clock but runs its
    /// tasks on that thread. When `end` completes, the thread drops its tasks and ends.
    ///
    /// # Errors
    ///
    /// Fails if the system cannot start the thread.
    pub fn on_thread(&self, name: &str, end: impl Future + Send + 'static) -> io::Result<Self> {
        Ok(Self { handle: start_thread(name, end)?, ..self.clone() })
    }

    /// Returns a runtime with timers for the current task.
    ///
    /// Polling a tokio timer panics once its runtime has shut down. Callers on other runtimes
    /// therefore get their timers from a dedicated thread, which lives as long as any clone of this
    /// value.
    fn timers(&self) -> &Handle {
        if Handle::try_current().is_ok_and(|current| current.id() == self.handle.id()) {
            return &self.handle;
        }
        let thread = self.foreign_timers.get_or_init(|| {
            let (end, ended) = oneshot::channel::<()>();
            Some((start_thread("ordu-timers", ended).ok()?, end))
        });
        thread.as_ref().map_or(&self.handle, |(timers, _end)| timers)
    }
}

impl Runtime for TokioNet {
    fn spawn(&self, task: BoxFuture<()>) {
        self.handle.spawn(task);
    }

    fn now(&self) -> Time {
        let us = elapsed().saturating_sub(self.origin).as_micros();
        Time::from_micros(u64::try_from(us).expect("the microseconds fit into 64 bits"))
    }

    fn wall(&self) -> WallTime {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        WallTime::from_millis(u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        let net = self.clone();
        Box::pin(async move {
            loop {
                let left = at.since(net.now());
                if left.is_zero() {
                    return;
                }
                let timers = net.timers();
                let mut timer = pin!({
                    let _guard = timers.enter();
                    tokio::time::sleep(left.min(Self::SLEEP_MAX))
                });
                // A future that has moved to another runtime needs another timer.
                poll_fn(|context| {
                    let has_moved = !ptr::eq(timers, net.timers());
                    if has_moved { Poll::Ready(()) } else { timer.as_mut().poll(context) }
                })
                .await;
            }
        })
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the system provides random bytes");
    }
}

impl Net for TokioNet {
    type Stream = TcpStream;
    type Listener = TcpListener;

    async fn bind(&self, address: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let _guard = self.handle.enter();
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        // After a restart, connections of the previous process can still occupy the port. On Unix,
        // `SO_REUSEADDR` allows a new listener on this port. On Windows, `SO_REUSEADDR` would allow
        // two listeners to share the port.
        if cfg!(unix) {
            socket.set_reuseaddr(true)?;
        }
        // On Linux and macOS, `[::]` includes IPv4 by default.
        if cfg!(windows) && address.is_ipv6() {
            SockRef::from(&socket).set_only_v6(false)?;
        }
        socket.bind(address)?;
        let listener = socket.listen(Self::BACKLOG)?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, address) = listener.accept().await?;
        // macOS refuses options once the peer has reset the connection. That is no failure of the
        // listener, and the first read reports it.
        if let Err(error) = set_options(&stream) {
            tracing::debug!(%address, error = error.to_string(), "cannot set the options of a connection");
        }
        Ok((stream, address))
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<String>> {
        if address.parse::<SocketAddr>().is_ok() {
            return Ok(vec![address.to_owned()]);
        }
        let parts =
            address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        // No node can ever listen at such an address.
        let (host, port) =
            parts.ok_or(io::Error::new(io::ErrorKind::NotFound, "it has no port"))?;
        Ok(hosts::lookup(host, port).await?.iter().map(SocketAddr::to_string).collect())
    }

    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        set_options(&stream)?;
        Ok(stream)
    }

    fn adopt(&self, stream: TcpStream) -> io::Result<TcpStream> {
        let stream = stream.into_std()?;
        let _guard = self.handle.enter();
        TcpStream::from_std(stream)
    }

    fn split(
        stream: TcpStream,
    ) -> (impl AsyncRead + Send + Unpin + 'static, impl AsyncWrite + Send + Unpin + 'static) {
        stream.into_split()
    }
}

/// Starts a thread called `name`, and returns the handle of its runtime. When `end` completes, the
/// thread drops its tasks and ends.
fn start_thread(name: &str, end: impl Future + Send + 'static) -> io::Result<Handle> {
    // Spawn the thread before building the runtime. Otherwise a failed spawn would drop the runtime
    // here, and tokio forbids dropping one runtime inside another.
    let (sender, receiver) = mpsc::channel::<tokio::runtime::Runtime>();
    let run = move || {
        if let Ok(runtime) = receiver.recv() {
            drop(runtime.block_on(end));
        }
    };
    thread::Builder::new().name(name.to_owned()).spawn(run)?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    sender.send(runtime).expect("the thread waits for the runtime");
    Ok(handle)
}

/// How long sent data may stay unacknowledged before the connection is closed. The timeout is long,
/// because a peer with a blocked runtime stops reading for a while.
#[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
const BROKEN_AFTER: Duration = Duration::from_secs(60);

fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    // By default, a broken connection with unsent data ends only after a quarter of an hour.
    #[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
    socket.set_tcp_user_timeout(Some(BROKEN_AFTER))?;
    // Some firewalls drop connections that are idle for a few minutes.
    let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(30));
    socket.set_tcp_keepalive(&keepalive)
}

/// Returns the time since a fixed point. The clock continues while the machine is suspended.
///
/// On Linux, `CLOCK_MONOTONIC` stops during suspension and `CLOCK_BOOTTIME` continues. On Apple
/// systems, `CLOCK_MONOTONIC` continues.
#[cfg(unix)]
fn elapsed() -> Duration {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(any(target_os = "linux", target_os = "android", target_os = "fuchsia"))]
    const CLOCK: ClockId = ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android", target_os = "fuchsia")))]
    const CLOCK: ClockId = ClockId::Monotonic;

    Duration::try_from(clock_gettime(CLOCK)).expect("the time is not negative")
}

/// Returns the time since the first call, on the clock of the standard library. On Windows, that is
/// `QueryPerformanceCounter`, which continues while the machine is suspended.
#[cfg(not(unix))]
fn elapsed() -> Duration {
    static ORIGIN: OnceLock<std::time::Instant> = OnceLock::new();
    ORIGIN.get_or_init(std::time::Instant::now).elapsed()
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn clock_follows_real_time_and_sleep_ends_at_its_deadline() {
        let net = TokioNet::current();
        thread::sleep(Duration::from_millis(20));
        assert!((20_000..20_000_000).contains(&net.now().as_micros()), "{} passed", net.now());
        let at = net.now() + Duration::from_millis(30);
        net.sleep_until(at).await;
        assert!(net.now() >= at, "woke at {}, before {at}", net.now());
        net.sleep_until(Time::ZERO).await;
    }

    #[test]
    fn sleep_can_move_away_from_a_runtime_that_has_ended() {
        let [first, second] = [(); 2].map(|()| Builder::new_current_thread().enable_all().build());
        let first = first.unwrap();
        let second = second.unwrap();
        let net = TokioNet::new(first.handle().clone());
        let mut sleep = net.sleep_until(net.now() + Duration::from_secs(3_600));
        let mut poll =
            |context: &mut std::task::Context<'_>| Poll::Ready(sleep.as_mut().poll(context));
        assert!(first.block_on(poll_fn(&mut poll)).is_pending());
        drop(first);
        assert!(second.block_on(poll_fn(&mut poll)).is_pending());
    }

    #[tokio::test]
    async fn thread_runs_its_tasks_until_the_end() {
        let (end, ended) = oneshot::channel::<()>();
        let net = TokioNet::current().on_thread("worker", ended).unwrap();
        let (running, runs) = oneshot::channel();
        let (task, dropped) = oneshot::channel::<()>();
        let timer = net.sleep_until(net.now() + Duration::from_millis(5));
        net.spawn(Box::pin(async move {
            let _task = task;
            timer.await;
            running.send(thread::current().name().map(String::from)).unwrap();
            pending::<()>().await;
        }));
        assert_eq!(runs.await.unwrap().as_deref(), Some("worker"));
        drop(end);
        assert!(dropped.await.is_err(), "the thread drops its tasks");
    }

    #[tokio::test]
    async fn random_bytes_differ_between_calls() {
        let net = TokioNet::current();
        let mut a = [0; 32];
        let mut b = [0; 32];
        net.fill_random(&mut a);
        net.fill_random(&mut b);
        assert_ne!(a, b);
    }

    #[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
    #[tokio::test]
    async fn both_sides_end_a_broken_connection_after_a_minute() {
        let net = TokioNet::current();
        let (listener, address) = net.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = address.to_string();
        let (dialed, accepted) = tokio::join!(net.connect(&address), net.accept(&listener));
        for stream in [dialed.unwrap(), accepted.unwrap().0] {
            let timeout = SockRef::from(&stream).tcp_user_timeout().unwrap();
            assert_eq!(timeout, Some(Duration::from_secs(60)));
        }
    }
}
