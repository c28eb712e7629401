//! Both ends of the pipes between a launcher and a node process.

use std::io::{self, Write as _};
use std::marker::PhantomData;
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Process;

/// The environment variable by which a program knows that it is a node process.
const IS_NODE: &str = "ORDU_LAUNCHED_NODE";

/// How long a node may take to start, or to answer [`NodeProcess::call`].
const TIMEOUT: Duration = Duration::from_secs(600);

/// What a node process writes after an `@`. The setup is request 0, and the address answers it.
#[derive(Deserialize, Serialize)]
enum Line<R> {
    Report(R),
    Answer(usize, Value),
}

/// The callers of all requests so far, by the number of the request.
type Callers = Mutex<Vec<Option<oneshot::Sender<Value>>>>;

/// A process that runs a node, and answers requests.
pub struct NodeProcess {
    /// The address that the node has passed to [`requests`].
    pub address: String,
    /// The process in the operating system.
    pub process: Process,
    /// The reader of the output owns the list, so the end of the process fails all requests.
    callers: Weak<Callers>,
}

impl NodeProcess {
    /// Starts a node process with its [`setup`], and waits until it has called [`requests`].
    pub fn start(command: &mut Command, setup: &impl Serialize) -> io::Result<Self> {
        Self::with_reports(command, setup, |()| ())
    }

    /// Like [`NodeProcess::start`], and passes each [`report`] to `on_report`.
    pub fn with_reports<R: DeserializeOwned>(
        command: &mut Command,
        setup: &impl Serialize,
        mut on_report: impl FnMut(R) + Send + 'static,
    ) -> io::Result<Self> {
        let owned = Arc::new(Callers::default());
        let callers = Arc::downgrade(&owned);
        let process = Process::with_lines(command.env(IS_NODE, "1"), move |line| {
            // The test harness writes to the same output, and a kill can cut a line off.
            let Some((_, line)) = line.split_once('@') else { return };
            match serde_json::from_str(line) {
                Ok(Line::Report(report)) => on_report(report),
                Ok(Line::Answer(number, value)) => {
                    let caller = owned.lock().expect("the lock is not poisoned")[number].take();
                    drop(caller.expect("a request has one answer").send(value));
                }
                Err(error) => assert!(error.is_eof(), "invalid line {line}: {error}"),
            }
        })?;
        let node = Self { address: String::new(), process, callers };
        let address = node.ask::<String>(setup).0.recv_timeout(TIMEOUT);
        let address = address.map_err(|_| io::Error::other("the node has not started"))?;
        Ok(Self { address: serde_json::from_value(address)?, ..node })
    }

    /// Sends one of the [`requests`]. Blocks only while the pipe is full.
    pub fn ask<T>(&self, request: &impl Serialize) -> Answer<T> {
        let (caller, answer) = oneshot::channel();
        let input = self.process.0.stdin.as_ref();
        if let Some((callers, mut input)) = self.callers.upgrade().zip(input) {
            let mut callers = callers.lock().expect("the lock is not poisoned");
            let line = serde_json::to_string(&(callers.len(), request));
            callers.push(Some(caller));
            drop(callers);
            // If the process has ended, the answer fails.
            drop(input.write_all((line.expect("the request is serializable") + "\n").as_bytes()));
        }
        Answer(answer, PhantomData)
    }

    /// Sends a request, and waits for its answer. Panics if the process ends first.
    #[track_caller]
    pub fn call<T: DeserializeOwned>(&self, request: &impl Serialize) -> T {
        self.ask(request).wait(TIMEOUT)
    }
}

/// The pending answer to a request.
#[must_use]
pub struct Answer<T>(oneshot::Receiver<Value>, PhantomData<T>);

impl<T: DeserializeOwned> Answer<T> {
    /// Blocks until the answer arrives. Panics after `timeout`, or if the process ends first.
    #[track_caller]
    pub fn wait(self, timeout: Duration) -> T {
        let value = self.0.recv_timeout(timeout).expect("the node answers; see its errors");
        serde_json::from_value(value).expect("the answer fits the request")
    }

    /// Returns the answer, or `None` if the process ends first.
    pub async fn receive(self) -> Option<T> {
        Some(serde_json::from_value(self.0.await.ok()?).expect("the answer fits the request"))
    }
}

/// The way back for the answer to one of the [`requests`].
pub struct Caller(usize);

impl Caller {
    /// Sends the answer. Ends this node process if the launcher has ended.
    pub fn answer(self, answer: impl Serialize) {
        let value = serde_json::to_value(answer).expect("the answer is serializable");
        write(&Line::<()>::Answer(self.0, value));
    }
}

/// Returns the setup of this node process, or `None` if this program is no node process.
pub fn setup<S: DeserializeOwned>() -> Option<S> {
    std::env::var_os(IS_NODE).map(|_| read().next().expect("the launcher sends a setup").0)
}

/// Tells the launcher at once that this node process has started, and listens at `address`. Returns
/// its requests, which end when the launcher closes the input. Each step blocks the thread.
pub fn requests<R: DeserializeOwned>(address: impl ToString) -> impl Iterator<Item = (R, Caller)> {
    Caller(0).answer(address.to_string());
    read()
}

/// Sends a message that answers no request. Ends this node process if the launcher has ended.
pub fn report(report: &impl Serialize) {
    write(&Line::Report(report));
}

fn read<R: DeserializeOwned>() -> impl Iterator<Item = (R, Caller)> {
    io::stdin().lines().map_while(Result::ok).map(|line| {
        let (number, request) = serde_json::from_str(&line).expect("the request is valid");
        (request, Caller(number))
    })
}

fn write(line: &Line<impl Serialize>) {
    let json = serde_json::to_string(line).expect("the line is serializable");
    if writeln!(io::stdout(), "@{json}").is_err() {
        std::process::exit(1);
    }
}
