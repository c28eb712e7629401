//! The TCP sockets of all simulated machines.
//!
//! `Sockets` is the table of a kernel: addresses, listeners and pollers. It passes reads and writes
//! to a `connection`, whose segments travel on the `routes`. Madsim's own network carries only the
//! sessions between nodes, because it has no backpressure, resets or attempts that hang.

mod calls;
mod connection;
pub(crate) mod routes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ordu_sim_sys::{Descriptor, Interest};
use tokio::sync::Notify;
use tokio::task;

use crate::shell::sockets::connection::{Change, Connection, Options, Side};
use crate::shell::sockets::routes::Routes;

/// The ports that Linux chooses from.
const EPHEMERAL_PORTS: Range<u16> = 32_768..61_000;

/// One run of the program of a machine. Its sockets close when it ends.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Boot {
    pub(crate) ip: Ipv4Addr,
    number: usize,
}

/// What a report can tell of the network. Connections have numbers from 0, in their order.
pub(crate) enum Traffic {
    /// `client` begins to connect to `address`, which leads to `server`. All three are names.
    Connects {
        client: String,
        address: String,
        server: String,
    },
    Opens(usize),
    /// Bytes reach the client. A push is no answer to a request.
    Serves {
        connection: usize,
        is_push: bool,
    },
    /// The client will get no more bytes. This can repeat.
    Ends {
        connection: usize,
        error: Option<ErrorKind>,
    },
    /// `client` asks for a host that does not exist.
    Misses {
        client: String,
        host: String,
    },
}

pub(crate) struct Sockets {
    pub(crate) routes: Routes,
    /// Learns of the traffic, and must not use a socket.
    pub(crate) observer: Box<dyn Fn(Traffic) + Send>,
    /// The time of the current call.
    pub(super) now: Duration,
    sockets: BTreeMap<Descriptor, Socket>,
    /// The listener at each port of each machine.
    listeners: BTreeMap<SocketAddrV4, Descriptor>,
    links: BTreeMap<usize, Link>,
    timeouts: BTreeSet<(Duration, usize)>,
    pollers: BTreeMap<Boot, Poller>,
    boots: usize,
    connections: usize,
    last_port: u16,
}

struct Socket {
    boot: Boot,
    is_ipv6: bool,
    is_blocking: bool,
    /// Port 0 until it is bound.
    local: SocketAddrV4,
    interest: Option<Interest>,
    options: Options,
    /// The tokio task that has read last.
    reader: Option<task::Id>,
    role: Use,
}

enum Use {
    Unused,
    /// Has the connections that the program has not accepted yet.
    Listener(VecDeque<usize>),
    Stream(usize, Side),
}

/// A connection, with its addresses and its timer.
struct Link {
    connection: Connection,
    client: SocketAddrV4,
    /// As the client has named it.
    server: SocketAddrV4,
    timeout: Option<Duration>,
}

/// The sockets of a machine whose readiness may have changed.
struct Poller {
    woken: BTreeSet<Descriptor>,
    wake: Arc<Notify>,
}

