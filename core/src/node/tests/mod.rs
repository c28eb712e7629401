//! What the tests of a node and of its parts share.

mod bad_inputs;
mod departures;
mod flushes;
pub(super) mod peers;
mod slow_links;
mod versions;

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Command, Config, Input, Output};
use crate::node::{Node, NodeInternals};
use crate::spec::ChildSpec;
pub(super) use crate::testing::network::member;
use crate::testing::network::{address, id};
use crate::types::{Scope, Time};

pub(super) fn scope() -> Scope {
    Scope::named("default")
}

/// Returns the node 0, which has bootstrapped a cluster and can run the kind `cart`.
pub(super) fn bootstrap_node() -> Node {
    let config = Config { kinds: ["cart".into()].into(), ..Config::new(id(0), address(0)) };
    let mut node = Node::new(config, 7, Time::ZERO);
    node.handle(Time::ZERO, Input::Flush);
    node
}

pub(super) fn start_cart() -> Command {
    Command::Start { scope: scope(), spec: ChildSpec::new("cart", "") }
}

pub(super) fn ask(node: &mut Node, request_id: u64, timeout_ms: u64, command: Command) {
    let timeout = Duration::from_millis(timeout_ms);
    node.handle(Time::ZERO, Input::Request { request_id, timeout, command });
}

pub(super) fn outputs(node: &mut Node) -> Vec<Output> {
    node.outputs.drain(..).collect()
}
