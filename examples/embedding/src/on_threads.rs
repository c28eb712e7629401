//! Runs a [`Shell`] over TCP on plain threads: one for the node, and two for each connection.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use ordu_core::Address;
use ordu_core::driver::{Direction, Input, Request};

use super::shell::Shell;
use super::{App, Caller, Network};

/// What wakes the thread of a node.
enum Mail {
    Input(Box<Input<Caller>>),
    Connection(TcpStream, Direction),
    Kill,
}

fn post(inbox: &Sender<Mail>, input: Input<Caller>) {
    drop(inbox.send(Mail::Input(Box::new(input))));
}

/// A running node. Dropping it stops the node as a crash would.
pub struct Node(Sender<Mail>);

impl Node {
    /// Runs `shell`, and accepts its peers at `listener`.
    pub fn spawn(shell: Shell<impl App>, listener: TcpListener) -> Self {
        let (inbox, mail) = mpsc::channel();
        let sockets = Sockets { inbox: inbox.clone(), open: BTreeMap::new(), last: 0 };
        let own_address = listener.local_addr();
        thread::spawn(move || {
            run(shell, sockets, mail);
            // A last connection ends the thread that holds the listener.
            own_address.and_then(TcpStream::connect).is_ok()
        });
        let node = Self(inbox.clone());
        thread::spawn(move || accept(&listener, &inbox));
        node
    }

    /// Passes a request to the node. If the node has stopped, `caller` is dropped.
    pub fn request(&self, request: Request, caller: Caller) {
        post(&self.0, Input::Request { tag: caller, request });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.0.send(Mail::Kill));
    }
}

fn run(mut shell: Shell<impl App>, mut sockets: Sockets, mail: Receiver<Mail>) {
    let log_exit = |reason: &_| eprintln!("the node has stopped: {reason}");
    while let Ok(timeout) = shell.run(&mut sockets).inspect_err(log_exit) {
        let input = match mail.recv_timeout(timeout) {
            Ok(Mail::Input(input)) => *input,
            Ok(Mail::Connection(stream, origin)) => {
                Input::Connected { connection: sockets.add(stream), origin }
            }
            Ok(Mail::Kill) => return,
            Err(_) => Input::Tick,
        };
        if let Input::Disconnected { connection } = input {
            sockets.disconnect(connection);
        }
        shell.handle(input);
    }
}

/// Accepts connections, until the first one that finds the node stopped.
fn accept(listener: &TcpListener, inbox: &Sender<Mail>) {
    loop {
        let Ok((stream, from)) = listener.accept() else {
            // The process may have too many open files.
            thread::sleep(Duration::from_millis(100));
            continue;
        };
        if inbox.send(Mail::Connection(stream, Direction::Accepted(Some(from.ip())))).is_err() {
            return;
        }
    }
}

struct Sockets {
    inbox: Sender<Mail>,
    open: BTreeMap<u64, Socket>,
    last: u64,
}

/// Dropping a socket ends both of its threads, also within a read or a write.
struct Socket {
    stream: Arc<TcpStream>,
    queue: Sender<Vec<u8>>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        drop(self.stream.shutdown(Shutdown::Both));
    }
}

impl Sockets {
    /// Starts the threads of a new connection, and returns its number.
    fn add(&mut self, stream: TcpStream) -> u64 {
        self.last += 1;
        let connection = self.last;
        drop(stream.set_nodelay(true));
        let stream = Arc::new(stream);
        let (queue, writes) = mpsc::channel();
        self.open.insert(connection, Socket { stream: Arc::clone(&stream), queue });

        let writer = Arc::clone(&stream);
        thread::spawn(move || writes.iter().try_for_each(|bytes| (&*writer).write_all(&bytes)));
        let inbox = self.inbox.clone();
        thread::spawn(move || {
            let mut buffer = [0; 16 << 10];
            while let Ok(length @ 1..) = (&*stream).read(&mut buffer) {
                post(&inbox, Input::Received { connection, bytes: buffer[..length].to_vec() });
            }
            post(&inbox, Input::Disconnected { connection });
        });
        connection
    }
}

impl Network for Sockets {
    fn dial(&mut self, address: Address, timeout: Duration) {
        let inbox = self.inbox.clone();
        thread::spawn(move || match connect(&address, timeout) {
            Ok(stream) => drop(inbox.send(Mail::Connection(stream, Direction::Dialled(address)))),
            Err(error) => {
                let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
                post(&inbox, Input::DialFailed { address, is_refused });
            }
        });
    }

    fn send(&mut self, connection: u64, bytes: Vec<u8>) {
        if let Some(socket) = self.open.get(&connection) {
            drop(socket.queue.send(bytes));
        }
    }

    fn disconnect(&mut self, connection: u64) {
        self.open.remove(&connection);
    }
}

fn connect(address: &Address, timeout: Duration) -> io::Result<TcpStream> {
    // A name such as `localhost` has several addresses.
    let candidates = Vec::from_iter(address.as_str().to_socket_addrs()?);
    let mut result = Err(io::ErrorKind::NotFound.into());
    for candidate in &candidates {
        let share = timeout / candidates.len() as u32;
        result = result.or_else(|_| TcpStream::connect_timeout(candidate, share));
    }
    result
}
