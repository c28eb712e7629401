//! The setup of a node, and what it needs from its runtime and its operating system.

mod invalid_config;
mod leaving;
#[cfg(unix)]
mod signals;
#[cfg(unix)]
mod sockets;
mod test_network;
mod threads;