impl Sockets {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            routes: Routes::new(seed),
            observer: Box::new(drop),
            now: Duration::ZERO,
            sockets: BTreeMap::new(),
            listeners: BTreeMap::new(),
            links: BTreeMap::new(),
            timeouts: BTreeSet::new(),
            pollers: BTreeMap::new(),
            boots: 0,
            connections: 0,
            last_port: EPHEMERAL_PORTS.start,
        }
    }

    /// Begins a program on the machine `ip`. `wake` is notified when it has to [poll](Self::poll).
    pub(super) fn boot(&mut self, ip: Ipv4Addr, wake: Arc<Notify>) -> Boot {
        self.boots += 1;
        let boot = Boot { ip, number: self.boots };
        self.pollers.insert(boot, Poller { woken: BTreeSet::new(), wake });
        boot
    }

    /// Closes the sockets of the programs that have ended, as their kernel would.
    pub(super) fn exit(&mut self, has_ended: impl Fn(Boot) -> bool) {
        let ended = self.sockets.iter().filter(|(_, socket)| has_ended(socket.boot));
        Vec::from_iter(ended.map(|(fd, _)| *fd)).into_iter().for_each(|fd| self.close(fd));
        self.pollers.retain(|boot, _| !has_ended(*boot));
    }

    /// Ends the connections of the machine `ip`. Their peers learn nothing.
    pub(super) fn lose_power(&mut self, ip: Ipv4Addr) {
        for number in Vec::from_iter(self.links.keys().copied()) {
            self.change(number, |connection, _| {
                for side in [Side::Client, Side::Server] {
                    if connection.ip(side) == ip {
                        connection.lose_power(side);
                    }
                }
            });
        }
        self.exit(|boot| boot.ip == ip);
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.timeouts.first().map(|(at, _)| *at)
    }

    pub(super) fn handle_timeout(&mut self) {
        while let Some(&(_, number)) = self.timeouts.first().filter(|(at, _)| *at <= self.now) {
            self.change(number, |connection, (now, routes)| connection.handle_timeout(now, routes));
        }
    }

    /// Applies `change` to a connection, and carries out what follows from it.
    fn change<T>(
        &mut self,
        number: usize,
        change: impl FnOnce(&mut Connection, (Duration, &mut Routes)) -> T,
    ) -> Option<T> {
        let link = self.links.get_mut(&number)?;
        let result = change(&mut link.connection, (self.now, &mut self.routes));
        let before = std::mem::replace(&mut link.timeout, link.connection.poll_timeout());
        if let Some(at) = before {
            self.timeouts.remove(&(at, number));
        }
        self.timeouts.extend(link.timeout.map(|at| (at, number)));
        let sockets = [Side::Client, Side::Server].map(|side| link.connection.end_mut(side).socket);
        for change in std::mem::take(&mut link.connection.changes) {
            let connection = number;
            match change {
                Change::Knocked => self.answer(number),
                Change::Woken(side) => {
                    sockets[side as usize].into_iter().for_each(|it| self.wake(it))
                }
                Change::Opened => (self.observer)(Traffic::Opens(connection)),
                Change::Served { is_push } => {
                    (self.observer)(Traffic::Serves { connection, is_push });
                }
                Change::Ended(error) => (self.observer)(Traffic::Ends { connection, error }),
            }
        }
        if self.links.get(&number).is_some_and(|link| link.connection.is_over()) {
            self.links.remove(&number);
        }
        Some(result)
    }

    /// Hands an attempt to connect to its listener, or refuses it.
    fn answer(&mut self, number: usize) {
        let Link { connection, server, .. } = &self.links[&number];
        let listener = self.listener_for(connection.ip(Side::Server), *server);
        let options = listener.and_then(|fd| {
            let Socket { role: Use::Listener(waiting), options, .. } = self.sockets.get_mut(&fd)?
            else {
                return None;
            };
            waiting.push_back(number);
            Some(*options)
        });
        listener.into_iter().for_each(|fd| self.wake(fd));
        self.change(number, |connection, (now, routes)| connection.answer(now, routes, options));
    }

    /// Returns the listener on `machine` that a connection to `address` reaches.
    fn listener_for(&self, machine: Ipv4Addr, address: SocketAddrV4) -> Option<Descriptor> {
        let fd = *self.listeners.get(&SocketAddrV4::new(machine, address.port()))?;
        let bound = *self.sockets.get(&fd)?.local.ip();
        (bound.is_unspecified() || bound.is_loopback() == address.ip().is_loopback()).then_some(fd)
    }

    fn wake(&mut self, fd: Descriptor) {
        let boot = self.sockets.get(&fd).filter(|it| it.interest.is_some()).map(|it| it.boot);
        if let Some(poller) = boot.and_then(|boot| self.pollers.get_mut(&boot)) {
            poller.woken.insert(fd);
            poller.wake.notify_one();
        }
    }
}
