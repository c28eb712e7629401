//! Calls, other messages and monitors.

mod calls;
mod errors;
mod mailboxes;
