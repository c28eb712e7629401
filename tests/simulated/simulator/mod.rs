//! Tests of the simulator itself: its faults take effect, and its checks detect errors.

mod replays;
mod runtime;
