//! Calls, other messages and monitors.

mod calls;
