//! How the suite starts, cuts and stops the nodes of a shell.

use std::sync::mpsc::Sender;
use std::time::Duration;

use ordu_core::driver::{Request, Response};
use ordu_core::{Address, Config};

use crate::app::TestApp;

/// A node that the shell under test runs in the background.
pub trait RunningNode {
    /// Passes `request` to the node, without waiting. The shell sends the response to `caller`,
    /// which can serve as the tag. Requests must keep their order.
    fn request(&self, request: Request, caller: Sender<Response>);

    /// Stops the node as a crash would, unless it has stopped by itself. Its processes and its
    /// connections must end soon.
    fn kill(self);
}

/// A function that passes requests to a node. Dropping it must kill that node.
impl<F: Fn(Request, Sender<Response>)> RunningNode for F {
    fn request(&self, request: Request, caller: Sender<Response>) {
        self(request, caller);
    }

    fn kill(self) {}
}

/// Runs the nodes of a shell on a network that can fail.
pub trait Harness {
    /// A node of the shell.
    type Node: RunningNode;

    /// Starts a node with `app` as its application. Sets `config.address` to a new address before,
    /// and returns that too.
    fn start(&mut self, config: Config, app: TestApp) -> (Self::Node, Address);

    /// Returns an address at which no node will ever listen.
    fn unused_address(&self) -> Address;

    /// Cuts all links, also those of nodes that start later. Dials fail. Open connections should
    /// fall silent without an error, so that only the nodes can end them.
    fn cut(&mut self);

    /// Lets dials succeed again.
    fn heal(&mut self);

    /// Waits while the nodes run. The suite measures time only by these waits.
    fn sleep(&mut self, duration: Duration) -> impl Future<Output = ()>;

    /// Returns whether a node still holds a connection that a cut has silenced. Default: `false`,
    /// for a network that cannot tell.
    fn has_silent_connections(&self) -> bool {
        false
    }

    /// Blocks a process for `duration`. Default: the thread sleeps. A simulation advances its clock
    /// instead.
    fn block(duration: Duration) {
        std::thread::sleep(duration);
    }
}
