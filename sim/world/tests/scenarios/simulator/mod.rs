//! Tests of the simulator itself: its faults take effect, and its checks detect errors.

pub(crate) mod altered;
mod dropped_messages;
mod links;
mod machines;
mod replays;
mod toy;
mod violations;
mod worlds;
