//! Starts and stops the processes of the shop, and spreads requests over them like a load balancer.

use std::net::Ipv4Addr;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::sync::RwLock;
use tokio::time::{sleep, timeout};

use crate::{Failure, Options};

/// How long a process may take to become ready, and to answer a request.
const PATIENCE: Duration = Duration::from_secs(60);

/// The processes of the shop.
pub(crate) struct Fleet {
    options: Options,
    processes: Vec<Option<Child>>,
    pub(crate) balancer: Arc<Balancer>,
    /// The pause of each cart that has moved, as reported by its previous node.
    pub(crate) pauses: Arc<Mutex<Vec<Duration>>>,
}

/// The HTTP port of each process, and whether the process receives requests. Each request holds the
/// read lock of its process.
pub(crate) struct Balancer(Vec<(u16, RwLock<bool>)>);

impl Balancer {
    /// Sends a request to the first available process from `turn` on, and returns the response.
    pub(crate) async fn send(&self, turn: usize, request: &str) -> Result<String, Failure> {
        for (port, is_open) in self.0.iter().cycle().skip(turn % self.0.len()).take(self.0.len()) {
            if let Ok(is_open) = is_open.try_read()
                && *is_open
            {
                return http(*port, request).await;
            }
        }
        Err("no process is available".into())
    }
}

/// Sends a request such as `GET /`, and returns the body of a successful response.
async fn http(port: u16, request: &str) -> Result<String, Failure> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    stream.write_all(format!("{request} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    timeout(PATIENCE, stream.read_to_string(&mut response)).await??;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("the connection was closed")?;
    match head.split(' ').nth(1) {
        Some("200") => Ok(body.to_owned()),
        Some("503") => Err(Refused(body.trim().to_owned()).into()),
        _ => Err(body.trim().into()),
    }
}

/// The shop says that the request had no effect.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(String);

impl Fleet {
    pub(crate) fn new(options: Options) -> Result<Self, Failure> {
        let numbers = 0..options.nodes;
        let ports = numbers.clone().map(|number| (options.http_port(number), RwLock::new(false)));
        let (balancer, pauses) = (Arc::new(Balancer(ports.collect())), Arc::default());
        Ok(Self { processes: numbers.map(|_| None).collect(), balancer, pauses, options })
    }

    /// Starts the processes `numbers` with the given version of the code, and waits until each sees
    /// all members.
    pub(crate) async fn start(&mut self, numbers: &[u16], version: u8) -> Result<(), Failure> {
        for &number in numbers {
            let mut child = Command::new(std::env::current_exe()?)
                .args(self.options.arguments(number, version))
                .stdout(Stdio::piped())
                .kill_on_drop(true)
                .spawn()?;
            let mut lines = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
            let pauses = Arc::clone(&self.pauses);
            tokio::spawn(async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    let pause = line.parse().map(Duration::from_micros);
                    pauses.lock().expect("the lock is not poisoned").extend(pause);
                }
            });
            self.processes[usize::from(number)] = Some(child);
        }
        for &number in numbers {
            timeout(PATIENCE, self.wait_until_ready(number)).await??;
        }
        Ok(())
    }

    async fn wait_until_ready(&mut self, number: u16) -> Result<(), Failure> {
        loop {
            let ended = self.ended().await;
            if ended.contains(&number) {
                return Err(format!("n{number} has ended").into());
            }
            let members = format!("{} members", usize::from(self.options.nodes) - ended.len());
            if self.status(number).await.is_ok_and(|status| status.starts_with(&members)) {
                *self.balancer.0[usize::from(number)].1.write().await = true;
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn status(&self, number: u16) -> Result<String, Failure> {
        let status = http(self.options.http_port(number), "GET /");
        Ok(timeout(Duration::from_millis(500), status).await??.trim().to_owned())
    }

    pub(crate) fn process_id(&self, number: u16) -> Option<u32> {
        self.processes[usize::from(number)].as_ref()?.id()
    }

    /// Returns the processes that have ended, and sends them no more requests.
    pub(crate) async fn ended(&mut self) -> Vec<u16> {
        let mut ended = Vec::new();
        for (number, process) in (0..).zip(&mut self.processes) {
            if process.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None))) {
                *self.balancer.0[usize::from(number)].1.write().await = false;
                ended.push(number);
            }
        }
        ended
    }

    /// Sends no more requests to a process, and waits for the open ones.
    pub(crate) async fn close(&self, number: u16) {
        *self.balancer.0[usize::from(number)].1.write().await = false;
    }

    /// Lets a process leave by SIGTERM, and waits until it has ended.
    pub(crate) async fn terminate(&mut self, number: u16) -> Result<(), Failure> {
        let id = self.process_id(number).ok_or("the process has ended")?;
        Command::new("sh").args(["-c", &format!("kill -TERM {id}")]).status().await?;
        let mut child = self.processes[usize::from(number)].take().ok_or("no process")?;
        let status = child.wait().await?;
        self.close(number).await;
        if status.success() { Ok(()) } else { Err(format!("n{number} ended: {status}").into()) }
    }

    /// Kills the processes `numbers` at the same time by SIGKILL, without a warning to the
    /// balancer.
    pub(crate) async fn kill(&mut self, numbers: &[u16]) -> Result<(), Failure> {
        let take = |number: &u16| self.processes[usize::from(*number)].take();
        let mut children: Vec<Child> = numbers.iter().filter_map(take).collect();
        children.iter_mut().try_for_each(Child::start_kill)?;
        for mut child in children {
            child.wait().await?;
        }
        self.ended().await;
        Ok(())
    }
}
