//! The system calls for sockets, which [`ordu_sim_sys::System`] describes.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, SocketAddrV4};
use std::time::Duration;

use ordu_sim_sys::{Descriptor, Interest, Outcome, Readiness, SocketOption};
use tokio::task;

use crate::shell::sockets::connection::{Connection, Options, Side};
use crate::shell::sockets::routes::{Role, Routes};
use crate::shell::sockets::{Boot, EPHEMERAL_PORTS, Link, Socket, Sockets, Traffic, Use};

impl Sockets {
    pub(in crate::shell) fn open(
        &mut self,
        boot: Boot,
        fd: Descriptor,
        is_ipv6: bool,
        is_blocking: bool,
    ) {
        let socket = Socket {
            boot,
            is_ipv6,
            is_blocking,
            local: SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0),
            interest: None,
            options: Options::default(),
            reader: None,
            role: Use::Unused,
        };
        self.sockets.insert(fd, socket);
    }

    pub(in crate::shell) fn bind(&mut self, fd: Descriptor, address: SocketAddr) -> Outcome<()> {
        let machine = self.socket(fd)?.boot.ip;
        let is_own = |ip: &Ipv4Addr| ip.is_unspecified() || ip.is_loopback() || *ip == machine;
        let ip = ipv4_of(address.ip()).filter(is_own).ok_or(ErrorKind::AddrNotAvailable)?;
        let port = if address.port() == 0 { self.free_port(machine) } else { address.port() };
        if self.listeners.contains_key(&SocketAddrV4::new(machine, port)) {
            return Err(ErrorKind::AddrInUse);
        }
        self.socket_mut(fd)?.local = SocketAddrV4::new(ip, port);
        Ok(())
    }

    pub(in crate::shell) fn listen(&mut self, fd: Descriptor) -> Outcome<()> {
        let Socket { boot, local, role, .. } = self.socket(fd)?;
        let address = SocketAddrV4::new(boot.ip, local.port());
        match role {
            Use::Listener(_) => return Ok(()),
            Use::Stream(..) => return Err(ErrorKind::InvalidInput),
            Use::Unused if self.listeners.contains_key(&address) => {
                return Err(ErrorKind::AddrInUse);
            }
            Use::Unused => {}
        }
        self.listeners.insert(address, fd);
        self.socket_mut(fd)?.role = Use::Listener(VecDeque::new());
        Ok(())
    }

    pub(in crate::shell) fn accept(
        &mut self,
        listener: Descriptor,
        fd: Descriptor,
    ) -> Outcome<SocketAddr> {
        let socket = self.sockets.get_mut(&listener).ok_or(ErrorKind::NotFound)?;
        let Use::Listener(waiting) = &mut socket.role else { return Err(ErrorKind::InvalidInput) };
        // A connection can have been reset while it has waited.
        let mut waiting = std::iter::from_fn(|| waiting.pop_front());
        let number = waiting.find(|it| self.links.contains_key(it)).ok_or(ErrorKind::WouldBlock)?;
        let link = self.links.get_mut(&number).ok_or(ErrorKind::WouldBlock)?;
        link.connection.end_mut(Side::Server).socket = Some(fd);
        let ip = if link.server.ip().is_loopback() { *link.server.ip() } else { socket.boot.ip };
        let accepted = Socket {
            local: SocketAddrV4::new(ip, link.server.port()),
            interest: None,
            role: Use::Stream(number, Side::Server),
            ..*socket
        };
        let peer = accepted.show(link.client);
        self.sockets.insert(fd, accepted);
        Ok(peer)
    }

    pub(in crate::shell) fn connect(&mut self, fd: Descriptor, address: SocketAddr) -> Outcome<()> {
        let Socket { boot, local, options, role: Use::Unused, .. } = *self.socket(fd)? else {
            return Err(ErrorKind::InvalidInput);
        };
        let ip = ipv4_of(address.ip()).ok_or(ErrorKind::NetworkUnreachable)?;
        let ip = if ip.is_unspecified() { Ipv4Addr::LOCALHOST } else { ip };
        let server = SocketAddrV4::new(ip, address.port());
        let machine = self.machine_at(boot.ip, server)?;
        let port = if local.port() == 0 { self.free_port(boot.ip) } else { local.port() };
        let client = SocketAddrV4::new(if ip.is_loopback() { ip } else { boot.ip }, port);

        let number = self.connections;
        self.connections += 1;
        (self.observer)(Traffic::Connects {
            client: self.routes.name(boot.ip),
            address: format!("{}:{}", self.routes.name(ip), server.port()),
            server: self.routes.name(machine),
        });
        let time = (self.now, &mut self.routes);
        let connection = Connection::open(time, (fd, options), [boot.ip, machine]);
        self.links.insert(number, Link { connection, client, server, timeout: None });
        let socket = self.socket_mut(fd)?;
        socket.local = client;
        socket.role = Use::Stream(number, Side::Client);
        self.change(number, |_, _| ());
        Ok(())
    }

    /// Returns the machine that `from` reaches at `address`.
    fn machine_at(&mut self, from: Ipv4Addr, address: SocketAddrV4) -> Outcome<Ipv4Addr> {
        let ip = *address.ip();
        match self.routes.role(ip) {
            _ if ip.is_loopback() => Ok(from),
            // Without a node, the balancer itself refuses the connection.
            Some(Role::Balancer) => {
                let mut nodes = Vec::from_iter(self.routes.in_service.iter().copied());
                nodes.retain(|node| self.listener_for(*node, address).is_some());
                Ok(self.routes.pick(&nodes).unwrap_or(ip))
            }
            Some(Role::Node | Role::Server | Role::Visitor) => Ok(ip),
            None => {
                let client = self.routes.name(from);
                (self.observer)(Traffic::Misses { client, host: ip.to_string() });
                Err(ErrorKind::NetworkUnreachable)
            }
        }
    }

    pub(in crate::shell) fn resolve(&self, from: Boot, name: &str) -> Option<Ipv4Addr> {
        let found = self.routes.resolve(name);
        if found.is_none() {
            let client = self.routes.name(from.ip);
            (self.observer)(Traffic::Misses { client, host: name.to_owned() });
        }
        found
    }

    pub(in crate::shell) fn send(&mut self, fd: Descriptor, parts: &[&[u8]]) -> Outcome<usize> {
        self.on_stream(fd, |connection, time, side| connection.send(time, side, parts))
    }

    pub(in crate::shell) fn receive(
        &mut self,
        (fd, reader): (Descriptor, Option<task::Id>),
        room: usize,
        peeks: bool,
    ) -> Outcome<Vec<u8>> {
        self.socket_mut(fd)?.reader = reader;
        self.on_stream(fd, |connection, _, side| connection.receive(side, room, peeks))
    }

    /// Returns the name of the client of the first connection from which `task` has read.
    pub(in crate::shell) fn peer_of_reader(&self, task: task::Id) -> Option<String> {
        let socket = self.sockets.values().find(|socket| socket.reader == Some(task))?;
        let Use::Stream(number, Side::Server) = socket.role else { return None };
        Some(self.routes.name(self.links.get(&number)?.connection.ip(Side::Client)))
    }

    pub(in crate::shell) fn shutdown(&mut self, fd: Descriptor, how: Shutdown) -> Outcome<()> {
        self.on_stream(fd, |connection, (now, routes), side| match how {
            Shutdown::Read => Ok(()),
            Shutdown::Write | Shutdown::Both => connection.finish(now, routes, side),
        })
    }

    pub(in crate::shell) fn close(&mut self, fd: Descriptor) {
        let Some(socket) = self.sockets.remove(&fd) else { return };
        let ends = match socket.role {
            Use::Unused => return,
            Use::Stream(number, side) => vec![(number, side)],
            Use::Listener(waiting) => {
                self.listeners.remove(&SocketAddrV4::new(socket.boot.ip, socket.local.port()));
                for number in &waiting {
                    self.change(*number, |connection, _| {
                        connection.end_mut(Side::Server).options.resets_on_close = true;
                    });
                }
                Vec::from_iter(waiting.into_iter().map(|number| (number, Side::Server)))
            }
        };
        for (number, side) in ends {
            self.change(number, |connection, (now, routes)| connection.close(now, routes, side));
        }
    }

    pub(in crate::shell) fn local_address(&self, fd: Descriptor) -> Outcome<SocketAddr> {
        self.socket(fd).map(|socket| socket.show(socket.local))
    }

    pub(in crate::shell) fn peer_address(&self, fd: Descriptor) -> Outcome<SocketAddr> {
        let socket = self.socket(fd)?;
        let Use::Stream(number, side) = socket.role else { return Err(ErrorKind::NotConnected) };
        let link = self.links.get(&number).filter(|link| link.connection.is_open(side));
        let link = link.ok_or(ErrorKind::NotConnected)?;
        Ok(socket.show(if side == Side::Client { link.server } else { link.client }))
    }

    pub(in crate::shell) fn set_option(
        &mut self,
        fd: Descriptor,
        option: SocketOption,
    ) -> Outcome<()> {
        let Socket { is_blocking, options, .. } = self.socket_mut(fd)?;
        match option {
            SocketOption::Blocking(blocks) => *is_blocking = blocks,
            SocketOption::KeepAlive(is_on) => options.keeps_alive = is_on,
            SocketOption::KeepIdle(Duration::ZERO) => return Err(ErrorKind::InvalidInput),
            SocketOption::KeepIdle(time) => options.keep_idle = time,
            SocketOption::KeepInterval(time) => options.keep_interval = time,
            SocketOption::KeepCount(count) => options.keep_count = count,
            SocketOption::UserTimeout(time) => {
                options.user_timeout = Some(time).filter(|time| !time.is_zero());
            }
            SocketOption::ResetOnClose(resets) => options.resets_on_close = resets,
        }
        let options = *options;
        // A socket without a connection passes its options on later.
        _ = self.on_stream(fd, |connection, _, side| {
            connection.end_mut(side).options = options;
            Ok(())
        });
        Ok(())
    }

    pub(in crate::shell) fn take_error(&mut self, fd: Descriptor) -> Option<ErrorKind> {
        self.on_stream(fd, |connection, _, side| Ok(connection.end_mut(side).error.take())).ok()?
    }

    pub(in crate::shell) fn is_blocking(&self, fd: Descriptor) -> bool {
        self.socket(fd).is_ok_and(|socket| socket.is_blocking)
    }

    pub(in crate::shell) fn watch(
        &mut self,
        fd: Descriptor,
        interest: Option<Interest>,
    ) -> Outcome<()> {
        self.socket_mut(fd)?.interest = interest;
        self.wake(fd);
        Ok(())
    }

    pub(in crate::shell) fn poll(&mut self, boot: Boot, count_max: usize) -> Vec<Readiness> {
        let Some(poller) = self.pollers.get_mut(&boot) else { return Vec::new() };
        let woken = Vec::from_iter(std::iter::from_fn(|| poller.woken.pop_first()).take(count_max));
        if !poller.woken.is_empty() {
            poller.wake.notify_one();
        }
        woken.into_iter().filter_map(|fd| self.readiness(fd)).collect()
    }

    fn readiness(&self, fd: Descriptor) -> Option<Readiness> {
        let socket = self.sockets.get(&fd)?;
        let Interest { token, reads, writes } = socket.interest?;
        let mut readiness = match &socket.role {
            Use::Unused => return None,
            Use::Listener(waiting) => {
                Readiness { is_readable: !waiting.is_empty(), ..Readiness::default() }
            }
            Use::Stream(number, side) => self.links.get(number)?.connection.readiness(*side),
        };
        readiness.is_readable &= reads;
        readiness.is_finished &= reads;
        readiness.is_writable &= writes;
        (readiness != Readiness::default()).then_some(Readiness { token, ..readiness })
    }

    fn on_stream<T>(
        &mut self,
        fd: Descriptor,
        call: impl FnOnce(&mut Connection, (Duration, &mut Routes), Side) -> Outcome<T>,
    ) -> Outcome<T> {
        let Use::Stream(number, side) = self.socket(fd)?.role else {
            return Err(ErrorKind::NotConnected);
        };
        let outcome = self.change(number, |connection, time| call(connection, time, side));
        outcome.unwrap_or(Err(ErrorKind::NotConnected))
    }

    fn free_port(&mut self, machine: Ipv4Addr) -> u16 {
        let mut ports = (self.last_port + 1..EPHEMERAL_PORTS.end).chain(EPHEMERAL_PORTS);
        let is_free = |port: &u16| !self.listeners.contains_key(&SocketAddrV4::new(machine, *port));
        self.last_port = ports.find(is_free).unwrap_or(self.last_port);
        self.last_port
    }

    fn socket(&self, fd: Descriptor) -> Outcome<&Socket> {
        self.sockets.get(&fd).ok_or(ErrorKind::NotFound)
    }

    fn socket_mut(&mut self, fd: Descriptor) -> Outcome<&mut Socket> {
        self.sockets.get_mut(&fd).ok_or(ErrorKind::NotFound)
    }
}

impl Socket {
    /// Returns `address` in the family of this socket.
    fn show(&self, address: SocketAddrV4) -> SocketAddr {
        let ip = match *address.ip() {
            ip if !self.is_ipv6 => IpAddr::V4(ip),
            Ipv4Addr::UNSPECIFIED => IpAddr::from([0; 16]),
            Ipv4Addr::LOCALHOST => IpAddr::from(1_u128.to_be_bytes()),
            ip => IpAddr::V6(ip.to_ipv6_mapped()),
        };
        SocketAddr::new(ip, address.port())
    }
}

/// Machines have only IPv4 addresses, but a program can listen on `[::]` or `[::1]`.
fn ipv4_of(ip: IpAddr) -> Option<Ipv4Addr> {
    match ip {
        IpAddr::V4(ip) => Some(ip),
        IpAddr::V6(ip) if ip.is_unspecified() => Some(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(ip) if ip.is_loopback() => Some(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) => ip.to_ipv4_mapped(),
    }
}
