//! The requests and the connections that a simulated machine offers to a shell.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::mpsc::Sender;
use std::time::Duration;

use futures_util::future::{Either, select};
use madsim::net::{TcpListener, TcpStream};
use madsim::task::spawn;
use madsim::time::timeout;
use ordu_core::Address;
use ordu_core::driver::{Direction, Input, Response};
use ordu_core::transport::Runtime as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::shell::MadsimRuntime;

/// What wakes the shell of a machine.
pub(super) enum Arrival {
    Input(Box<Input<Sender<Response>>>),
    Connection(TcpStream, Direction),
}

/// Passes `input` to a shell, unless that has ended.
pub(super) fn post(inbox: &UnboundedSender<Arrival>, input: Input<Sender<Response>>) {
    drop(inbox.send(Arrival::Input(Box::new(input))));
}

/// The simulated machine of one node. It brings the requests of the test, and has connections for
/// a shell that cannot use those of madsim.
pub struct Machine {
    address: SocketAddr,
    inbox: UnboundedSender<Arrival>,
    arrivals: UnboundedReceiver<Arrival>,
    /// The queue of each open connection. Dropping it closes the connection.
    connections: BTreeMap<u64, UnboundedSender<Vec<u8>>>,
    last_connection: u64,
}

impl Machine {
    pub(super) fn new(address: SocketAddr) -> Self {
        let (inbox, arrivals) = unbounded_channel();
        Self { address, inbox, arrivals, connections: BTreeMap::new(), last_connection: 0 }
    }

    pub(super) fn inbox(&self) -> UnboundedSender<Arrival> {
        self.inbox.clone()
    }

    /// Waits for a request or an event of a connection, and returns [`Input::Tick`] after
    /// `timeout`. The tag of a request takes its response. Dropping the future loses no input.
    pub async fn next_input(&mut self, timeout: Duration) -> Input<Sender<Response>> {
        let runtime = MadsimRuntime::current();
        // Without any wait, a shell that ignores its ticks would stop the time of all machines.
        let expiry = runtime.sleep_until(runtime.now() + timeout.max(Duration::from_micros(1)));
        let arrival = match select(pin!(self.arrivals.recv()), expiry).await {
            Either::Left((arrival, _)) => arrival,
            Either::Right(_) => None,
        };
        match arrival {
            None => Input::Tick,
            Some(Arrival::Input(input)) => *input,
            Some(Arrival::Connection(stream, origin)) => {
                self.last_connection += 1;
                let connection = self.last_connection;
                let (queue, writes) = unbounded_channel();
                self.connections.retain(|_, queue| !queue.is_closed());
                self.connections.insert(connection, queue);
                spawn(run_connection(connection, stream, writes, self.inbox()));
                Input::Connected { connection, origin }
            }
        }
    }

    /// Returns a fresh seed for a driver, which follows from the seed of the simulation.
    pub fn seed(&self) -> [u8; 32] {
        let mut seed = [0; 32];
        MadsimRuntime::current().fill_random(&mut seed);
        seed
    }

    /// Accepts connections at the address of the node. A shell with its own sockets binds
    /// `config.address` itself instead.
    ///
    /// # Panics
    ///
    /// The simulation panics if that address is already bound.
    pub fn listen(&self) {
        let address = self.address;
        let inbox = self.inbox();
        spawn(async move {
            let listener = TcpListener::bind(address).await.expect("the address is free");
            while let Ok((stream, from)) = listener.accept().await {
                drop(inbox.send(Arrival::Connection(stream, Direction::Accepted(Some(from.ip())))));
            }
        });
    }

    /// Carries out [`Output::Dial`](ordu_core::driver::Output::Dial).
    pub fn dial(&self, address: Address, within: Duration) {
        let inbox = self.inbox();
        spawn(async move {
            if let Ok(Ok(stream)) = timeout(within, TcpStream::connect(address.to_string())).await {
                drop(inbox.send(Arrival::Connection(stream, Direction::Dialled(address))));
            } else {
                // Madsim reports a cut link as a refusal too.
                post(&inbox, Input::DialFailed { address, is_refused: false });
            }
        });
    }

    /// Carries out [`Output::Send`](ordu_core::driver::Output::Send).
    pub fn send(&self, connection: u64, bytes: Vec<u8>) {
        if let Some(queue) = self.connections.get(&connection) {
            drop(queue.send(bytes));
        }
    }

    /// Carries out [`Output::Disconnect`](ordu_core::driver::Output::Disconnect).
    pub fn disconnect(&mut self, connection: u64) {
        self.connections.remove(&connection);
    }
}

async fn run_connection(
    connection: u64,
    stream: TcpStream,
    mut writes: UnboundedReceiver<Vec<u8>>,
    inbox: UnboundedSender<Arrival>,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let reading = async {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            post(&inbox, Input::Received { connection, bytes: buffer[..length].to_vec() });
        }
    };
    let writing = async {
        while let Some(bytes) = writes.recv().await {
            writer.write_all(&bytes).await?;
            writer.flush().await?;
        }
        std::io::Result::Ok(())
    };
    select(pin!(reading), pin!(writing)).await;
    post(&inbox, Input::Disconnected { connection });
}
