//! Tests of the behaviours in `BEHAVIOURS.md`, on real sockets and on simulated machines.

mod conflicts;
mod harness;
mod members;
mod messages;
mod metadata;
mod names;
mod queries;
mod table;
