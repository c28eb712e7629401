//! Runs a [`Shell`] over TCP on the async runtime smol, with one task for each connection.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use ordu_core::Address;
use ordu_core::driver::{Direction, Input, Request};
use smol::channel::{self, Receiver, Sender};
use smol::future::FutureExt as _;
use smol::io::{AsyncReadExt as _, AsyncWriteExt as _};
use smol::net::{TcpListener, TcpStream};
use smol::{Task, Timer};

use super::shell::Shell;
use super::{App, Caller, Network};

/// What wakes the task of a node.
enum Mail {
    Input(Box<Input<Caller>>),
    Connection(TcpStream, Direction),
}

fn post(inbox: &Sender<Mail>, input: Input<Caller>) {
    drop(inbox.try_send(Mail::Input(Box::new(input))));
}

/// A running node. Dropping it stops the node as a crash would.
pub struct Node {
    inbox: Sender<Mail>,
    _task: Task<()>,
}

impl Node {
    /// Runs `shell`, and accepts its peers at `listener`.
    pub fn spawn(shell: Shell<impl App>, listener: TcpListener) -> Self {
        let (inbox, mail) = channel::unbounded();
        let sockets = Sockets { inbox: inbox.clone(), open: BTreeMap::new(), last: 0 };
        let task = smol::spawn(run(shell, sockets, mail).or(accept(listener, inbox.clone())));
        Self { inbox, _task: task }
    }

    /// Passes a request to the node. If the node has stopped, `caller` is dropped.
    pub fn request(&self, request: Request, caller: Caller) {
        post(&self.inbox, Input::Request { tag: caller, request });
    }
}

async fn run(mut shell: Shell<impl App>, mut sockets: Sockets, mail: Receiver<Mail>) {
    let log_exit = |reason: &_| eprintln!("the node has stopped: {reason}");
    while let Ok(timeout) = shell.run(&mut sockets).inspect_err(log_exit) {
        let input = match within(timeout, mail.recv()).await.and_then(Result::ok) {
            Some(Mail::Input(input)) => *input,
            Some(Mail::Connection(stream, origin)) => {
                Input::Connected { connection: sockets.add(stream), origin }
            }
            None => Input::Tick,
        };
        if let Input::Disconnected { connection } = input {
            sockets.open.remove(&connection);
        }
        shell.handle(input);
        // A busy node must not keep its connections from running.
        smol::future::yield_now().await;
    }
    // The callers of the remaining requests must not wait for ever.
    mail.close();
    while mail.try_recv().is_ok() {}
}

async fn accept(listener: TcpListener, inbox: Sender<Mail>) {
    loop {
        if let Ok((stream, from)) = listener.accept().await {
            drop(inbox.try_send(Mail::Connection(stream, Direction::Accepted(Some(from.ip())))));
        } else {
            // The process may have too many open files.
            Timer::after(Duration::from_millis(100)).await;
        }
    }
}

async fn within<T>(timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
    let expiry = async {
        Timer::after(timeout).await;
        None
    };
    async { Some(future.await) }.or(expiry).await
}

struct Sockets {
    inbox: Sender<Mail>,
    /// The queue and the task of each connection. Dropping the task closes the connection.
    open: BTreeMap<u64, (Sender<Vec<u8>>, Task<()>)>,
    last: u64,
}

impl Sockets {
    /// Starts the task of a new connection, and returns its number.
    fn add(&mut self, stream: TcpStream) -> u64 {
        self.last += 1;
        let connection = self.last;
        drop(stream.set_nodelay(true));
        let (queue, writes) = channel::unbounded();
        let inbox = self.inbox.clone();
        let task = smol::spawn(async move {
            write(stream.clone(), writes).or(read(connection, stream, &inbox)).await;
            post(&inbox, Input::Disconnected { connection });
        });
        self.open.insert(connection, (queue, task));
        connection
    }
}

async fn read(connection: u64, mut stream: TcpStream, inbox: &Sender<Mail>) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(length @ 1..) = stream.read(&mut buffer).await {
        post(inbox, Input::Received { connection, bytes: buffer[..length].to_vec() });
    }
}

async fn write(mut stream: TcpStream, writes: Receiver<Vec<u8>>) {
    while let Ok(bytes) = writes.recv().await {
        if stream.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

impl Network for Sockets {
    fn dial(&mut self, address: Address, timeout: Duration) {
        let inbox = self.inbox.clone();
        let dial = async move {
            let connected = within(timeout, TcpStream::connect(address.as_str())).await;
            match connected.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())) {
                Ok(stream) => {
                    drop(inbox.try_send(Mail::Connection(stream, Direction::Dialled(address))))
                }
                Err(error) => {
                    let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
                    post(&inbox, Input::DialFailed { address, is_refused });
                }
            }
        };
        smol::spawn(dial).detach();
    }

    fn send(&mut self, connection: u64, bytes: Vec<u8>) {
        if let Some((queue, _)) = self.open.get(&connection) {
            drop(queue.try_send(bytes));
        }
    }

    fn disconnect(&mut self, connection: u64) {
        if self.open.remove(&connection).is_some() {
            post(&self.inbox, Input::Disconnected { connection });
        }
    }
}
