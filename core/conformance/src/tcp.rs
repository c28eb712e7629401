//! A harness for shells that use TCP. Peers reach each node through a proxy, which can cut them.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use ordu_core::{Address, Config};

use crate::app::TestApp;
use crate::checks::check;
use crate::cluster::ContractViolation;
use crate::harness::{Harness, RunningNode};

/// Runs all checks on a shell that uses TCP, and blocks the thread for about half a minute.
///
/// `start` starts a node in the background. That node must accept connections at the listener, and
/// leave `config.address` as it is: that is a proxy, by which the suite cuts the links. The
/// listener is blocking, so call `set_nonblocking` if your shell polls it.
///
/// # Errors
///
/// Returns the first obligation that the shell violates.
///
/// # Panics
///
/// Panics if no port of the loopback interface is free.
pub fn check_tcp<N: RunningNode>(
    start: impl FnMut(Config, TcpListener, TestApp) -> N,
) -> Result<(), ContractViolation> {
    let mut harness = TcpHarness { start, links: Arc::default(), proxies: Vec::new() };
    match pin!(check(&mut harness)).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the checks wait only for this harness, which blocks"),
    }
}

struct TcpHarness<F> {
    start: F,
    links: Arc<Mutex<Links>>,
    proxies: Vec<SocketAddr>,
}

/// What the proxies share.
#[derive(Default)]
struct Links {
    is_cut: bool,
    has_ended: bool,
    /// For each connection since the last heal, whether it is silent. The flag exists until both
    /// nodes have closed the connection.
    is_silent: Vec<Weak<AtomicBool>>,
}

fn lock(links: &Mutex<Links>) -> MutexGuard<'_, Links> {
    links.lock().expect("no panic while the links are locked")
}

impl<N: RunningNode, F: FnMut(Config, TcpListener, TestApp) -> N> Harness for TcpHarness<F> {
    type Node = N;

    fn start(&mut self, mut config: Config, app: TestApp) -> (N, Address) {
        let (listener, node_address) = listen().expect("a port is free");
        let (proxy, proxy_address) = listen().expect("a port is free");
        let links = Arc::clone(&self.links);
        thread::spawn(move || run_proxy(&proxy, node_address, &links));
        self.proxies.push(proxy_address);

        let address = Address::new(proxy_address.to_string()).expect("the address is valid");
        config.address = address.clone();
        ((self.start)(config, listener, app), address)
    }

    fn unused_address(&self) -> Address {
        Address::new("127.0.0.1:1").expect("the address is valid")
    }

    fn cut(&mut self) {
        let mut links = lock(&self.links);
        links.is_cut = true;
        for is_silent in links.is_silent.iter().filter_map(Weak::upgrade) {
            is_silent.store(true, Ordering::Relaxed);
        }
    }

    fn heal(&mut self) {
        *lock(&self.links) = Links::default();
    }

    async fn sleep(&mut self, duration: Duration) {
        thread::sleep(duration);
    }

    fn has_silent_connections(&self) -> bool {
        let links = lock(&self.links);
        links.is_cut && links.is_silent.iter().any(|flag| 0 < flag.strong_count())
    }
}

impl<F> Drop for TcpHarness<F> {
    fn drop(&mut self) {
        lock(&self.links).has_ended = true;
        // A last connection wakes each proxy.
        self.proxies.iter().for_each(|proxy| drop(TcpStream::connect(proxy)));
    }
}

fn listen() -> io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

fn run_proxy(proxy: &TcpListener, node: SocketAddr, links: &Mutex<Links>) {
    for dialler in proxy.incoming() {
        let is_silent = Arc::new(AtomicBool::new(false));
        let mut links = lock(links);
        if links.has_ended {
            return;
        }
        if links.is_cut {
            continue;
        }
        links.is_silent.push(Arc::downgrade(&is_silent));
        drop(links);
        let (Ok(dialler), Ok(node)) = (dialler, TcpStream::connect(node)) else { continue };
        thread::spawn(move || {
            thread::scope(|scope| {
                scope.spawn(|| forward(&dialler, &node, &is_silent));
                forward(&node, &dialler, &is_silent);
            });
        });
    }
}

/// Copies the bytes and the end of one direction, unless the connection is silent.
fn forward(mut from: &TcpStream, mut to: &TcpStream, is_silent: &AtomicBool) {
    // If `to` has ended, the other direction notices that. So its errors do not matter here.
    drop(to.set_nodelay(true));
    let mut buffer = [0; 16 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if !is_silent.load(Ordering::Relaxed) {
            drop(to.write_all(&buffer[..length]));
        }
    }
    if !is_silent.load(Ordering::Relaxed) {
        drop(to.shutdown(Shutdown::Both));
    }
}
