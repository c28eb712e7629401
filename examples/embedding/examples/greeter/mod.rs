//! The application of both examples: three greeters, which remember the nodes that have run them.

#![allow(clippy::print_stdout, reason = "the example prints replies")]

use std::collections::BTreeSet;
use std::error::Error;
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

use embedding::shell::Shell;
use embedding::{Answer, App, Caller};
use ordu_core::driver::{Request, Response};
use ordu_core::{
    Address, Blob, ChildId, ChildSpec, Command, Config, Event, Name, NodeId, Scope, Start, Target,
    VoterRecord,
};

const GREETERS: [&str; 3] = ["ada", "grace", "edsger"];

pub(crate) struct Greeters {
    node: String,
}

pub(crate) struct Greeter {
    node: String,
    visited: BTreeSet<String>,
}

impl App for Greeters {
    type Process = Greeter;

    fn start(&self, start: &Start) -> Result<Greeter, String> {
        let mut greeter = Greeter { node: self.node.clone(), visited: [self.node.clone()].into() };
        Self::merge(&mut greeter, start.state.as_deref().unwrap_or_default());
        Ok(greeter)
    }

    fn handle(greeter: &mut Greeter, _: &[u8], _: Option<Duration>) -> Answer {
        Ok(format!("hello from {}, I have been on {:?}", greeter.node, greeter.visited).into())
    }

    fn merge(greeter: &mut Greeter, state: &[u8]) {
        greeter.visited.extend(String::from_utf8_lossy(state).lines().map(String::from));
    }

    fn stop(greeter: Greeter) -> Blob {
        Vec::from_iter(greeter.visited).join("\n").into()
    }

    /// A node without a voter store never asks for this.
    fn persist(&self, _: &VoterRecord) -> bool {
        false
    }

    fn report(&self, event: Event) {
        eprintln!("{event:?}");
    }
}

/// Creates the node that the command line describes.
pub(crate) fn from_arguments() -> Result<(Shell<Greeters>, TcpListener), Box<dyn Error>> {
    let mut words = env::args().skip(1);
    let (Some(node), Some(address)) = (words.next(), words.next()) else {
        return Err("the arguments are: NAME ADDRESS [SEED]...".into());
    };
    let listener = TcpListener::bind(address)?;
    let address = Address::new(listener.local_addr()?.to_string())?;
    println!("listening {address}");
    let mut config = Config::new(NodeId::new(node.as_str())?, address);
    config.seeds = words.map(Address::new).collect::<Result<_, _>>()?;
    config.kinds = vec!["greeter".into()];
    Ok((Shell::new(config, Greeters { node })?, listener))
}

/// Calls each greeter once a second, and starts one that does not answer. Ends with the node.
pub(crate) fn call_all(submit: impl Fn(Request, Caller)) -> Result<(), Box<dyn Error>> {
    let scope = Scope::named("default");
    let timeout = Duration::from_secs(1);
    let ask = |request| {
        let (caller, response) = mpsc::channel();
        submit(request, caller);
        response.recv()
    };
    loop {
        for greeter in GREETERS {
            let name = Name::new(greeter)?;
            let to = Target::Child(scope, ChildId::of_name(&name));
            let response = ask(Request::Call { to, payload: Blob::default(), timeout })?;
            if let Response::Call(Ok(reply)) = &response {
                println!("{greeter}: {}", String::from_utf8_lossy(reply));
            } else {
                println!("{greeter}: {response:?}");
                // A start changes nothing if the child exists.
                let spec = ChildSpec { name: Some(name), ..ChildSpec::new("greeter", "") };
                ask(Request::Command { command: Command::Start { scope, spec }, timeout })?;
            }
        }
        thread::sleep(timeout);
    }
}
