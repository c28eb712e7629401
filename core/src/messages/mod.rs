//! The data plane: messages to processes, their replies, and monitors.
//!
//! The sender looks up a process in its local copy of the cluster state. Each message is addressed
//! to one process on one incarnation of a node. The receiving node only checks that the addressed
//! process exists, and needs no cluster state for the check. Messages therefore bypass the state
//! machine of the [`Node`](crate::Node).
//!
//! * [`Peer`] contains the calls and monitors between this node and one peer. `Peer` values share
//!   no state, so several threads can use different `Peer` values at the same time.
//! * [`routing`] decides where a message goes, and how it fails.
//! * [`Deadlines`] finds the calls that have timed out.
//! * [`Router`] is the data plane of a whole node. Simulations use it, and so does the
//!   [`Driver`](crate::driver::Driver).

mod bundle;
mod deadlines;
mod frame;
mod interface;
mod peer;
mod read_view;
mod router;
#[doc(hidden)]
pub mod routing;
pub mod shedding;
mod slab;

#[doc(hidden)]
pub use crate::messages::bundle::Bundle;
#[doc(hidden)]
pub use crate::messages::deadlines::Deadlines;
#[doc(hidden)]
pub use crate::messages::frame::CallKey;
pub(crate) use crate::messages::frame::shorten;
pub use crate::messages::frame::{AnswerWhen, EndReason, Payload, TraceContext};
pub use crate::messages::interface::{RouterInput, RouterOutput};
pub use crate::messages::peer::CallInfo;
#[doc(hidden)]
pub use crate::messages::peer::{Arrival, Peer, RemoteCall};
pub use crate::messages::read_view::ReadView;
pub(crate) use crate::messages::router::Room;
pub use crate::messages::router::Router;
