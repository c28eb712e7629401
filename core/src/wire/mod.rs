//! Messages between nodes, entries of journals, and their encoding in frames.
//!
//! A frame consists of a type byte, a flags byte and a body. The lowest flag bit allows a receiver
//! to skip a frame of unknown type. In a `Hello` frame, the other flag bits encode a
//! [`ProtocolRange`]. In all other frames, a receiver ignores those bits.

pub(crate) mod entry;
mod frame;
mod greeting;
pub(crate) mod handover_payload;
#[allow(missing_docs, reason = "exported only through `internal`")]
pub(crate) mod message;
pub(crate) mod packed_state;
pub(crate) mod ranges;

pub use crate::codec::{WireError, decode, encode};
pub use crate::wire::frame::{Plane, decode_frame, encode_frame, plane_of};
pub(crate) use crate::wire::frame::{decode_frame_with, frame_header};
pub use crate::wire::greeting::{
    Greeting, GreetingError, PROTOCOL_MAX, PROTOCOL_MIN, ProtocolRange,
};
pub use crate::wire::packed_state::{PACKED_BYTES_MAX, PackedState};
