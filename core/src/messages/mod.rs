//! The data plane: messages to processes, their replies, and monitors.
//!
//! The sender looks up a process in its local copy of the cluster state. Each message is addressed
//! to one process on one incarnation of a node. The receiving node only checks that the addressed
//! process exists, and needs no cluster state for the check. Messages therefore bypass the state
//! machine of the [`Node`](crate::Node).
//!
//! * `Peer` contains the calls and monitors between this node and one peer. `Peer` values share
//!   no state, so several threads can use different `Peer` values at the same time.
//! * `routing` decides where a message goes, and how it fails.
//! * `Deadlines` finds the calls that have timed out.
//! * `Router` is the data plane of a whole node. Simulations use it, and so does the
//!   [`Driver`](crate::driver::Driver).

pub(crate) mod bundle;
pub(crate) mod deadlines;
pub(crate) mod frame;
pub(crate) mod holds;
mod interface;
mod method_call;
pub(crate) mod peer;
pub(crate) mod publications;
mod read_view;
mod router;
pub(crate) mod routing;
pub(crate) mod services;
pub mod shedding;
mod slab;

pub(crate) use crate::messages::frame::shorten;
pub use crate::messages::frame::{AnswerWhen, EndReason, Payload, TraceContext};
#[doc(hidden)]
pub use crate::messages::interface::{RouterInput, RouterOutput};
pub use crate::messages::method_call::MethodCall;
pub use crate::messages::peer::CallInfo;
pub use crate::messages::read_view::ReadView;
pub(crate) use crate::messages::router::CapacityCheck;
#[doc(hidden)]
pub use crate::messages::router::Router;
