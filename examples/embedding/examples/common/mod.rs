//! The command line and the callers of the two embedded examples.

#![allow(clippy::print_stdout, reason = "the example prints replies")]

use std::error::Error;
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

use embedding::greeter::{self, Greeter, Greeters};
use embedding::shell::Shell;
use embedding::{App, Caller, random_seed};
use ordu_core::driver::{Access, Request, Response};
use ordu_core::{Address, ChildId, Command, Config, Name, NodeId, Scope, Secret, Target};

const GREETERS: [&str; 3] = ["ada", "grace", "edsger"];

/// Creates the node that the command line describes.
pub(crate) fn from_arguments() -> Result<(Shell<impl App>, TcpListener), Box<dyn Error>> {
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
    let access = Access::new("ordu", Secret::from_env("ORDU_SECRET")?);
    let app = Greeters { node, log: |event| eprintln!("{event:?}") };
    Ok((Shell::new(config, access, random_seed(), app)?, listener))
}

/// Calls each greeter once a second, and starts any that don't reply. Returns when the node stops.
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
            let response = ask(Request::Call { to, payload: greeter::greet("you"), timeout })?;
            if let Response::Call(Ok(reply)) = &response {
                let Greeter { node, visited, .. } = greeter::decode(reply)?;
                println!("{greeter}: hello from {node}, I have been on {visited:?}");
            } else {
                println!("{greeter}: {response:?}");
                // Starting a child that already exists has no effect.
                let spec = greeter::spec(name);
                ask(Request::Command { command: Command::Start { scope, spec }, timeout })?;
            }
        }
        thread::sleep(timeout);
    }
}
