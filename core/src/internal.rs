//! Items for Ordu's own crates, which pin the exact version of this one. They are not a part of
//! the public API, and can change in any release.

pub use crate::api::Tuning;
pub use crate::codec::{decode_first_text, decode_prefix, decode_state, encode_blob, encode_onto};
pub use crate::messages::bundle::Bundle;
pub use crate::messages::deadlines::Deadlines;
pub use crate::messages::frame::CallKey;
pub use crate::messages::peer::{Arrival, Peer, RemoteCall};
pub use crate::node::{NodeInternals, Tables};
pub use crate::supervisor::{Census, PartialPlan};
#[cfg(feature = "network")]
pub use crate::testing::{copy_model, hosts, network};
pub use crate::types::time::millis;
pub use crate::types::{HybridClock, Map, Random, Set, Sort, hash64, hash64_seeded, hash128};
pub use crate::wire::handover_payload::{CarriedTimer, HandoverPayload, UnreadMessage};
pub use crate::wire::packed_state::counted_bytes;

/// The protocol of a connection.
pub mod connection {
    pub use crate::connection::connections::*;
    #[cfg(feature = "tls")]
    pub use crate::connection::crypto::certificates::{Certificates, SERVER_NAME};
    pub use crate::connection::crypto::channel::{Channel, ChannelError, DecryptError, Proof};
    pub use crate::connection::crypto::entropy::{Entropy, EntropySource};
    pub use crate::connection::crypto::keyring::Keyring;
    pub use crate::connection::dials::Redial;
    pub use crate::connection::endpoint::*;
    pub use crate::connection::handshake::*;
    pub use crate::connection::permits::*;
    pub use crate::connection::queue::*;
    pub use crate::connection::records::*;
    pub use crate::connection::stream::*;
}

/// The fuzz targets for handshakes and records.
#[cfg(all(feature = "secret", any(test, fuzzing)))]
pub mod fuzz {
    pub use crate::connection::fuzz::*;
}

/// The control messages between nodes.
pub mod message {
    pub use crate::wire::message::*;
}

/// The stamps by which subscribers detect a lost publication.
pub mod publications {
    pub use crate::messages::publications::*;
}

/// Sessions through other members.
pub mod relay {
    pub use crate::relay::{Relay, RelayCommand, RelayEvent, Transmit};
}

/// The rules by which a message finds its process.
pub mod routing {
    pub use crate::messages::routing::*;
}

/// The calls that a node answers itself.
pub mod services {
    pub use crate::messages::holds::{HOLDS_MAX, hold_request};
    pub use crate::messages::services::*;
}
