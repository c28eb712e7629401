//! The setup of a node, and what it needs from its runtime and its operating system.

mod conformance;
