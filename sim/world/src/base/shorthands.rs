//! Short ways to write names, specifications and commands.

use ordu_core::{Blob, ChildSpec, Command, Name, ProcessId, Replicas, Scope};

/// Returns the scope `default`, which the methods of [`World`](crate::World) use.
pub fn scope() -> Scope {
    Scope::named("default")
}

/// Parses `text` as a name.
///
/// # Panics
///
/// Panics if `text` is not a valid name.
pub fn name(text: &str) -> Name {
    Name::new(text).expect("invalid name")
}

/// Returns a permanent child of `kind`, without a name or arguments.
pub fn spec(kind: &str) -> ChildSpec {
    ChildSpec::new(kind, Blob::default())
}

/// Returns a permanent child of `kind` with the name `text`.
pub fn named(kind: &str, text: &str) -> ChildSpec {
    ChildSpec { name: Some(name(text)), ..spec(kind) }
}

/// Returns the command that registers `process` under the name `text`.
pub fn register(text: &str, process: &ProcessId, replicas: Replicas) -> Command {
    let name = name(text);
    let process = process.clone();
    Command::Register { scope: scope(), name, process, value: Blob::default(), replicas }
}
