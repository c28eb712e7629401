//! An application for the shell: greeters, which remember their guests and their nodes.
//!
//! Its messages and states have the formats of the crate `ordu`. So a greeter can move between an
//! embedded node and an ordinary one, and both can call it.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::messages::MethodCall;
use ordu_core::wire::PackedState;
use ordu_core::{Blob, CallFailure, ChildSpec, Event, Name, Start, VoterRecord};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Answer, App, Message};

/// The kind of a greeter, on both sorts of nodes.
pub const KIND: &str = "greeter";

/// The state of a greeter.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Greeter {
    /// The node that runs it now.
    pub node: String,
    /// The nodes that have run it.
    pub visited: BTreeSet<String>,
    /// Those whom it has greeted.
    pub guests: BTreeSet<String>,
    /// How often it may have missed guests that were published to its groups.
    pub gaps: u32,
}

impl Greeter {
    pub(crate) fn arrive_at(&mut self, node: &str) {
        self.node = node.to_owned();
        self.visited.insert(node.to_owned());
    }

    pub(crate) fn absorb(&mut self, other: Self) {
        self.visited.extend(other.visited);
        self.guests.extend(other.guests);
    }
}

/// The parameters of the method `greet`.
#[derive(Serialize, Deserialize)]
struct Greet {
    guest: String,
}

/// Encodes a value as the crate `ordu` does.
pub fn encode(value: &impl Serialize) -> Blob {
    let mut serializer =
        rmp_serde::Serializer::new(Vec::new()).with_struct_map().with_human_readable();
    value.serialize(&mut serializer).expect("a greeter has only plain values");
    serializer.into_inner().into()
}

/// Decodes a value that the crate `ordu` has encoded.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CallFailure> {
    T::deserialize(&mut rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable())
        .map_err(|error| CallFailure::Malformed { reason: error.to_string() })
}

/// Returns the specification of a greeter, which has `()` as its arguments.
pub fn spec(name: Name) -> ChildSpec {
    ChildSpec { name: Some(name), ..ChildSpec::new(KIND, encode(&())) }
}

/// Returns the payload of the call `greet(guest)`.
pub fn greet(guest: &str) -> Blob {
    let arguments = encode(&Greet { guest: guest.to_owned() });
    MethodCall { kind: KIND, method: "greet", arguments: &arguments }.encode()
}

fn read_guest(message: &Message<'_>) -> Result<String, CallFailure> {
    if message.is_published {
        return decode(message.bytes);
    }
    let call = MethodCall::decode(message.bytes, KIND)?;
    match call.method {
        "greet" => Ok(decode::<Greet>(call.arguments)?.guest),
        other => Err(CallFailure::UnknownMethod { method: other.to_owned() }),
    }
}

fn pack(greeter: &Greeter) -> Blob {
    PackedState::encode(KIND, 1, encode(greeter), None, usize::MAX)
}

fn unpack(state: &[u8]) -> Result<Greeter, String> {
    let packed = PackedState::decode(state)?;
    let known = packed.encodings().iter().find(|(version, _)| *version == 1);
    let (_, bytes) = known.ok_or("the state has a later version")?;
    decode(bytes).map_err(|error| error.to_string())
}

/// The application of one node.
pub struct Greeters<L> {
    /// The name of the node.
    pub node: String,
    /// Receives its events.
    pub log: L,
}

impl<L: Fn(Event) + Send + 'static> App for Greeters<L> {
    type Process = Greeter;

    fn start(&self, start: &Start) -> Result<Greeter, String> {
        let mut greeter = start.state.as_deref().map(unpack).transpose()?.unwrap_or_default();
        greeter.arrive_at(&self.node);
        Ok(greeter)
    }

    fn handle(greeter: &mut Greeter, message: Message<'_>, _: Option<Duration>) -> Answer {
        match read_guest(&message) {
            Ok(guest) => {
                greeter.guests.insert(guest);
                Answer::Reply(encode(greeter))
            }
            Err(failure) => Answer::Refuse(failure),
        }
    }

    fn gap(greeter: &mut Greeter) {
        greeter.gaps += 1;
    }

    fn merge(greeter: &mut Greeter, state: &[u8]) -> bool {
        unpack(state).map(|other| greeter.absorb(other)).is_ok()
    }

    fn stop(greeter: Greeter) -> Blob {
        pack(&greeter)
    }

    /// A node without a voter store never asks for this.
    fn persist(&self, _: &VoterRecord) -> bool {
        false
    }

    fn report(&self, event: Event) {
        (self.log)(event);
    }
}
