//! The way from all namespaces to PostgreSQL: a Unix socket that can lose the answers to commits.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::runtime::Runtime;

/// A field of a list, and one of an account. Only a commit sends them to the server.
const FIELDS: [&[u8]; 2] = [b"tokens", b"balance"];

/// The message `ReadyForQuery` after the end of a transaction.
const IDLE: &[u8] = b"Z\0\0\0\x05I";

#[derive(Default)]
pub(super) struct Proxy {
    is_cutting: AtomicBool,
    commits: AtomicUsize,
    stalled: Mutex<Vec<u32>>,
}

impl Proxy {
    /// Listens in `folder` until the result is dropped.
    pub(super) fn listen(self: &Arc<Self>, folder: &Path, port: u16) -> Runtime {
        let runtime = crate::harness::runtime(1);
        let bind = async { UnixListener::bind(folder.join(".s.PGSQL.5432")).unwrap() };
        let listener = runtime.block_on(bind);
        let proxy = Arc::clone(self);
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&proxy).relay(client, port));
            }
        });
        runtime
    }

    /// Cuts the connection of every fourth commit during `wait`, and returns the number of cuts.
    pub(super) fn cut_commits(&self, wait: impl FnOnce()) -> usize {
        self.is_cutting.store(true, SeqCst);
        wait();
        self.is_cutting.store(false, SeqCst);
        self.commits.swap(0, SeqCst).div_ceil(4)
    }

    /// From now on, passes no byte from or to exactly these processes.
    pub(super) fn stall(&self, pids: Vec<u32>) {
        *self.stalled.lock().unwrap() = pids;
    }

    async fn relay(self: Arc<Self>, mut client: UnixStream, port: u16) -> io::Result<()> {
        let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
        server.set_nodelay(true)?;
        let pid = client.peer_cred()?.pid().unwrap().cast_unsigned();
        let mut is_doomed = false;
        loop {
            let mut request = Vec::with_capacity(1 << 16);
            let mut answer = Vec::with_capacity(1 << 16);
            let length = tokio::select! {
                length = client.read_buf(&mut request) => length?,
                length = server.read_buf(&mut answer) => length?,
            };
            is_doomed |= self.is_cutting.load(SeqCst)
                && FIELDS.iter().any(|field| request.windows(field.len()).any(|of| of == *field))
                && self.commits.fetch_add(1, SeqCst).is_multiple_of(4);
            if length == 0 || is_doomed && answer.ends_with(IDLE) {
                return Ok(());
            }
            while self.stalled.lock().unwrap().contains(&pid) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            server.write_all(&request).await?;
            client.write_all(&answer).await?;
        }
    }
}
