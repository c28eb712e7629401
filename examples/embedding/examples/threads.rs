//! A cluster over TCP, on threads. Start three nodes, in three terminals:
//!
//! ```text
//! $ cargo run -p embedding --example threads -- a 127.0.0.1:4001
//! $ cargo run -p embedding --example threads -- b 127.0.0.1:4002 127.0.0.1:4001
//! $ cargo run -p embedding --example threads -- c 127.0.0.1:4003 127.0.0.1:4001
//! ```
//!
//! The arguments are the name of the node, its address, and the addresses of other members.
//! All nodes need the same `ORDU_SECRET`, for example from `openssl rand -hex 32`.

mod common;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (shell, listener) = common::from_arguments()?;
    let node = embedding::on_threads::Node::spawn(shell, listener);
    common::call_all(|request, caller| node.request(request, caller))
}
