//! A small client of HTTP/1.1, which takes little of the processor from the servers.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The number of connections that measure a rate.
pub(crate) const CONNECTIONS: usize = 256;

/// `target` is a method and a path. Each of the `headers` ends with its line break.
pub(crate) fn request(target: &str, headers: &str) -> String {
    format!("{target} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n")
}

pub(crate) struct Connection {
    socket: BufReader<TcpStream>,
    line: String,
}

impl Connection {
    pub(crate) async fn open(address: &str) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Self { socket: BufReader::new(socket), line: String::new() }
    }

    /// Returns the body of the answer. Panics unless its status is 200.
    pub(crate) async fn call(&mut self, request: &str) -> String {
        self.socket.write_all(request.as_bytes()).await.unwrap();
        let is_ok = self.next_line().await.starts_with("HTTP/1.1 200");
        let mut length = 0;
        while self.next_line().await != "\r\n" {
            if let Some(number) = self.line.strip_prefix("content-length:") {
                length = number.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; length];
        self.socket.read_exact(&mut body).await.unwrap();
        let body = String::from_utf8(body).unwrap();
        assert!(is_ok, "a call has failed: {body}");
        body
    }

    /// Asks for server-sent events, and waits until the server has accepted that.
    pub(crate) async fn begin_events(&mut self, request: &str) {
        self.socket.write_all(request.as_bytes()).await.unwrap();
        assert!(self.next_line().await.starts_with("HTTP/1.1 200"));
    }

    /// Waits for the next server-sent event.
    pub(crate) async fn next_event(&mut self) {
        while !self.next_line().await.starts_with("data:") {}
    }

    async fn next_line(&mut self) -> &str {
        self.line.clear();
        let length = self.socket.read_line(&mut self.line).await.unwrap();
        assert_ne!(length, 0, "the server has closed the connection");
        &self.line
    }
}

/// Makes one call at a time, to each server in turn.
pub(crate) struct LoneCaller {
    connections: Vec<Connection>,
    calls: usize,
}

impl LoneCaller {
    pub(crate) async fn new(addresses: &[String]) -> Self {
        let mut connections = Vec::new();
        for address in addresses {
            connections.push(Connection::open(address).await);
        }
        Self { connections, calls: 0 }
    }

    pub(crate) fn calls(&self) -> usize {
        self.calls
    }

    pub(crate) async fn call(&mut self, request: &str) {
        self.calls += 1;
        let index = self.calls % self.connections.len();
        self.connections[index].call(request).await;
    }

    /// Makes `count` calls, and returns the mean seconds of one.
    pub(crate) async fn time_calls(&mut self, count: usize, request: &str) -> f64 {
        let began = Instant::now();
        for _ in 0..count {
            self.call(request).await;
        }
        began.elapsed().as_secs_f64() / count as f64
    }

    /// Calls for `duration`, and returns the mean seconds of a call.
    pub(crate) async fn time(&mut self, duration: Duration, request: impl Fn() -> String) -> f64 {
        let began = Instant::now();
        let before = self.calls;
        while began.elapsed() < duration {
            self.call(&request()).await;
        }
        began.elapsed().as_secs_f64() / (self.calls - before) as f64
    }
}

/// Returns the calls a second of [`CONNECTIONS`] connections, which are spread over the servers.
/// Each calls until `next` returns `None`. That gets the number of a call, from 0, and the time
/// since the first one.
pub(crate) async fn call_at_once(
    addresses: &[String],
    next: impl Fn(usize, Duration) -> Option<String> + Copy + Send + 'static,
) -> f64 {
    let mut connections = Vec::new();
    for address in addresses.iter().cycle().take(CONNECTIONS) {
        connections.push(Connection::open(address).await);
    }
    let began = Instant::now();
    let mut tasks = Vec::new();
    for (first, mut connection) in connections.into_iter().enumerate() {
        tasks.push(tokio::spawn(async move {
            let mut calls = 0;
            while let Some(request) = next(first + calls * CONNECTIONS, began.elapsed()) {
                connection.call(&request).await;
                calls += 1;
            }
            calls
        }));
    }
    let calls: usize = try_join_all(tasks).await.unwrap().iter().sum();
    calls as f64 / began.elapsed().as_secs_f64()
}
