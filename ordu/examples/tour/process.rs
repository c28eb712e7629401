//! Controls a node process, with requests over a pipe and with signals.

use std::collections::HashMap;
use std::io;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{oneshot, watch};

use crate::protocol::{Answer, Line, Members, Request, RequestLine, Setup};
use crate::{Failure, NODE_FLAG};

/// A node process and its pipes. Dropping it kills the process.
pub(crate) struct NodeProcess {
    /// The name of the node.
    pub name: String,
    /// The address on which the node listens.
    pub address: String,
    child: Child,
    stdin: tokio::sync::Mutex<ChildStdin>,
    pending: Arc<Mutex<PendingRequests>>,
    members: watch::Receiver<Members>,
}

/// The requests without an answer.
#[derive(Default)]
struct PendingRequests {
    last: u64,
    waiting: HashMap<u64, oneshot::Sender<Result<Answer, String>>>,
    /// Whether the process has closed its output.
    has_ended: bool,
}

impl NodeProcess {
    /// Starts this program again as a node process, and waits until the node listens.
    pub(crate) async fn start(setup: &Setup) -> Result<Self, Failure> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg(NODE_FLAG)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut stdin = child.stdin.take().expect("the stream is piped");
        let stdout = child.stdout.take().expect("the stream is piped");
        write_line(&mut stdin, setup).await?;

        let pending = Arc::new(Mutex::new(PendingRequests::default()));
        let (ready, is_ready) = oneshot::channel();
        let (sees, members) = watch::channel(Members::new());
        tokio::spawn(read(stdout, Arc::clone(&pending), ready, sees));
        let name = setup.node.clone();
        let address = is_ready.await.map_err(|_| format!("node {name} ended at its start"))?;
        let stdin = tokio::sync::Mutex::new(stdin);
        Ok(Self { name, address, child, stdin, pending, members })
    }

    /// Sends a request to the node, and waits for the answer.
    pub(crate) async fn send_request(&self, request: Request) -> Result<Answer, Failure> {
        let what = format!("{request:?}");
        let what = what.split([' ', '{']).next().unwrap_or_default();
        let (answer, answered) = oneshot::channel();
        let request_id = {
            let mut pending = self.pending.lock().expect("the lock is not poisoned");
            if pending.has_ended {
                return Err(format!("{what}: node {} has stopped", self.name).into());
            }
            pending.last += 1;
            let request_id = pending.last;
            pending.waiting.insert(request_id, answer);
            request_id
        };
        write_line(&mut *self.stdin.lock().await, &RequestLine { request_id, request }).await?;
        match answered.await {
            Ok(result) => result.map_err(|why| format!("{what} on {}: {why}", self.name).into()),
            Err(_) => Err(format!("{what}: node {} has stopped", self.name).into()),
        }
    }

    /// Waits until `wanted` holds for the members that the node sees.
    pub(crate) async fn sees(&self, wanted: impl FnMut(&Members) -> bool) -> Result<(), Failure> {
        match self.members.clone().wait_for(wanted).await {
            Ok(_) => Ok(()),
            Err(_) => Err(format!("node {} has stopped", self.name).into()),
        }
    }

    /// Returns the members that the node reported last.
    pub(crate) fn members(&self) -> Members {
        self.members.borrow().clone()
    }

    /// Kills the process, and waits until it has ended.
    pub(crate) async fn kill(&mut self) -> io::Result<()> {
        self.child.kill().await
    }

    /// Waits until the process exits.
    pub(crate) async fn wait_for_exit(mut self) -> io::Result<()> {
        drop(self.stdin);
        self.child.wait().await.map(|_| ())
    }

    /// Suspends the process.
    pub(crate) fn freeze(&self) -> Result<(), Failure> {
        signals::send(self.child.id(), signals::Signal::Freeze)
    }

    /// Resumes a suspended process.
    pub(crate) fn thaw(&self) -> Result<(), Failure> {
        signals::send(self.child.id(), signals::Signal::Thaw)
    }
}

async fn write_line(pipe: &mut ChildStdin, line: &impl serde::Serialize) -> Result<(), Failure> {
    let mut json = serde_json::to_vec(line)?;
    json.push(b'\n');
    pipe.write_all(&json).await?;
    Ok(pipe.flush().await?)
}

/// Reads the output of the process until it ends.
async fn read(
    stdout: ChildStdout,
    pending: Arc<Mutex<PendingRequests>>,
    ready: oneshot::Sender<String>,
    members: watch::Sender<Members>,
) {
    let mut ready = Some(ready);
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str(&line).expect("node processes send valid lines") {
            Line::Ready { address } => {
                let ready = ready.take().expect("a node is ready only once");
                // The receiver is only missing if the tour has failed.
                let _ = ready.send(address);
            }
            Line::Members(seen) => {
                members.send_replace(seen);
            }
            Line::Answer { request_id, result } => {
                let mut pending = pending.lock().expect("the lock is not poisoned");
                if let Some(waiting) = pending.waiting.remove(&request_id) {
                    let _ = waiting.send(result);
                }
            }
        }
    }
    let mut pending = pending.lock().expect("the lock is not poisoned");
    pending.has_ended = true;
    // Dropping the senders fails the requests that still wait.
    pending.waiting.clear();
}

#[cfg(unix)]
mod signals {
    use crate::Failure;

    pub(super) enum Signal {
        Freeze,
        Thaw,
    }

    pub(super) fn send(process: Option<u32>, signal: Signal) -> Result<(), Failure> {
        let process = process.and_then(|id| rustix::process::Pid::from_raw(id.cast_signed()));
        let process = process.ok_or("the process has ended already")?;
        let signal = match signal {
            Signal::Freeze => rustix::process::Signal::STOP,
            Signal::Thaw => rustix::process::Signal::CONT,
        };
        Ok(rustix::process::kill_process(process, signal)?)
    }
}

#[cfg(not(unix))]
mod signals {
    use crate::Failure;

    pub(super) enum Signal {
        Freeze,
        Thaw,
    }

    pub(super) fn send(_process: Option<u32>, signal: Signal) -> Result<(), Failure> {
        match signal {
            Signal::Freeze | Signal::Thaw => Err("freezing a process requires Unix".into()),
        }
    }
}
