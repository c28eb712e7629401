//! The web service as real processes, which an orchestrator stops with SIGTERM.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::print_stdout, reason = "the script that runs the tests reads these lines")]
#![allow(clippy::disallowed_methods, reason = "real processes and sockets take real time")]

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use ordu_launcher::{Process, Signal, wait_for};
use ordu_web_tests::{Report, Request, Response};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, client_async};

const SERVICE: &str = env!("CARGO_BIN_EXE_web-service");
const TIMEOUT: Duration = Duration::from_secs(60);
const ROOMS: u32 = 1_000;
const CLIENTS: usize = 200;

/// The addresses to which a load balancer sends new connections.
type Balancer = Arc<Mutex<Vec<SocketAddr>>>;

struct Pod {
    process: Process,
    cluster_address: SocketAddr,
    address: SocketAddr,
}

fn free_address() -> SocketAddr {
    TcpListener::bind("127.0.2.1:0").unwrap().local_addr().unwrap()
}

impl Pod {
    fn start(number: usize, others: &[Self], balancer: &Balancer) -> Self {
        let (cluster_address, address) = (free_address(), free_address());
        let mut command = Command::new(SERVICE);
        command.args([format!("pod-{number}"), cluster_address.to_string(), address.to_string()]);
        command.args(others.iter().map(|other| other.cluster_address.to_string()));
        let process = Process::spawn(&mut command).unwrap();
        wait_for("the server", TIMEOUT, || std::net::TcpStream::connect(address).ok());
        balancer.lock().unwrap().push(address);
        Self { process, cluster_address, address }
    }

    fn stop(mut self, balancer: &Balancer) {
        balancer.lock().unwrap().retain(|address| *address != self.address);
        // As in the `preStop` of a pod, connections that are being opened get a moment.
        std::thread::sleep(Duration::from_millis(500));
        self.process.signal(Signal::Terminate).unwrap();
        assert!(self.process.wait(TIMEOUT).success());
    }
}

/// Makes one request at a time, and changes its node when that tells it to.
struct Client {
    balancer: Balancer,
    socket: Option<WebSocketStream<TcpStream>>,
    connections: u64,
}

impl Client {
    fn new(balancer: &Balancer) -> Self {
        Self { balancer: Arc::clone(balancer), socket: None, connections: 0 }
    }

    async fn connect(&mut self) -> WebSocketStream<TcpStream> {
        let address = *fastrand::choice(&*self.balancer.lock().unwrap()).unwrap();
        let stream = TcpStream::connect(address).await.expect("the connection is accepted");
        stream.set_nodelay(true).unwrap();
        self.connections += 1;
        client_async(format!("ws://{address}/"), stream).await.expect("the socket opens").0
    }

    async fn ask(&mut self, request: Request) -> Response {
        let mut socket = match self.socket.take() {
            Some(socket) => socket,
            None => self.connect().await,
        };
        socket.send(Message::text(serde_json::to_string(&request).unwrap())).await.unwrap();
        let mut may_stay = true;
        loop {
            let message = tokio::time::timeout(TIMEOUT, socket.next()).await;
            let Ok(Some(Ok(Message::Text(text)))) = message else {
                panic!("{request:?} is unanswered: {message:?}");
            };
            match serde_json::from_str(&text).unwrap() {
                Response::GoAway => may_stay = false,
                Response::Failed(error) => panic!("{request:?} is refused: {error}"),
                response @ (Response::Done | Response::Report(_)) => {
                    self.socket = may_stay.then_some(socket);
                    return response;
                }
            }
        }
    }

    /// Returns the numbers of its posts and of its connections.
    async fn chat(mut self, is_over: Arc<AtomicBool>) -> (u64, u64) {
        let mut posts = 0;
        while !is_over.load(Ordering::Relaxed) {
            let room = fastrand::u32(..ROOMS);
            for request in [Request::Post(room), Request::Post(room), Request::Report(room)] {
                self.ask(request).await;
            }
            posts += 2;
            sleep(Duration::from_millis(fastrand::u64(..200))).await;
        }
        (posts, self.connections)
    }

    async fn reports(&mut self) -> Vec<Report> {
        let mut reports = Vec::new();
        for room in 0..ROOMS {
            let Response::Report(report) = self.ask(Request::Report(room)).await else { panic!() };
            reports.push(report);
        }
        reports
    }
}

#[test]
fn rolling_deploys_lose_no_request_message_or_timer() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (balancer, is_over) = (Balancer::default(), Arc::<AtomicBool>::default());
    let mut pods = Vec::new();
    (0..3).for_each(|number| pods.push(Pod::start(number, &pods, &balancer)));
    runtime.block_on(async {
        let mut client = Client::new(&balancer);
        for room in 0..ROOMS {
            client.ask(Request::Open(room)).await;
        }
    });
    std::thread::sleep(Duration::from_secs(1));
    let chat = |_| runtime.spawn(Client::new(&balancer).chat(Arc::clone(&is_over)));
    let chats = Vec::from_iter((0..CLIENTS).map(chat));

    for number in 3..9 {
        std::thread::sleep(Duration::from_secs(2));
        pods.push(Pod::start(number, &pods, &balancer));
        pods.remove(0).stop(&balancer);
    }
    is_over.store(true, Ordering::Relaxed);
    let totals = chats.into_iter().map(|chat| runtime.block_on(chat).unwrap());
    let (posts, connections) = totals.fold((0, 0), |sum, own| (sum.0 + own.0, sum.1 + own.1));

    let mut client = Client::new(&balancer);
    let before = runtime.block_on(client.reports());
    std::thread::sleep(Duration::from_secs(3));
    let after = runtime.block_on(client.reports());
    let sum = |count: fn(&Report) -> u64| after.iter().map(count).sum::<u64>();
    let (moves, rings) = (sum(|it| it.moves), sum(|it| it.rings));
    println!("{connections} connections, {posts} posts, {moves} moves, {rings} timers");
    assert_eq!(sum(|it| it.posts), posts);
    for (before, after) in before.iter().zip(&after) {
        assert!(after.mistakes.is_empty() && 2 <= after.moves, "{after:?}");
        assert!(before.rings < after.rings, "a timer is lost: {after:?}");
    }
}

/// The service waits for a seed that does not exist, so it has not asked for signals yet.
#[test]
fn early_sigterm_ends_the_first_process_of_a_container() {
    if !Command::new("unshare").args(["--pid", "--fork", "true"]).status().unwrap().success() {
        return println!("SKIPPED: a namespace of processes needs root");
    }
    let mut command = Command::new("unshare");
    command.args(["--pid", "--kill-child", SERVICE, "pod"]);
    command.args([(); 3].map(|()| free_address().to_string()));
    let (sender, lines) = mpsc::channel();
    let mut unshare = Process::with_lines(&mut command, move |it| drop(sender.send(it))).unwrap();
    assert_eq!(lines.recv_timeout(TIMEOUT).unwrap(), "started as 1");

    let children = format!("/proc/{0}/task/{0}/children", unshare.id());
    let service = std::fs::read_to_string(children).unwrap();
    assert!(Command::new("kill").args(["-TERM", service.trim()]).status().unwrap().success());
    unshare.wait(Duration::from_secs(10));
}
