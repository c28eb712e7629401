//! Lets the parts of `.ci/run` share one optimized build of the core. Only the manifest matters.
//!
//! Cargo compiles a crate again if anything below it has one feature more or less. A plain
//! `cargo test` selects fewer packages than the other parts, and so fewer features. This crate adds
//! the missing ones. The technique is known as a "workspace hack".
//!
//! Only `.ci/run` enables it, so the README's commands build nothing that they don't need.
